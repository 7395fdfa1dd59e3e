import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.FilterExpressionType;
import org.apache.rocketmq.client.apis.consumer.LitePushConsumer;
import org.apache.rocketmq.client.apis.consumer.OffsetOption;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** Every kind of message with 5.2.0. A method returns what came in place of what was to come, or null. */
final class Kinds {
    private static final ClientServiceProvider SDK = ClientServiceProvider.loadService();
    /** The topics are shared with the other languages. */
    private static final String TAG = "java";
    private static final Duration LEASE = Duration.ofSeconds(15);

    private final ClientConfiguration configuration;

    Kinds(String endpoints) {
        configuration = Case.configuration(endpoints);
    }

    private static MessageBuilder message(String topic, String body) {
        return SDK.newMessageBuilder().setTopic(topic).setTag(TAG).setBody(body.getBytes(StandardCharsets.UTF_8));
    }

    private static String body(MessageView message) {
        return StandardCharsets.UTF_8.decode(message.getBody()).toString();
    }

    private Producer producer(String topic) throws ClientException {
        return SDK.newProducerBuilder().setClientConfiguration(configuration).setTopics(topic)
            .setTransactionChecker(message -> TransactionResolution.COMMIT).build();
    }

    private SimpleConsumer consumer(String topic, String group, FilterExpression filter) throws ClientException {
        return SDK.newSimpleConsumerBuilder().setClientConfiguration(configuration).setConsumerGroup(group)
            .setAwaitDuration(Duration.ofSeconds(1)).setSubscriptionExpressions(Map.of(topic, filter)).build();
    }

    /** Receives one after the other, until one poll more than were expected has brought nothing. */
    private static String received(SimpleConsumer consumer, String... expected) throws ClientException {
        List<String> bodies = new ArrayList<>();
        for (int tries = 0; tries < 12; tries++) {
            List<MessageView> messages = consumer.receive(1, LEASE);
            if (messages.isEmpty() && bodies.size() >= expected.length) {
                break;
            }
            for (MessageView message : messages) {
                bodies.add(body(message));
                consumer.ack(message);
            }
        }
        return bodies.equals(List.of(expected)) ? null : bodies.toString();
    }

    String filters() throws Exception {
        String topic = "sdk-normal";
        SimpleConsumer byTag = consumer(topic, "sdk-java-tag", new FilterExpression("none||" + TAG));
        FilterExpression sql = new FilterExpression("colour = 'blue' AND TAGS = 'no-java'", FilterExpressionType.SQL92);
        SimpleConsumer bySql = consumer(topic, "sdk-java-sql", sql);
        try (Producer producer = producer(topic)) {
            producer.send(message(topic, "1").addProperty("colour", "red").build());
            producer.send(message(topic, "2").setTag("no-java").addProperty("colour", "red").build());
            producer.send(message(topic, "3").setTag("no-java").addProperty("colour", "blue").build());
        }
        String wrong = received(byTag, "1");
        return wrong != null ? wrong : received(bySql, "3");
    }

    String orderWithAFailure() throws Exception {
        String topic = "sdk-fifo";
        List<String> seen = new CopyOnWriteArrayList<>();
        SDK.newPushConsumerBuilder().setClientConfiguration(configuration)
            .setConsumerGroup("sdk-java-fifo").setSubscriptionExpressions(Map.of(topic, new FilterExpression(TAG)))
            .setMessageListener(message -> {
                seen.add(body(message) + message.getDeliveryAttempt());
                return body(message).equals("bad") ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
            }).build();
        try (Producer producer = producer(topic)) {
            for (String body : List.of("a", "bad", "c")) {
                producer.send(message(topic, body).setMessageGroup("java").build());
            }
        }
        return Case.eventually(seen, "a1", "bad1", "bad2", "bad3", "c1");
    }

    String delayAndRecall() throws Exception {
        String topic = "sdk-delay";
        SimpleConsumer consumer = consumer(topic, "sdk-java-delay", new FilterExpression(TAG));
        long dueMillis = System.currentTimeMillis() + 3000;
        long recalledMillis = dueMillis + 7000;
        try (Producer producer = producer(topic)) {
            producer.send(message(topic, "late").setDeliveryTimestamp(dueMillis).build());
            String handle = producer.send(message(topic, "recalled").setDeliveryTimestamp(recalledMillis).build())
                .getRecallHandle();
            producer.recallMessage(topic, handle);
        }
        List<MessageView> messages = List.of();
        while (messages.isEmpty() && System.currentTimeMillis() < dueMillis + 10_000) {
            messages = consumer.receive(1, LEASE);
        }
        long early = dueMillis - System.currentTimeMillis();
        if (messages.size() != 1 || !body(messages.get(0)).equals("late") || early > 0) {
            return messages + ", " + early + " ms early";
        }
        consumer.ack(messages.get(0));
        Thread.sleep(Math.max(0, recalledMillis - System.currentTimeMillis()));
        return received(consumer);
    }

    String transactions() throws Exception {
        String topic = "sdk-java-transaction";
        SimpleConsumer consumer = consumer(topic, "sdk-java-transaction", new FilterExpression(TAG));
        // Open until the end: it is asked about the last one.
        Producer producer = producer(topic);
        Transaction committed = producer.beginTransaction();
        producer.send(message(topic, "committed").build(), committed);
        committed.commit();
        Transaction rolledBack = producer.beginTransaction();
        producer.send(message(topic, "rolled back").build(), rolledBack);
        rolledBack.rollback();
        producer.send(message(topic, "asked about").build(), producer.beginTransaction());
        return received(consumer, "committed", "asked about");
    }

    String priorities() throws Exception {
        String topic = "sdk-priority";
        SimpleConsumer consumer = consumer(topic, "sdk-java-priority", new FilterExpression(TAG));
        try (Producer producer = producer(topic)) {
            for (int priority : new int[] {1, 3, 2}) {
                producer.send(message(topic, "" + priority).setPriority(priority).build());
            }
        }
        return received(consumer, "3", "2", "1");
    }

    String liteTopics() throws Exception {
        String topic = "sdk-lite";
        List<String> seen = new CopyOnWriteArrayList<>();
        LitePushConsumer consumer = SDK.newLitePushConsumerBuilder().setClientConfiguration(configuration)
            .setConsumerGroup("sdk-java-lite").bindTopic(topic).setMessageListener(message -> {
                seen.add(message.getLiteTopic().orElse("") + body(message));
                return ConsumeResult.SUCCESS;
            }).build();
        consumer.subscribeLite("java-a", OffsetOption.MIN_OFFSET);
        try (Producer producer = producer(topic)) {
            for (String sent : List.of("java-b", "java-a", "java-a")) {
                producer.send(message(topic, "1").setLiteTopic(sent).build());
            }
        }
        return Case.eventually(seen, "java-a1", "java-a1");
    }
}
