import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeSet;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Records, consumer groups and administration. */
final class Basics {
    private static final String ALL = "read_uncommitted";

    static void records(Case test) throws Exception {
        var partitions = test.createTopic(5, Map.of());
        List<String> codecs = List.of("none", "gzip", "snappy", "lz4", "zstd");
        for (String codec : codecs) {
            int partition = codecs.indexOf(codec);
            try (var producer = test.producer("compression.type", codec)) {
                var first = new ProducerRecord<>(test.name, partition, "key", "value");
                first.headers().add("h", new byte[] {1}).add("h", new byte[0]).add("null", null);
                producer.send(first);
                producer.send(new ProducerRecord<>(test.name, partition, null, ""));
                var last = producer.send(new ProducerRecord<>(test.name, partition, "", null));
                test.see(codec + ".last-offset", last.get().offset());
            }
        }
        for (var record : test.read(partitions, ALL)) {
            List<String> headers = new ArrayList<>();
            record.headers().forEach(header -> headers.add(header.key() + Arrays.toString(header.value())));
            test.see(codecs.get(record.partition()) + "." + record.offset(),
                Arrays.asList(record.key(), record.value(), headers, record.timestampType()));
        }
    }

    static void timestamps(Case test) throws Exception {
        var partition = test.createTopic(1, Map.of()).get(0);
        long base = System.currentTimeMillis() - 60_000;
        try (var producer = test.producer("linger.ms", 1_000)) {
            for (long delta : new long[] {10, 30, 20, 50, 40}) {
                producer.send(new ProducerRecord<>(test.name, 0, base + delta, null, "v"));
            }
        }
        try (var consumer = test.consumer()) {
            for (long delta : new long[] {0, 20, 31, 51}) {
                var found = consumer.offsetsForTimes(Map.of(partition, base + delta)).get(partition);
                test.see("at-" + delta, found == null ? null : found.offset() + " at " + (found.timestamp() - base));
            }
        }
        var latest = test.admin.listOffsets(Map.of(partition, OffsetSpec.maxTimestamp())).all().get().get(partition);
        test.see("max", latest.offset() + " at " + (latest.timestamp() - base));
    }

    static void appendTime(Case test) throws Exception {
        var partitions = test.createTopic(1, Map.of("message.timestamp.type", "LogAppendTime"));
        try (var producer = test.producer("compression.type", "lz4")) {
            long stamped = producer.send(new ProducerRecord<>(test.name, 0, 5L, null, "v")).get().timestamp();
            var record = test.read(partitions, ALL).get(0);
            test.see("read", List.of(record.timestampType(), record.timestamp() == stamped, stamped > 5));
        }
    }

    /** A producer that knew the deleted topic continues its sequence in the new one. */
    static void recreation(Case test) throws Exception {
        test.createTopic(1, Map.of());
        try (var producer = test.producer()) {
            producer.send(new ProducerRecord<>(test.name, 0, null, "old")).get();
            test.admin.deleteTopics(List.of(test.name)).all().get();
            var partitions = test.createTopic(1, Map.of());
            Case.until(() -> test.admin.listOffsets(Map.of(partitions.get(0), OffsetSpec.latest())).all().get()
                .get(partitions.get(0)).offset() == 0);
            producer.send(new ProducerRecord<>(test.name, 0, null, "new")).get();
            test.see("read", Case.values(test.read(partitions, ALL)));
        }
    }

    static void rejections(Case test) throws Exception {
        var partitions = test.createTopic(1, Map.of("cleanup.policy", "compact", "max.message.bytes", "2000"));
        try (var producer = test.producer()) {
            test.attempt("null-key", () -> producer.send(new ProducerRecord<>(test.name, "v")).get());
            test.attempt("large", () -> producer.send(new ProducerRecord<>(test.name, "k", "v".repeat(3_000))).get());
            test.see("next-offset", producer.send(new ProducerRecord<>(test.name, "k", "v")).get().offset());
        }
        try (var consumer = test.consumer("auto.offset.reset", "none")) {
            consumer.assign(partitions);
            consumer.seek(partitions.get(0), 7);
            test.attempt("beyond-the-end", () -> Case.poll(consumer, 1));
        }
    }

    /** Each letter is a record of one batch: valid, without a key, or with a timestamp that is too late. */
    static void invalidRecords(Case test) throws Exception {
        test.createTopic(1, Map.of("cleanup.policy", "compact", "message.timestamp.after.max.ms", "600000"));
        for (String batch : List.of("vkv", "vtv", "kvk", "kvt")) {
            List<Future<?>> results = new ArrayList<>();
            try (var producer = test.producer("linger.ms", 60_000)) {
                for (char kind : batch.toCharArray()) {
                    long timestamp = System.currentTimeMillis() + (kind == 't' ? 3_600_000 : 0);
                    String key = kind == 'k' ? null : "key";
                    results.add(producer.send(new ProducerRecord<>(test.name, 0, timestamp, key, "v")));
                }
                producer.flush();
            }
            for (int at = 0; at < results.size(); at++) {
                test.attempt(batch + "." + at, results.get(at)::get);
            }
        }
    }

