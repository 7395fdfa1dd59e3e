import java.util.List;
import java.util.stream.IntStream;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** Finding messages by key, by id and by time. */
final class Queries {
    private Queries() {
    }

    private static List<MessageExt> byKey(Case c, String topic, String key, int count) throws Exception {
        return c.admin.queryMessage(topic, key, count, 0, Long.MAX_VALUE).getMessageList();
    }

    /** Records the topics and bodies found under a key, once the index has the expected number. */
    static void seeFound(Case c, String name, String topic, String key, int expected) throws Exception {
        Case.await(5, () -> byKey(c, topic, key, 64).size() >= expected);
        c.call(name, () -> byKey(c, topic, key, 64).stream()
            .map(message -> message.getTopic() + " " + Case.body(message)).toList());
    }

    static void storeKeyed(Case c, int count) throws Exception {
        c.create(1);
        for (int index = 0; index < count; index++) {
            c.send(c.message("m" + index, "tag", "key own" + index), 0);
        }
        Case.await(Case.SOON_S, () -> !byKey(c, c.topic, "own" + (count - 1), 1).isEmpty());
    }

    static void addTo(Suite suite) {
        suite.add("query.by-key", c -> {
            storeKeyed(c, 2);
            c.see("found", c.admin.queryMessage(c.topic, "own1", 32, 0, Long.MAX_VALUE));
        });
        suite.add("query.more-matches-than-asked", c -> {
            storeKeyed(c, 10);
            c.see("all", Case.bodies(byKey(c, c.topic, "key", 32)));
            c.see("three", Case.bodies(byKey(c, c.topic, "key", 3)));
        });
        suite.add("query.more-matches-than-64", c -> {
            storeKeyed(c, 70);
            c.see("found", Case.bodies(byKey(c, c.topic, "key", 1000)));
        });
        suite.add("query.no-match", c -> {
            storeKeyed(c, 1);
            c.call("otherKey", () -> byKey(c, c.topic, "KEY", 32));
            c.call("otherTopic", () -> byKey(c, c.topic + "-unknown", "key", 32));
        });
        suite.add("query.time-range", c -> {
            storeKeyed(c, 1);
            long stored = c.read(c.queue(0), 1).get(0).getStoreTimestamp();
            for (long[] range : new long[][] {{-5, 5}, {5, 60}, {-60, -5}}) {
                c.call("from " + range[0] + " s to " + range[1] + " s", () -> Case.bodies(c.admin
                    .queryMessage(c.topic, "key", 32, stored + range[0] * 1000, stored + range[1] * 1000)
                    .getMessageList()));
            }
        });
        suite.add("query.key-given-twice", c -> {
            c.create(1);
            c.store(c.message("hello", "tag", "key key"), 0);
            seeFound(c, "found", c.topic, "key", 1);
        });
        suite.add("query.last-of-300-keys", c -> {
            c.create(1);
            Message message = c.message("hello");
            message.setKeys(IntStream.range(0, 300).mapToObj(n -> "key" + n).toList());
            c.store(message, 0);
            seeFound(c, "found", c.topic, "key299", 1);
        });
        suite.add("query.by-offset-id", c ->
            c.see("found", c.admin.viewMessage(c.topic, c.fill(2).get(1).getOffsetMsgId())));
        suite.add("query.by-unique-id", c -> {
            String id = c.fill(2).get(1).getMsgId();
            Case.await(10, () -> c.admin.viewMessage(c.topic, id) != null);
            c.call("found", () -> c.admin.viewMessage(c.topic, id));
            c.call("byProducer", () -> Case.body(c.cluster.producer.viewMessage(c.topic, id)));
            seeFound(c, "asKey", c.topic, id, 0);
        });
        suite.add("query.unknown-id", c -> {
            String id = c.fill(1).get(0).getOffsetMsgId();
            c.call("beyondTheLog", () -> c.admin.viewMessage(c.topic, id.substring(0, 16) + "00007FFFFFFFFFFF"));
            c.call("malformed", () -> c.admin.viewMessage(c.topic, "no-id"));
        });
        suite.add("query.member-of-a-batch", c -> {
            c.create(1);
            var result = c.sent(() -> c.cluster.producer.send(
                List.of(c.message("first", "", "k1"), c.message("second", "", "k2"))));
            seeFound(c, "byKey", c.topic, "k2", 1);
            c.call("byOffsetId", () -> Case.body(c.admin.viewMessage(c.topic, result.getOffsetMsgId().split(",")[1])));
        });
        suite.add("query.delayed-message-before-its-time", c -> {
            c.create(1);
            Message message = c.message("later", "tag", "key");
            message.setDelayTimeLevel(18);
            var result = c.send(message, 0);
            c.store(c.message("marker", "tag", "key"), 0);
            seeFound(c, "byKey", c.topic, "key", 1);
            c.call("byOffsetId", () -> c.admin.viewMessage(c.topic, result.getOffsetMsgId()).getProperties());
        });
        suite.add("query.consume-queue", c -> {
            c.fill(3);
            c.call("entries", () -> {
                var found = c.admin.queryConsumeQueue(c.broker, c.topic, 0, 1, 10, c.group);
                return List.of(found.getMinQueueIndex(), found.getMaxQueueIndex(), found.getQueueData().size());
            });
        });
    }
}
