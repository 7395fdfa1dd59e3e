import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.admin.TransactionDescription;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;

/** Transactions and both isolation levels. */
final class Transactions {
    private static final String COMMITTED = "read_committed";

    static void isolation(Case test) throws Exception {
        var partitions = test.createTopic(2, Map.of());
        try (var producer = begin(test); var plain = test.producer()) {
            write(test, producer, "committed");
            producer.commitTransaction();
            producer.beginTransaction();
            write(test, producer, "aborted");
            producer.abortTransaction();
            producer.beginTransaction();
            write(test, producer, "open");
            plain.send(new ProducerRecord<>(test.name, 0, null, "plain")).get();

            test.see("committed-while-open", Case.values(test.read(partitions, COMMITTED)));
            test.see("uncommitted", Case.values(test.read(partitions, "read_uncommitted")));
            test.see("stable-ends", stableEnds(test, partitions));
            var open = describe(test);
            test.see("described", List.of(open.state(), open.topicPartitions().size(), open.transactionTimeoutMs(),
                open.transactionStartTimeMs().isPresent()));
            test.settle("listed", "[Ongoing]", () -> test.admin.listTransactions().all().get().stream()
                .filter(of -> of.transactionalId().equals(test.name)).map(of -> of.state()).toList().toString());
            test.see("producers", test.admin.describeProducers(partitions).partitionResult(partitions.get(0)).get()
                .activeProducers().stream().map(of -> of.currentTransactionStartOffset().orElse(-1)).sorted().toList());

            producer.commitTransaction();
            test.settle("ends", List.of(7L, 6L), () -> stableEnds(test, partitions));
            test.see("committed", Case.values(test.read(partitions, COMMITTED)));
            test.settle("state", "CompleteCommit", () -> describe(test).state().toString());
        }
        test.attempt("describe-unknown", () -> test.admin.describeTransactions(List.of(test.name + "x")).all().get());
    }

    static void fencing(Case test) throws Exception {
        var partitions = test.createTopic(2, Map.of());
        try (var zombie = begin(test)) {
            write(test, zombie, "zombie");
            try (var successor = begin(test)) {
                test.attempt("zombie-send", () -> zombie.send(new ProducerRecord<>(test.name, 0, null, "late")).get());
                test.attempt("zombie-abort", zombie::abortTransaction);
                write(test, successor, "successor");
                successor.commitTransaction();
                successor.beginTransaction();
                write(test, successor, "fenced");
                test.admin.fenceProducers(List.of(test.name)).all().get();
                test.attempt("commit-after-fence", successor::commitTransaction);
            }
        }
        test.settle("ends", List.of(6L, 6L), () -> stableEnds(test, partitions));
        test.see("committed", Case.values(test.read(partitions, COMMITTED)));
    }

    static void timeout(Case test) throws Exception {
        var partitions = test.createTopic(2, Map.of());
        try (var producer = begin(test, "transaction.timeout.ms", 10_000)) {
            producer.send(new ProducerRecord<>(test.name, 0, null, "abandoned")).get();
            test.settle("state", "CompleteAbort", () -> describe(test).state().toString());
            test.attempt("commit", producer::commitTransaction);
            test.attempt("abort-after-commit", producer::abortTransaction);
        }
        test.see("ends", stableEnds(test, partitions));
        test.see("committed", Case.values(test.read(partitions, COMMITTED)));
        for (int minutes : new int[] {60, 61}) {
            test.attempt(minutes + "-minutes", () -> begin(test, "transaction.timeout.ms", minutes * 60_000).close());
        }
    }

    static void offsets(Case test) throws Exception {
        var partition = test.createTopic(1, Map.of()).get(0);
        try (var producer = begin(test); var consumer = test.consumer("group.id", test.name, "isolation.level", COMMITTED)) {
            consumer.subscribe(List.of(test.name));
            Case.until(() -> consumer.poll(Case.POLL).isEmpty() && !consumer.assignment().isEmpty());
            // Otherwise `committed` could return the response to an offset fetch that `poll` has left in flight.
            consumer.position(partition);
            var member = consumer.groupMetadata();
            producer.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(5, "first")), member);
            test.attempt("fetch-pending", () -> consumer.committed(Set.of(partition), Duration.ofSeconds(2)));
            test.see("unstable", test.admin.listConsumerGroupOffsets(test.name).partitionsToOffsetAndMetadata().get());
            producer.commitTransaction();
            test.see("committed", consumer.committed(Set.of(partition)).get(partition).offset());

            producer.beginTransaction();
            producer.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(9, "second")), member);
            producer.abortTransaction();
            test.see("after-abort", consumer.committed(Set.of(partition)).get(partition).metadata());

            consumer.unsubscribe();
            Case.until(() -> test.admin.describeConsumerGroups(List.of(test.name)).all().get().get(test.name)
                .members().isEmpty());
            producer.beginTransaction();
            test.attempt("former-member",
                () -> producer.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(11)), member));
            producer.abortTransaction();
        }
    }

    private static KafkaProducer<String, String> begin(Case test, Object... settings) {
        var pairs = new java.util.ArrayList<Object>(List.of("transactional.id", test.name));
        pairs.addAll(List.of(settings));
        var producer = test.producer(pairs.toArray());
        producer.initTransactions();
        producer.beginTransaction();
        return producer;
    }

    private static void write(Case test, KafkaProducer<String, String> producer, String value) throws Exception {
        for (int partition = 0; partition < 2; partition++) {
            producer.send(new ProducerRecord<>(test.name, partition, null, value)).get();
        }
    }

    private static TransactionDescription describe(Case test) throws Exception {
        return test.admin.describeTransactions(List.of(test.name)).description(test.name).get();
    }

    private static List<Long> stableEnds(Case test, List<TopicPartition> partitions) {
        try (var consumer = test.consumer("isolation.level", COMMITTED)) {
            return partitions.stream().map(consumer.endOffsets(partitions)::get).toList();
        }
    }
}