    static void patterns(Case test) throws Exception {
        test.createTopic(1, Map.of());
        String quoted = "\\Q" + test.name.substring(0, test.name.length() - 2) + "\\E";
        for (var end : Map.of("classes", "[\\w-.]\\p{L}", "possessive", ".++").entrySet()) {
            try (var consumer = new KafkaConsumer<>(Case.settings("group.id", test.name + end.getKey(),
                "group.protocol", "consumer"), new StringDeserializer(), new StringDeserializer())) {
                consumer.subscribe(new SubscriptionPattern(quoted + end.getValue()));
                test.attempt(end.getKey(),
                    () -> Case.until(() -> consumer.poll(Case.POLL).isEmpty() && consumer.assignment().size() == 1));
            }
        }
    }

    static void group(Case test) throws Exception {
        var partitions = test.createTopic(4, Map.of());
        try (var producer = test.producer()) {
            for (int number = 0; number < 8; number++) {
                producer.send(new ProducerRecord<>(test.name, number % 4, null, "v" + number));
            }
        }
        try (var first = test.consumer("group.id", test.name)) {
            first.subscribe(List.of(test.name));
            test.see("polled", new TreeSet<>(Case.values(Case.poll(first, 8))));
            first.commitSync();
            first.commitSync(Map.of(partitions.get(3), new OffsetAndMetadata(1, "back")));
            var described = test.admin.describeConsumerGroups(List.of(test.name)).all().get().get(test.name);
            test.see("described", List.of(described.groupState(), described.members().size(),
                described.partitionAssignor()));
            test.attempt("delete-active", () -> test.admin.deleteConsumerGroups(List.of(test.name)).all().get());
            try (var second = test.consumer("group.id", test.name)) {
                second.subscribe(List.of(test.name));
                test.settle("shares", List.of(2, 2), () -> {
                    first.poll(Case.POLL);
                    second.poll(Case.POLL);
                    return List.of(first.assignment().size(), second.assignment().size());
                });
            }
        }
        try (var next = test.consumer("group.id", test.name)) {
            next.subscribe(List.of(test.name));
            test.see("resumed", Case.values(Case.poll(next, 1)));
            test.see("metadata", next.committed(next.assignment()).get(partitions.get(3)).metadata());
        }
        test.attempt("delete-empty", () -> test.admin.deleteConsumerGroups(List.of(test.name)).all().get());
    }

    static void administration(Case test) throws Exception {
        var admin = test.admin;
        var partitions = test.createTopic(2, Map.of("retention.ms", "3600000"));
        for (var topic : Map.of("existing", new NewTopic(test.name, 1, (short) 3),
            "illegal-name", new NewTopic(test.name + "!", 1, (short) 3),
            "too-many-replicas", new NewTopic(test.name + ".r", 1, (short) 9),
            "unknown-setting", new NewTopic(test.name + ".s", 1, (short) 3).configs(Map.of("no", "1"))).entrySet()) {
            test.attempt("create-" + topic.getKey(), () -> admin.createTopics(List.of(topic.getValue())).all().get());
        }
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, test.name);
        var set = new AlterConfigOp(new ConfigEntry("max.message.bytes", "5000"), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(resource, List.of(set))).all().get();
        test.settle("settings", List.of("3600000", "5000", "delete"), () -> {
            var config = admin.describeConfigs(List.of(resource)).all().get().get(resource);
            return List.of("retention.ms", "max.message.bytes", "cleanup.policy").stream()
                .map(key -> config.get(key).value()).toList();
        });
        test.attempt("shrink", () -> admin.createPartitions(Map.of(test.name, NewPartitions.increaseTo(1))).all().get());
        admin.createPartitions(Map.of(test.name, NewPartitions.increaseTo(3))).all().get();
        test.settle("partitions", 3,
            () -> admin.describeTopics(List.of(test.name)).allTopicNames().get().get(test.name).partitions().size());
        try (var producer = test.producer("linger.ms", 1_000)) {
            for (int number = 0; number < 4; number++) {
                producer.send(new ProducerRecord<>(test.name, 0, null, "v" + number));
            }
        }
        var first = partitions.get(0);
        test.attempt("delete-beyond", () -> admin.deleteRecords(Map.of(first, RecordsToDelete.beforeOffset(9))).all().get());
        admin.deleteRecords(Map.of(first, RecordsToDelete.beforeOffset(2))).all().get();
        test.see("after-deletion", Case.values(test.read(List.of(first), ALL)));
        admin.deleteTopics(List.of(test.name)).all().get();
        test.settle("listed", false, () -> admin.listTopics().names().get().contains(test.name));
        test.attempt("delete-again", () -> admin.deleteTopics(List.of(test.name)).all().get());
    }
}
