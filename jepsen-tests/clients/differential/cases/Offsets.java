import java.util.List;
import org.apache.rocketmq.common.message.MessageExt;

/** Queue offsets, committed offsets, and every way to reset them. */
final class Offsets {
    private Offsets() {
    }

    /** Stores m0 to m2 at distinct times, and returns those times. */
    static List<Long> spaced(Case c) throws Exception {
        c.create(1);
        for (int index = 0; index < 3; index++) {
            c.store(c.message("m" + index), 0);
            Thread.sleep(50);
        }
        return c.read(c.queue(0), 3).stream().map(MessageExt::getStoreTimestamp).toList();
    }

    static void commit(Case c, long offset) throws Exception {
        c.admin.updateConsumeOffset(c.broker, c.group, c.queue(0), offset);
    }

    static void addTo(Suite suite) {
        queues(suite);
        commits(suite);
        resets(suite);
    }

    private static void queues(Suite suite) {
        suite.add("offset.bounds", c -> {
            c.create(2);
            c.store(c.message("hello"), 0);
            for (int queue : new int[] {0, 1, 9}) {
                c.call("min" + queue, () -> c.admin.minOffset(c.queue(queue)));
                c.call("max" + queue, () -> c.admin.maxOffset(c.queue(queue)));
                c.call("earliest" + queue, () -> c.admin.earliestMsgStoreTime(c.queue(queue)));
                c.call("search" + queue, () -> c.admin.searchOffset(c.queue(queue), 0));
            }
        });
        suite.add("offset.bounds-of-unknown-topic", c -> {
            c.call("min", () -> c.admin.minOffset(c.queue(0)));
            c.call("max", () -> c.admin.maxOffset(c.queue(0)));
            c.call("search", () -> c.admin.searchOffset(c.queue(0), 0));
        });
        suite.add("offset.search-by-time", c -> {
            List<Long> times = spaced(c);
            c.see("earliestIsFirst", c.admin.earliestMsgStoreTime(c.queue(0)) == times.get(0));
            c.see("beforeAll", c.admin.searchOffset(c.queue(0), times.get(0) - 1000));
            c.see("justBeforeSecond", c.admin.searchOffset(c.queue(0), times.get(1) - 1));
            c.see("atSecond", c.admin.searchOffset(c.queue(0), times.get(1)));
            c.see("justAfterSecond", c.admin.searchOffset(c.queue(0), times.get(1) + 1));
            c.see("afterAll", c.admin.searchOffset(c.queue(0), times.get(2) + 60_000));
        });
    }

    private static void commits(Suite suite) {
        suite.add("offset.of-a-new-group", c -> {
            c.create(2);
            c.store(c.message("hello"), 0);
            var consumer = c.pullConsumer();
            c.call("withMessages", () -> consumer.fetchConsumeOffset(c.queue(0), true));
            c.call("empty", () -> consumer.fetchConsumeOffset(c.queue(1), true));
        });
        for (long offset : new long[] {1, 100, -1}) {
            suite.add("offset.tool-commits-4-then-" + (offset < 0 ? "minus-1" : offset), c -> {
                c.fill(5);
                c.createGroup(c.group);
                commit(c, 4);
                c.attempt("commit", () -> commit(c, offset));
                c.call("stats", () -> c.committed(c.group, 0));
                c.call("fetched", () -> c.pullConsumer().fetchConsumeOffset(c.queue(0), true));
            });
        }
        suite.add("offset.commit-for-unknown-group", c -> {
            c.fill(2);
            c.attempt("commit", () -> commit(c, 1));
            c.call("fetched", () -> c.pullConsumer().fetchConsumeOffset(c.queue(0), true));
        });
        suite.add("offset.commit-for-unknown-topic-or-queue", c -> {
            c.createGroup(c.group);
            c.attempt("topic", () -> commit(c, 1));
            c.create(1);
            c.attempt("queue", () -> c.admin.updateConsumeOffset(c.broker, c.group, c.queue(5), 1));
        });
        suite.add("offset.pull-consumer-goes-back", c -> {
            c.fill(5);
            var consumer = c.pullConsumer();
            consumer.pull(c.queue(0), "*", 0, 5);
            for (long offset : new long[] {5, 2}) {
                consumer.updateConsumeOffset(c.queue(0), offset);
                consumer.getOffsetStore().persist(c.queue(0));
                c.seeCommitted("after" + offset, offset);
            }
        });
        suite.waiting("offset.consumer-starts-beyond-the-end", c -> {
            c.fill(2);
            c.createGroup(c.group);
            c.attempt("commit", () -> commit(c, 100));
            Inbox inbox = c.push();
            Case.await(50, () -> c.committed(c.group, 0) == 2);
            c.call("corrected", () -> c.committed(c.group, 0));
            c.see("redelivered", inbox.bodies(2, 1));
        });
        suite.waiting("offset.clone", c -> {
            Groups.consumed(c).consumer.shutdown();
            c.store(c.message("m2"), 0);
            c.store(c.message("m3"), 0);
            for (String target : List.of("-new", "-ahead")) {
                c.createGroup(c.group + target);
                if (target.equals("-ahead")) {
                    c.admin.updateConsumeOffset(c.broker, c.group + target, c.queue(0), 4);
                }
                c.attempt("clone" + target, () -> c.admin.cloneGroupOffset(c.group, c.group + target, c.topic, true));
                c.call("committed" + target, () -> c.committed(c.group + target, 0));
            }
        });
    }

