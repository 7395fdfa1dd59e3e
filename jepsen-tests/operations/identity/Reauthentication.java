import java.io.FileReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.Metric;
import org.apache.kafka.common.MetricName;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A producer and a member of a consumer group, with the properties of the file that the argument names. The program
 * prints "half" when both have reauthenticated, and ends when both have done so again after the end of its input.
 */
public final class Reauthentication implements ConsumerRebalanceListener {
    private static final String TOPIC = "orders";
    private static final int PARTITIONS = 2;

    private final Map<Integer, List<String>> sent = new HashMap<>();
    private final Map<Integer, List<String>> received = new HashMap<>();
    private final KafkaProducer<String, String> producer;
    private final KafkaConsumer<String, String> consumer;
    private int rebalances;
    private int count;

    private Reauthentication(Properties properties) {
        producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer());
        consumer = new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(TOPIC), this);
    }

    public static void main(String[] arguments) throws Exception {
        var properties = new Properties();
        properties.load(new FileReader(arguments[0]));
        new Reauthentication(properties).run();
    }

    private void run() throws Exception {
        try (producer; consumer) {
            workUntilBothReauthenticate();
            System.out.println("half");
            var over = CompletableFuture.runAsync(() -> new java.util.Scanner(System.in).hasNextLine());
            while (!over.isDone()) {
                work();
            }
            workUntilBothReauthenticate();
            for (long end = System.nanoTime() + 60_000_000_000L; !received.equals(sent) && System.nanoTime() < end;) {
                receive();
            }
            require(received.equals(sent), "received " + received + " instead of " + sent);
            require(rebalances == 0, rebalances + " rebalances");
            for (var metrics : List.of(producer.metrics(), consumer.metrics())) {
                for (String name : List.of("failed-authentication-total", "failed-reauthentication-total")) {
                    require(total(metrics, name) == 0, name + " is " + total(metrics, name));
                }
            }
            require(total(producer.metrics(), "record-retry-total") == 0, "a send was retried");
            System.out.printf("received all %d messages once and in order; reauthentications: %.0f and %.0f%n",
                count, reauthentications(producer.metrics()), reauthentications(consumer.metrics()));
        }
    }

    private void workUntilBothReauthenticate() throws Exception {
        double ofProducer = reauthentications(producer.metrics());
        double ofConsumer = reauthentications(consumer.metrics());
        while (reauthentications(producer.metrics()) == ofProducer
            || reauthentications(consumer.metrics()) == ofConsumer) {
            work();
        }
    }

    private void work() throws Exception {
        int partition = ++count % PARTITIONS;
        producer.send(new ProducerRecord<>(TOPIC, partition, null, "" + count)).get();
        sent.computeIfAbsent(partition, of -> new ArrayList<>()).add("" + count);
        receive();
    }

    /** Polls until no record is left; the last poll paces the sends. */
    private void receive() {
        for (boolean hasMore = true; hasMore;) {
            var records = consumer.poll(Duration.ofMillis(100));
            records.forEach(it -> received.computeIfAbsent(it.partition(), of -> new ArrayList<>()).add(it.value()));
            hasMore = !records.isEmpty();
            if (hasMore) {
                consumer.commitSync();
            }
        }
    }

    private static double reauthentications(Map<MetricName, ? extends Metric> metrics) {
        return total(metrics, "successful-reauthentication-total");
    }

    private static double total(Map<MetricName, ? extends Metric> metrics, String name) {
        var named = metrics.values().stream().filter(metric -> metric.metricName().name().equals(name));
        return named.mapToDouble(metric -> (Double) metric.metricValue()).max().orElseThrow();
    }

    private static void require(boolean condition, String message) {
        if (!condition) {
            throw new AssertionError(message);
        }
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        rebalances++;
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
    }
}
