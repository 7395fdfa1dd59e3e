import java.nio.file.Files;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.stream.IntStream;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/** Counts keys with exactly_once_v2. A second instance restores the counts from the compacted changelog. */
final class StreamsCheck {
    private static final int KEYS = 50;
    private static final int ROUNDS = 40;

    public static void main(String[] arguments) {
        Check.run(() -> {
            String input = Check.createTopic("input", 2);
            String output = Check.createTopic("output", 2);
            String changelog = Check.PREFIX + "count-counts-changelog";
            count(input, output, 1);
            Check.until("the compaction of the changelog",
                () -> Check.read(changelog, "read_committed").size() < KEYS * ROUNDS / 2);
            System.out.println("ok: the changelog has " + Check.read(changelog, "read_committed").size() + " of "
                + KEYS * ROUNDS + " records");
            count(input, output, 2);
        });
    }

    /** Runs an instance with an empty state directory on more input. */
    private static void count(String input, String output, int run) throws Exception {
        var builder = new StreamsBuilder();
        // Every update reaches the changelog, and the limits make both brokers compact it soon.
        var store = Materialized.<String, Long>as(Stores.persistentKeyValueStore("counts")).withCachingDisabled()
            .withLoggingEnabled(Map.of("max.compaction.lag.ms", "1000", "segment.ms", "1000"));
        builder.<String, String>stream(input).groupBy((key, value) -> value).count(store).toStream()
            .mapValues(count -> count.toString()).to(output);
        Properties settings = new Properties();
        settings.putAll(Check.settings(Map.of("application.id", Check.PREFIX + "count",
            "processing.guarantee", "exactly_once_v2", "state.dir", Files.createTempDirectory("streams").toString(),
            "default.key.serde", Serdes.StringSerde.class, "default.value.serde", Serdes.StringSerde.class,
            "consumer.session.timeout.ms", 10_000, "repartition.purge.interval.ms", 1_000)));
        try (var streams = new KafkaStreams(builder.build(), settings); var producer = Check.producer(Map.of())) {
            streams.start();
            Check.until("the start of the instance", () -> streams.state() == KafkaStreams.State.RUNNING);
            for (int round = 0; round < ROUNDS; round++) {
                for (int key = 0; key < KEYS; key++) {
                    producer.send(new ProducerRecord<>(input, "key-" + key));
                }
                producer.flush();
                // This spreads the updates over several transactions.
                if (round % 10 == 9) {
                    int sent = ((run - 1) * ROUNDS + round + 1) * KEYS;
                    Check.until(sent + " counts", () -> Check.committedNumbers(output).size() >= sent);
                }
            }
        }
        Map<String, List<Integer>> counts = new HashMap<>();
        for (var record : Check.read(output, "read_committed")) {
            counts.computeIfAbsent(record.key(), key -> new java.util.ArrayList<>()).add(Integer.valueOf(record.value()));
        }
        var ascending = IntStream.rangeClosed(1, run * ROUNDS).boxed().toList();
        Check.expect("after instance " + run + ", each key has each count from 1 to " + run * ROUNDS + " once",
            List.copyOf(counts.values()), java.util.Collections.nCopies(KEYS, ascending));
    }
}
