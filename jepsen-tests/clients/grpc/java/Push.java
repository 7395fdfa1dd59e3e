import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HashSet;
import java.util.Map;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.PushConsumer;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.message.MessageId;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.RecallReceipt;
import org.apache.rocketmq.client.java.exception.BadRequestException;
import org.apache.rocketmq.shaded.io.grpc.StatusRuntimeException;

/** With 5.2.0. */
final class Push {
    private static final ClientServiceProvider SDK = ClientServiceProvider.loadService();
    private static final Executor THREADS = Executors.newCachedThreadPool();

    private Push() {
    }

    private static String close(String endpoints) throws Exception {
        PushConsumer consumer = SDK.newPushConsumerBuilder().setClientConfiguration(Case.configuration(endpoints))
            .setConsumerGroup("sdk-java-close").setMessageListener(message -> ConsumeResult.SUCCESS)
            .setSubscriptionExpressions(Map.of("sdk-empty", FilterExpression.SUB_ALL)).build();
        // The first poll is under way.
        Thread.sleep(3000);
        long began = System.nanoTime();
        consumer.close();
        long tookMillis = (System.nanoTime() - began) / 1_000_000;
        // A poll of 5 s, a second for acknowledgements, and the end of the SDK's threads.
        return tookMillis < 9000 ? null : "close() took " + tookMillis + " ms";
    }

    private static String lateRecall(String endpoints) throws Exception {
        try (Producer producer = SDK.newProducerBuilder().setClientConfiguration(Case.configuration(endpoints))
            .setTopics("sdk-delay").build()) {
            String handle = producer.send(SDK.newMessageBuilder().setTopic("sdk-delay").setBody(new byte[] {1})
                .setDeliveryTimestamp(System.currentTimeMillis() + 8000).build()).getRecallHandle();
            Thread.sleep(Duration.ofSeconds(10).toMillis());
            RecallReceipt receipt = producer.recallMessage("sdk-delay", handle);
            return "recalled after its time: " + receipt;
        } catch (BadRequestException expected) {
            return null;
        }
    }

    /** Messages are sent and received one after another while a leader dies and all brokers are restarted. */
    private static String throughAKill(String endpoints) throws Exception {
        String topic = "sdk-java-killed";
        SimpleConsumer consumer = SDK.newSimpleConsumerBuilder().setClientConfiguration(Case.configuration(endpoints))
            .setConsumerGroup(topic).setAwaitDuration(Duration.ofSeconds(2))
            .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL)).build();
        Producer producer = SDK.newProducerBuilder().setClientConfiguration(Case.configuration(endpoints))
            .setTopics(topic).build();
        Message message = SDK.newMessageBuilder().setTopic(topic).setBody(new byte[] {1}).build();
        Set<MessageId> sent = new HashSet<>();
        Set<MessageId> received = new HashSet<>();
        CompletableFuture<Void> over = new CompletableFuture<>();
        for (int before = 20, after = 20; after > 0;) {
            sent.add(producer.send(message).getMessageId());
            receive(consumer, received);
            Thread.sleep(50);
            if (--before == 0) {
                System.out.println("half");
                over = CompletableFuture.runAsync(() -> new Scanner(System.in, StandardCharsets.UTF_8).nextLine());
            }
            if (over.isDone()) {
                after--;
            }
        }
        for (int tries = 0; tries < 15 && received.size() < sent.size(); tries++) {
            receive(consumer, received);
        }
        return received.equals(sent) ? null : received.size() + " of " + sent.size() + " messages came";
    }

    private static void receive(SimpleConsumer consumer, Set<MessageId> received) {
        try {
            for (MessageView message : consumer.receive(16, Duration.ofSeconds(10))) {
                if (!received.add(message.getMessageId()) && message.getDeliveryAttempt() == 1) {
                    throw new IllegalStateException(message.getMessageId() + " came twice, each as if for the first time");
                }
                consumer.ack(message);
            }
        } catch (ClientException | StatusRuntimeException withItsNode) {
            // The SDK repeats sends only. What was on its way comes again.
            System.err.println(withItsNode);
        }
    }

    public static void main(String[] endpoints) {
        Kinds kinds = new Kinds(endpoints[0]);
        Map<String, Callable<String>> cases = Map.of(
            "close() of an idle push consumer", () -> close(endpoints[0]),
            "a recall that comes too late is a bad request", () -> lateRecall(endpoints[0]),
            "filters by tag and by SQL92", kinds::filters,
            "push consumer: the next messages of the group wait for a failed one", kinds::orderWithAFailure,
            "delay and recall", kinds::delayAndRecall,
            "transactions", kinds::transactions,
            "priorities", kinds::priorities,
            "lite topics", kinds::liteTopics);
        CompletableFuture.allOf(cases.entrySet().stream()
            .map(each -> CompletableFuture.runAsync(() -> Case.run(each.getKey(), each.getValue()), THREADS))
            .toArray(CompletableFuture[]::new)).join();
        Case.run("a leader that dies and a rolling restart go unnoticed", () -> throughAKill(endpoints[0]));
        Runtime.getRuntime().halt(0);
    }
}
