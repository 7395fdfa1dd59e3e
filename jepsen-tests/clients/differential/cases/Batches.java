import java.util.List;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** Several messages in one send. */
final class Batches {
    private Batches() {
    }

    private static List<Message> batch(Case c, int count) {
        return IntStream.range(0, count).mapToObj(n -> c.message("m" + n)).toList();
    }

    private static SendResult send(Case c, List<Message> batch) throws Exception {
        return c.sent(() -> c.cluster.producer.send(batch, c.queue(0)));
    }

    static void addTo(Suite suite) {
        suite.add("batch.fields", c -> {
            c.fill(1);
            Message flagged = c.message("second", "b", "k2");
            flagged.setFlag(7);
            flagged.putUserProperty("own", "value");
            c.see("send", send(c, List.of(c.message("first", "a", "k1"), flagged)));
            c.see("pulled", c.read(c.queue(0), 3).stream().skip(1).toList());
        });
        suite.add("batch.of-one", c -> {
            c.create(1);
            c.see("send", send(c, batch(c, 1)));
            c.see("pulled", c.read(c.queue(0), 1));
        });
        suite.add("batch.async", c -> {
            c.create(1);
            c.see("send", c.sent(() -> Sends.async(done -> c.cluster.producer.send(batch(c, 3), done))));
            c.see("bodies", Case.bodies(c.read(c.queue(0), 3)));
        });
        suite.add("batch.of-2000", c -> {
            c.create(1);
            List<Message> batch = batch(c, 2000);
            SendResult result = Case.unlessShed(() -> c.cluster.producer.send(batch));
            c.see("queueOffset", result.getQueueOffset());
            c.see("offsetIds", result.getOffsetMsgId().split(",").length);
            List<MessageExt> read = c.read(c.queue(0), 2000);
            c.see("inOrder", Case.bodies(read).equals(batch.stream().map(Case::body).toList()));
        });
        suite.add("batch.same-object-twice", c -> {
            c.create(1);
            Message message = c.message("same");
            c.see("send", send(c, List.of(message, message)));
            c.see("bodies", Case.bodies(c.read(c.queue(0), 1)));
        });
        suite.add("batch.sent-again", c -> {
            c.create(1);
            List<Message> batch = batch(c, 2);
            c.see("offsets", List.of(send(c, batch).getQueueOffset(), send(c, batch).getQueueOffset()));
        });
        suite.add("batch.creates-topic", c -> {
            c.see("status", c.sent(() -> c.cluster.producer.send(batch(c, 2))).getSendStatus());
            Case.await(Case.SOON_S, () -> c.admin.examineTopicRouteInfo(c.topic) != null);
            c.call("queues", () -> c.admin.examineTopicRouteInfo(c.topic).getQueueDatas());
        });
        suite.add("batch.over-4-mib", c -> {
            c.create(1);
            var producer = c.producer(large -> large.setMaxMessageSize(16 << 20));
            List<Message> batch = IntStream.range(0, 5).mapToObj(n -> new Message(c.topic, new byte[1 << 20])).toList();
            c.call("send", () -> c.sent(() -> producer.send(batch, c.queue(0))));
            c.see("maxOffset", c.admin.maxOffset(c.queue(0)));
        });
        suite.add("batch.with-empty-body", c -> {
            c.create(1);
            c.call("send", () -> send(c, List.of(c.message("first"), c.message(""))));
            c.see("maxOffset", c.admin.maxOffset(c.queue(0)));
        });
    }
}
