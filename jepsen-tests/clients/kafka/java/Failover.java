import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;

/** An idempotent producer, a transactional one and a consumer group keep working while a node is killed. */
final class Failover implements ConsumerRebalanceListener {
    private static final int PARTITIONS = 4;

    private int rebalances;

    static void run(Case test) throws Exception {
        test.createTopic(PARTITIONS, Map.of());
        var listener = new Failover();
        var errors = new ConcurrentLinkedQueue<Exception>();
        List<ConsumerRecord<String, String>> received = new ArrayList<>();
        Map<String, List<Integer>> expected = new HashMap<>();
        try (var plain = test.producer(); var transactional = test.producer("transactional.id", test.name);
            var consumer = test.consumer("group.id", test.name, "isolation.level", "read_committed")) {
            transactional.initTransactions();
            consumer.subscribe(List.of(test.name), listener);
            CompletableFuture<?> over = null;
            int count = 0;
            for (int round = 0, roundsLeft = 3; roundsLeft > 0; round++) {
                boolean commits = round % 3 != 2;
                transactional.beginTransaction();
                for (int partition = 0; partition < PARTITIONS; partition++) {
                    plain.send(new ProducerRecord<>(test.name, partition, "plain", "" + round), (stored, error) -> {
                        if (error != null) {
                            errors.add(error);
                        }
                    });
                    transactional.send(new ProducerRecord<>(test.name, partition, "transactional", "" + round));
                    for (String key : commits ? List.of("plain", "transactional") : List.of("plain")) {
                        expected.computeIfAbsent(key + partition, of -> new ArrayList<>()).add(round);
                        count++;
                    }
                }
                transactional.flush();
                if (commits) {
                    transactional.commitTransaction();
                } else {
                    transactional.abortTransaction();
                }
                consumer.poll(Case.POLL).forEach(received::add);
                if (!received.isEmpty()) {
                    consumer.commitSync();
                }
                if (over == null && !received.isEmpty()) {
                    Case.OUTPUT.println("half");
                    over = CompletableFuture.runAsync(() -> new java.util.Scanner(System.in).hasNextLine());
                } else if (over != null && over.isDone()) {
                    roundsLeft--;
                }
                Thread.sleep(50);
            }
            plain.flush();
            test.see("failed-sends", errors);
            received.addAll(Case.poll(consumer, count - received.size()));
            test.see("rebalances", listener.rebalances);
        }
        Map<String, List<Integer>> actual = new HashMap<>();
        for (var record : received) {
            actual.computeIfAbsent(record.key() + record.partition(), of -> new ArrayList<>())
                .add(Integer.valueOf(record.value()));
        }
        test.see("received", actual.equals(expected) ? "all, once, in order" : actual + " instead of " + expected);
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        rebalances++;
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
    }
}
