import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** What the checks share. A check prints what it has verified, and fails with an exception. */
final class Check {
    static final String BOOTSTRAP = System.getenv("KAFKA_BOOTSTRAP");
    static final String NAME_SERVER = System.getenv("ROCKETMQ_NAME_SERVER");
    static final String PREFIX = System.getenv("KAFKA_PREFIX");
    private static final Duration PATIENCE = Duration.ofMinutes(5);

    interface Body {
        void run() throws Exception;
    }

    /** Exits, because the frameworks leave threads behind. */
    static void run(Body body) {
        try {
            body.run();
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        Runtime.getRuntime().halt(0);
    }

    static Map<String, Object> settings(Map<String, ?> own) {
        Map<String, Object> settings = new HashMap<>(own);
        settings.put("bootstrap.servers", BOOTSTRAP);
        return settings;
    }

    static String createTopic(String name, int partitions) throws Exception {
        try (Admin admin = Admin.create(settings(Map.of()))) {
            admin.createTopics(List.of(new NewTopic(PREFIX + name, partitions, (short) 3))).all().get();
        }
        return PREFIX + name;
    }

    static KafkaProducer<String, String> producer(Map<String, ?> own) {
        return new KafkaProducer<>(settings(own), new StringSerializer(), new StringSerializer());
    }

    /** Reads a topic up to the end that it has now at this isolation level. */
    static List<ConsumerRecord<String, String>> read(String topic, String isolation) throws Exception {
        var own = Map.of("isolation.level", isolation, "auto.offset.reset", "earliest");
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        try (var consumer = new KafkaConsumer<>(settings(own), new StringDeserializer(), new StringDeserializer())) {
            var partitions = consumer.partitionsFor(topic).stream()
                .map(partition -> new TopicPartition(topic, partition.partition())).toList();
            consumer.assign(partitions);
            var ends = consumer.endOffsets(partitions);
            until("the end of " + topic, () -> {
                consumer.poll(Duration.ofMillis(200)).forEach(records::add);
                return partitions.stream().allMatch(partition -> consumer.position(partition) >= ends.get(partition));
            });
        }
        return records;
    }

    static List<Integer> committedNumbers(String topic) throws Exception {
        return read(topic, "read_committed").stream().map(record -> Integer.valueOf(record.value())).sorted().toList();
    }

    static void until(String what, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + PATIENCE.toNanos();
        while (!condition.call()) {
            if (System.nanoTime() > deadline) {
                throw new AssertionError("waited in vain for " + what);
            }
            Thread.sleep(200);
        }
    }

    static void expect(String what, Object actual, Object expected) {
        if (!actual.equals(expected)) {
            throw new AssertionError(what + ": " + actual + " instead of " + expected);
        }
        System.out.println("ok: " + what);
    }
}
