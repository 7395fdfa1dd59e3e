import java.util.ArrayDeque;
import java.util.Collection;
import java.util.Deque;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Members keep joining and leaving a group, which thereby moves between both protocols, also while a node is killed. */
final class Members {
    private static final int PARTITIONS = 6;
    /** In the order in which they join. Two stay in the group, and a third replaces the older one. */
    private static final List<String> KINDS =
        List.of("cooperative", "cooperative", "consumer", "pattern", "consumer", "cooperative", "cooperative");

    private final Case test;
    private final Map<TopicPartition, Member> owners = new ConcurrentHashMap<>();
    private final Set<String> received = ConcurrentHashMap.newKeySet();
    private final Set<String> faults = ConcurrentHashMap.newKeySet();
    private final AtomicInteger sent = new AtomicInteger();

    private Members(Case test) {
        this.test = test;
    }

    static void run(Case test, BooleanSupplier isOver) throws Exception {
        test.createTopic(PARTITIONS, Map.of());
        new Members(test).replaceUntil(isOver);
    }

    private void replaceUntil(BooleanSupplier isOver) throws Exception {
        Deque<Member> live = new ArrayDeque<>();
        try (var producer = test.producer()) {
            for (int turn = 0; turn < KINDS.size() || !isOver.getAsBoolean(); turn++) {
                Member newest = new Member(KINDS.get(turn % KINDS.size()));
                live.add(newest);
                Case.until(() -> {
                    int number = sent.getAndIncrement();
                    producer.send(new ProducerRecord<>(test.name, number % PARTITIONS, null, "" + number)).get();
                    Thread.sleep(50);
                    return newest.hasReceived || newest.running.isDone();
                });
                if (live.size() > 2) {
                    live.remove().stop();
                }
                if (turn == 1 || turn == 4 || turn == 6) {
                    String type = turn == 4 ? "Consumer" : "Classic";
                    test.settle("type-" + turn, type, () -> test.admin.describeConsumerGroups(List.of(test.name)).all()
                        .get().get(test.name).type().toString());
                }
            }
        }
        test.settle("skipped", 0, () -> sent.get() - received.size());
        for (Member member : live) {
            member.stop();
        }
        test.see("faults", faults);
    }

    private final class Member implements ConsumerRebalanceListener {
        private final CompletableFuture<Void> running;
        private volatile boolean hasReceived;
        private volatile boolean stops;
        private boolean closesAsClassic;

        Member(String kind) {
            running = CompletableFuture.runAsync(() -> consume(kind), task -> new Thread(task).start());
        }

        void stop() throws Exception {
            stops = true;
            running.get();
        }

        private void consume(String kind) {
            var settings = Case.settings("group.id", test.name, "auto.offset.reset", "earliest",
                "enable.auto.commit", false, "group.protocol", "consumer");
            if (kind.equals("cooperative")) {
                settings.putAll(Map.of("group.protocol", "classic", "heartbeat.interval.ms", 500,
                    "partition.assignment.strategy", CooperativeStickyAssignor.class.getName()));
            }
            try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
                if (kind.equals("pattern")) {
                    consumer.subscribe(new SubscriptionPattern(test.name + "|none"), this);
                } else {
                    consumer.subscribe(List.of(test.name), this);
                }
                while (!stops) {
                    var records = consumer.poll(Case.POLL);
                    records.forEach(record -> received.add(record.value()));
                    if (!records.isEmpty()) {
                        hasReceived = true;
                        commit(consumer);
                    }
                }
                closesAsClassic = kind.equals("cooperative");
            }
        }

        private void commit(KafkaConsumer<String, String> consumer) {
            try {
                consumer.commitSync();
            } catch (RebalanceInProgressException | CommitFailedException error) {
                // The next owner reads these records again.
                error.printStackTrace();
            }
        }

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            for (TopicPartition partition : partitions) {
                if (owners.put(partition, this) != null) {
                    faults.add("two owners of " + partition);
                }
            }
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            partitions.forEach(partition -> owners.remove(partition, this));
        }

        @Override
        public void onPartitionsLost(Collection<TopicPartition> partitions) {
            // The classic client calls this by itself when it is closed during a rebalance.
            if (!closesAsClassic) {
                faults.add("a member lost its partitions");
            }
            onPartitionsRevoked(partitions);
        }
    }
}
