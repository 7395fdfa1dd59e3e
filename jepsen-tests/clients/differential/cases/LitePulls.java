import java.util.ArrayList;
import java.util.List;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;

/** DefaultLitePullConsumer, with assigned and with subscribed queues. */
final class LitePulls {
    private LitePulls() {
    }

    static List<MessageExt> poll(DefaultLitePullConsumer consumer, int count) throws InterruptedException {
        List<MessageExt> messages = new ArrayList<>();
        Case.await(Case.SOON_S, () -> {
            messages.addAll(consumer.poll(200));
            return messages.size() >= count;
        });
        return messages;
    }

    static DefaultLitePullConsumer assigned(Case c) throws Exception {
        return c.liteConsumer(consumer -> consumer.assign(List.of(c.queue(0))));
    }

    static DefaultLitePullConsumer subscribed(Case c) throws Exception {
        return c.liteConsumer(consumer -> consumer.subscribe(c.topic, "*"));
    }

    /** Commits, and sends the offsets now instead of within 5 s. */
    static void commit(Case c, DefaultLitePullConsumer consumer) throws Exception {
        consumer.commitSync();
        consumer.getOffsetStore().persist(c.queue(0));
    }

    static void addTo(Suite suite) {
        suite.add("lite.assign", c -> {
            c.fill(1);
            c.see("polled", poll(assigned(c), 1));
        });
        suite.add("lite.subscribe-with-tag", c -> {
            c.create(1);
            for (String tag : List.of("a", "b", "a")) {
                c.store(c.message(tag, tag, ""), 0);
            }
            var consumer = c.liteConsumer(made -> made.subscribe(c.topic, "a"));
            c.see("offsets", poll(consumer, 2).stream().map(MessageExt::getQueueOffset).toList());
        });
        suite.add("lite.commit-and-restart", c -> {
            c.fill(3);
            var first = subscribed(c);
            c.see("first", Case.bodies(poll(first, 3)));
            commit(c, first);
            c.seeCommitted("committed", 3);
            first.shutdown();
            c.store(c.message("m3"), 0);
            c.see("second", Case.bodies(poll(subscribed(c), 1)));
        });
        suite.add("lite.restart-without-commit", c -> {
            c.fill(2);
            var first = subscribed(c);
            poll(first, 2);
            first.shutdown();
            c.see("second", Case.bodies(poll(subscribed(c), 2)));
        });
        suite.waiting("lite.auto-commit", c -> {
            c.fill(3);
            var consumer = c.liteConsumer(made -> {
                made.setAutoCommit(true);
                made.subscribe(c.topic, "*");
            });
            poll(consumer, 3);
            Case.await(Case.SOON_S, () -> consumer.poll(200).isEmpty() && c.committed(c.group, 0) == 3);
            c.call("committed", () -> c.committed(c.group, 0));
        });
        suite.add("lite.committed-of-a-new-group", c -> {
            c.fill(2);
            c.call("committed", () -> assigned(c).committed(c.queue(0)));
        });
        suite.add("lite.seek-back-and-commit", c -> {
            c.fill(6);
            var consumer = c.liteConsumer(made -> {
                made.setPullBatchSize(1);
                made.assign(List.of(c.queue(0)));
            });
            poll(consumer, 6);
            commit(c, consumer);
            c.seeCommitted("atEnd", 6);
            consumer.seek(c.queue(0), 2);
            c.see("again", Case.bodies(poll(consumer, 1)));
            commit(c, consumer);
            c.seeCommitted("afterSeek", 3);
        });
        suite.add("lite.seek-limits", c -> {
            c.fill(3);
            var consumer = assigned(c);
            poll(consumer, 3);
            c.attempt("beyondEnd", () -> consumer.seek(c.queue(0), 4));
            c.attempt("toBegin", () -> consumer.seekToBegin(c.queue(0)));
            c.see("fromBegin", Case.bodies(poll(consumer, 3)));
        });
        suite.add("lite.from-last-offset", c -> {
            c.fill(2);
            var consumer = c.liteConsumer(made -> {
                made.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_LAST_OFFSET);
                made.subscribe(c.topic, "*");
            });
            c.see("polled", Case.bodies(poll(consumer, 2)));
        });
        suite.add("lite.broadcasting", c -> {
            c.fill(2);
            for (String name : List.of("first", "second")) {
                c.see(name, Case.bodies(poll(c.liteConsumer(made -> {
                    Release.broadcast(made);
                    made.subscribe(c.topic, "*");
                }), 2)));
            }
        });
        suite.add("lite.connection", c -> {
            c.fill(1);
            poll(subscribed(c), 1);
            c.seeConnection();
        });
    }
}
