import java.io.PrintStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** One case. Its topic, consumer group and transactional id all have the same name. */
final class Case {
    static final String BOOTSTRAP = System.getenv("KAFKA_BOOTSTRAP");
    static final PrintStream OUTPUT = System.out;
    static final Duration POLL = Duration.ofMillis(100);
    private static final Duration PATIENCE = Duration.ofSeconds(120);

    interface Body {
        void run(Case test) throws Exception;
    }

    interface Action {
        void run() throws Exception;
    }

    final String name;
    /** An admin client sends a node one request at a time, so a shared one would time out in its own queue. */
    final Admin admin = Admin.create(settings());
    private final String label;

    Case(String label) {
        this.label = label;
        name = System.getenv("KAFKA_PREFIX") + label;
    }

    /** The settings of every client, and these pairs of a key and its value. */
    static Map<String, Object> settings(Object... pairs) {
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", BOOTSTRAP));
        String user = System.getenv("LEDGERMQ_ACCESS_KEY");
        if (user != null) {
            settings.put("security.protocol", "SASL_PLAINTEXT");
            settings.put("sasl.mechanism", "SCRAM-SHA-512");
            settings.put("sasl.jaas.config", "org.apache.kafka.common.security.scram.ScramLoginModule required "
                + "username=\"" + user + "\" password=\"" + System.getenv("LEDGERMQ_SECRET_KEY") + "\";");
        }
        for (int at = 0; at < pairs.length; at += 2) {
            settings.put((String) pairs[at], pairs[at + 1]);
        }
        return settings;
    }

    void run(Body body) {
        try (admin) {
            body.run(this);
        } catch (Exception | AssertionError error) {
            error.printStackTrace();
            see("aborted", error);
        }
    }

    void see(String what, Object value) {
        OUTPUT.println(label + "." + what + "\t" + String.valueOf(value).replace(name, "NAME").replace("\n", " / "));
    }

    /** Observes "ok", or the class of the exception that says why the action failed. */
    void attempt(String what, Action action) {
        try {
            action.run();
            see(what, "ok");
        } catch (Exception error) {
            Throwable cause = error;
            while (cause.getCause() != null
                && (cause instanceof ExecutionException || cause.getClass() == KafkaException.class)) {
                cause = cause.getCause();
            }
            see(what, cause.getClass().getSimpleName());
        }
    }

    /** Observes a value once it is the expected one. Kafka applies some changes after it has responded. */
    void settle(String what, Object expected, Callable<Object> read) throws Exception {
        long deadline = System.nanoTime() + PATIENCE.toNanos();
        Object value = read.call();
        while (!Objects.equals(value, expected) && System.nanoTime() < deadline) {
            Thread.sleep(POLL.toMillis());
            value = read.call();
        }
        see(what, value);
    }

    static void until(Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + PATIENCE.toNanos();
        while (!condition.call()) {
            if (System.nanoTime() > deadline) {
                throw new AssertionError("the condition did not hold within " + PATIENCE);
            }
            Thread.sleep(10);
        }
    }

    /** Returns when all partitions have a leader. */
    List<TopicPartition> createTopic(int count, Map<String, String> config) throws Exception {
        admin.createTopics(List.of(new NewTopic(name, count, (short) 3).configs(config))).all().get();
        List<TopicPartition> partitions = new ArrayList<>();
        Map<TopicPartition, OffsetSpec> ends = new HashMap<>();
        for (int index = 0; index < count; index++) {
            partitions.add(new TopicPartition(name, index));
            ends.put(partitions.get(index), OffsetSpec.latest());
        }
        until(() -> admin.listOffsets(ends).all().toCompletionStage().handle((found, error) -> error == null)
            .toCompletableFuture().get());
        return partitions;
    }

    KafkaProducer<String, String> producer(Object... pairs) {
        return new KafkaProducer<>(settings(pairs), new StringSerializer(), new StringSerializer());
    }

    KafkaConsumer<String, String> consumer(Object... pairs) {
        Map<String, Object> settings = settings("auto.offset.reset", "earliest", "enable.auto.commit", false,
            "heartbeat.interval.ms", 500);
        settings.putAll(settings(pairs));
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    static List<ConsumerRecord<String, String>> poll(KafkaConsumer<String, String> consumer, int count)
        throws Exception {
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        until(() -> {
            consumer.poll(POLL).forEach(records::add);
            return records.size() >= count;
        });
        return records;
    }

    /** Reads the partitions up to the end that this isolation level has now. */
    List<ConsumerRecord<String, String>> read(List<TopicPartition> partitions, String isolation) throws Exception {
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        try (var consumer = consumer("isolation.level", isolation)) {
            consumer.assign(partitions);
            Map<TopicPartition, Long> ends = consumer.endOffsets(partitions);
            until(() -> {
                consumer.poll(POLL).forEach(records::add);
                return partitions.stream().allMatch(of -> consumer.position(of) >= ends.get(of));
            });
        }
        records.sort(Comparator.comparing(ConsumerRecord::partition));
        return records;
    }

    static List<String> values(List<ConsumerRecord<String, String>> records) {
        return records.stream().map(of -> of.partition() + "@" + of.offset() + "=" + of.value()).toList();
    }
}