    private static void resets(Suite suite) {
        suite.waiting("reset.running-push-consumer", c -> running(c, inbox -> { }));
        suite.waiting("reset.running-orderly-consumer", c -> running(c, Inbox::orderly));
        suite.waiting("reset.running-broadcasting-consumer", c -> {
            List<Long> times = spaced(c);
            Inbox inbox = c.push(made -> Release.broadcast(made.consumer));
            inbox.bodies(3);
            if (c.call("reset", () -> c.admin.resetOffsetByTimestamp(c.topic, c.group, times.get(1), true)) != null) {
                c.see("again", inbox.bodies(2, 60));
            }
        });
        suite.waiting("reset.running-lite-pull-consumer", c -> {
            List<Long> times = spaced(c);
            var consumer = LitePulls.subscribed(c);
            LitePulls.poll(consumer, 3);
            LitePulls.commit(c, consumer);
            c.seeCommitted("before", 3);
            c.call("reset", () -> c.admin.resetOffsetByTimestamp(c.topic, c.group, times.get(1), true));
            c.store(c.message("new"), 0);
            c.see("polled", Case.bodies(LitePulls.poll(consumer, 3)));
            LitePulls.commit(c, consumer);
            c.seeCommitted("after", 4);
        });
        for (boolean force : new boolean[] {true, false}) {
            suite.add("reset.offline-forward-" + (force ? "forced" : "unforced"), c -> {
                List<Long> times = spaced(c);
                c.createGroup(c.group);
                commit(c, 1);
                c.call("reset", () -> c.admin.resetOffsetByTimestampOld(c.group, c.topic, times.get(2), force));
                c.call("committed", () -> c.committed(c.group, 0));
            });
        }
        suite.add("reset.offline-back", c -> {
            List<Long> times = spaced(c);
            c.createGroup(c.group);
            commit(c, 3);
            c.call("resetByBroker", () -> c.admin.resetOffsetByTimestamp(c.topic, c.group, times.get(2), true));
            c.call("afterBroker", () -> c.committed(c.group, 0));
            c.attempt("resetNew", () -> c.admin.resetOffsetNew(c.group, c.topic, times.get(1)));
            c.call("afterNew", () -> c.committed(c.group, 0));
            c.see("consumed", c.push().bodies(2));
        });
        suite.add("reset.offline-to-the-end", c -> {
            c.fill(3);
            c.createGroup(c.group);
            commit(c, 1);
            c.attempt("reset", () -> c.admin.resetOffsetNew(c.group, c.topic, -1));
            c.call("committed", () -> c.committed(c.group, 0));
        });
        suite.add("reset.unknown-group", c -> {
            c.fill(1);
            c.call("reset", () -> c.admin.resetOffsetByTimestamp(c.topic, c.group, 0, true));
        });
    }

    private static void running(Case c, Case.Setup<Inbox> setup) throws Exception {
        List<Long> times = spaced(c);
        Inbox inbox = c.push(setup);
        inbox.bodies(3);
        c.seeCommitted("before", 3);
        c.call("reset", () -> c.admin.resetOffsetByTimestamp(c.topic, c.group, times.get(1), true));
        c.see("again", inbox.bodies(2, 60));
        c.store(c.message("new"), 0);
        c.see("next", inbox.bodies(1));
        c.seeCommitted("after", 4);
    }
}
