import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.PullCallback;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;

/** DefaultMQPullConsumer: the status and offsets of each pull, filters and long polls. */
final class Pulls {
    private Pulls() {
    }

    /** Records a pull's result, with only the bodies of its messages. */
    static void see(Case c, String name, Callable<PullResult> pull) {
        c.call(name, () -> {
            PullResult result = pull.call();
            Map<String, Object> fields = Values.declaredFields(result);
            fields.put("msgFoundList", Case.bodies(result.getMsgFoundList()));
            return fields;
        });
    }

    static void addTo(Suite suite) {
        offsets(suite);
        filters(suite);
        longPolls(suite);
    }

    private static void add(Suite suite, String name, int stored, long offset, int count) {
        suite.add("pull." + name, c -> {
            c.fill(stored);
            see(c, "pull", () -> c.cluster.reader.pull(c.queue(0), "*", offset, count));
        });
    }

    private static void offsets(Suite suite) {
        add(suite, "empty-queue", 0, 0, 32);
        add(suite, "beyond-an-empty-queue", 0, 5, 32);
        add(suite, "from-the-middle", 5, 2, 2);
        add(suite, "at-the-end", 3, 3, 32);
        add(suite, "one-beyond-the-end", 3, 4, 32);
        add(suite, "far-beyond-the-end", 3, 1000, 32);
        add(suite, "more-than-32", 50, 0, 100);
        suite.add("pull.large-messages", c -> {
            c.create(1);
            for (int index = 0; index < 5; index++) {
                c.store(new Message(c.topic, Messages.incompressible(100_000)), 0);
            }
            c.see("count", c.cluster.reader.pull(c.queue(0), "*", 0, 32).getMsgFoundList().size());
        });
        suite.add("pull.unknown-topic", c -> see(c, "pull", () -> c.pullConsumer().pull(c.queue(0), "*", 0, 1)));
        suite.add("pull.unknown-topic-at-a-known-broker", c ->
            see(c, "pull", () -> {
                DefaultMQPullConsumer consumer = c.pullConsumer();
                c.fill(1);
                consumer.pull(c.queue(0), "*", 0, 1);
                return consumer.pull(c.queue(c.topic + "-unknown", 0), "*", 0, 1);
            }));
        suite.add("pull.queue-out-of-range", c -> {
            c.create(1);
            for (int queue : new int[] {-1, 1}) {
                see(c, "queue" + queue, () -> c.cluster.reader.pull(c.queue(queue), "*", 0, 1));
            }
        });
        suite.add("pull.queues-of-a-topic", c -> {
            c.create(3);
            c.see("subscribe", c.cluster.reader.fetchSubscribeMessageQueues(c.topic));
            c.see("publish", c.cluster.producer.fetchPublishMessageQueues(c.topic));
            c.call("unknown", () -> c.cluster.reader.fetchSubscribeMessageQueues(c.topic + "-unknown"));
        });
    }

    private static void filters(Suite suite) {
        // "Aa" and "BB" have the same hash code.
        Map.of("one-tag", "a", "two-tags", "a || b", "tag-without-match", "z", "tag-with-bar", "a|b",
            "tags-with-equal-hash", "Aa", "tag-in-other-case", "A", "star-among-tags", "a || *", "empty-expression", "",
            "tags-with-empty-part", "a || || b", "tag-with-space", "two words").forEach((name, expression) ->
                suite.add("pull." + name, c -> {
                    c.create(1);
                    for (String tag : List.of("a", "b", "a|b", "Aa", "BB", "two words", "")) {
                        c.store(c.message("tag " + tag, tag, ""), 0);
                    }
                    see(c, "pull", () -> c.cluster.reader.pull(c.queue(0), expression, 0, 32));
                }));
        suite.add("pull.tag-and-count", c -> {
            c.create(1);
            for (int index = 0; index < 9; index++) {
                c.store(c.message("m" + index, index % 3 == 1 ? "a" : "b", ""), 0);
            }
            see(c, "pull", () -> c.cluster.reader.pull(c.queue(0), "a", 0, 2));
        });
        suite.add("pull.sql", c -> {
            c.create(1);
            c.store(c.message("wanted", "a", ""), 0);
            c.store(c.message("other", "b", ""), 0);
            DefaultMQPullConsumer consumer = c.pullConsumer();
            // The client sends an SQL filter only to a broker whose version it knows from a heartbeat.
            consumer.pull(c.queue(0), "*", 0, 1);
            Case.await(Case.SOON_S, () -> {
                try {
                    return consumer.pull(c.queue(0), MessageSelector.bySql("TAGS = 'a'"), 0, 32) != null;
                } catch (MQBrokerException reachedTheBroker) {
                    return true;
                }
            });
            c.call("valid", () -> Case.bodies(
                consumer.pull(c.queue(0), MessageSelector.bySql("TAGS = 'a'"), 0, 32).getMsgFoundList()));
            see(c, "malformed", () -> consumer.pull(c.queue(0), MessageSelector.bySql("TAGS = = 1"), 0, 32));
        });
    }

    private static CompletableFuture<PullResult> hold(DefaultMQPullConsumer consumer, MessageQueue queue, String tags)
        throws Exception {
        CompletableFuture<PullResult> result = new CompletableFuture<>();
        consumer.pullBlockIfNotFound(queue, tags, 0, 32, new PullCallback() {
            @Override
            public void onSuccess(PullResult pulled) {
                result.complete(pulled);
            }

            @Override
            public void onException(Throwable thrown) {
                result.completeExceptionally(thrown);
            }
        });
        return result;
    }

    private static void longPolls(Suite suite) {
        suite.waiting("pull.long-poll-expires", c -> {
            c.create(1);
            DefaultMQPullConsumer consumer = c.pullConsumer();
            long started = System.currentTimeMillis();
            see(c, "pull", () -> consumer.pullBlockIfNotFound(c.queue(0), "*", 0, 32));
            c.timing("held", System.currentTimeMillis() - started, 19.5, 30);
        });
        for (String tag : List.of("wanted", "other")) {
            suite.waiting("pull.long-poll-and-" + tag + "-tag", c -> {
                c.create(1);
                CompletableFuture<PullResult> held = hold(c.pullConsumer(), c.queue(0), "wanted");
                c.see("returnedEarly", Case.await(4, held::isDone));
                c.send(c.message("hello", tag, ""), 0);
                long sent = System.currentTimeMillis();
                see(c, "pull", () -> held.get(40, TimeUnit.SECONDS));
                c.timing("afterSend", System.currentTimeMillis() - sent, 0, 8);
            });
        }
    }
}
