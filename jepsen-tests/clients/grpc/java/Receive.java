import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.PushConsumer;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.producer.Producer;

/** With 5.0.4, whose receives do not say how long they wait, and whose push consumers end amid their polls. */
final class Receive {
    private static final ClientServiceProvider SDK = ClientServiceProvider.loadService();
    private static final Duration WAIT = Duration.ofSeconds(3);

    private Receive() {
    }

    private static String empty(String endpoints) throws Exception {
        SimpleConsumer consumer = SDK.newSimpleConsumerBuilder()
            .setClientConfiguration(Case.configuration(endpoints)).setConsumerGroup("sdk-java-empty")
            .setAwaitDuration(WAIT).setSubscriptionExpressions(Map.of("sdk-empty", FilterExpression.SUB_ALL))
            .build();
        // The first one loads the SDK's classes, too, while all the other clients start.
        consumer.receive(16, Duration.ofSeconds(20));
        long began = System.nanoTime();
        int messages = consumer.receive(16, Duration.ofSeconds(20)).size();
        long tookMillis = (System.nanoTime() - began) / 1_000_000;
        boolean inTime = Math.abs(tookMillis - WAIT.toMillis()) < 1000;
        return messages == 0 && inTime ? null : messages + " messages after " + tookMillis + " ms";
    }

    private static PushConsumer member(String endpoints, String topic, Set<String> seen) throws ClientException {
        return SDK.newPushConsumerBuilder().setClientConfiguration(Case.configuration(endpoints))
            .setConsumerGroup(topic).setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
            .setMessageListener(message -> {
                seen.add(StandardCharsets.UTF_8.decode(message.getBody()).toString());
                return ConsumeResult.SUCCESS;
            }).build();
    }

    /** What the poll of a closed consumer takes would come again only when its lease ends, after a minute. */
    private static String closing(String endpoints) throws Exception {
        String topic = "sdk-java-closing";
        Set<String> seen = ConcurrentHashMap.newKeySet();
        PushConsumer leaves = member(endpoints, topic, seen);
        member(endpoints, topic, seen);
        // Both poll.
        Thread.sleep(3000);
        Thread closing = new Thread(() -> {
            try {
                leaves.close();
            } catch (Exception thrown) {
                System.err.println(thrown);
            }
        });
        closing.start();
        int count = 40;
        try (Producer producer = SDK.newProducerBuilder().setClientConfiguration(Case.configuration(endpoints))
            .setTopics(topic).build()) {
            for (int i = 0; i < count; i++) {
                producer.send(SDK.newMessageBuilder().setTopic(topic).setBody(("" + i).getBytes(StandardCharsets.UTF_8)).build());
            }
        }
        for (int tries = 0; tries < 400 && seen.size() < count; tries++) {
            Thread.sleep(50);
        }
        return seen.size() == count ? null : seen.size() + " of " + count + " messages came within 20 s";
    }

    public static void main(String[] endpoints) {
        Case.run("an empty receive is back when its wait is over", () -> empty(endpoints[0]));
        Case.run("messages sent while a push consumer closes go to the others", () -> closing(endpoints[0]));
        Runtime.getRuntime().halt(0);
    }
}
