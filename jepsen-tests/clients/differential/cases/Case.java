import java.nio.charset.StandardCharsets;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Semaphore;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/** One running case, with a topic name, a group name and clients of its own. */
final class Case extends Observations {
    /** How long a case waits for something that needs no timer. It spans a client's 20 s between rebalances. */
    static final int SOON_S = 30;
    /** RocketMQ 5 creates topics one at a time, and rejects an admin request that has waited 5 s. */
    private static final Semaphore CREATING = new Semaphore(4, true);

    final Cluster cluster;
    final DefaultMQAdminExt admin;
    final String broker;
    final String topic;
    final String group;
    private final Deque<Runnable> shutdowns = new ArrayDeque<>();
    private int sends;

    interface Setup<T> {
        void apply(T target) throws Exception;
    }

    Case(Cluster cluster, String name) {
        super(name);
        this.cluster = cluster;
        admin = cluster.admin;
        broker = cluster.brokerAddress;
        topic = name.replace('.', '-') + "-" + cluster.run;
        group = "g-" + topic;
        alias(topic, "topic");
        alias(group, "group");
        alias(cluster.name, "cluster");
        alias(cluster.brokerName, "broker");
        alias(cluster.run, "run");
    }

    /** Polls until a condition holds, and returns whether it did in time. An exception counts as not yet. */
    static boolean await(int seconds, Callable<Boolean> condition) throws InterruptedException {
        long deadline = System.currentTimeMillis() + seconds * 1000L;
        for (long pause = 20; ; pause = Math.min(2 * pause, 400)) {
            try {
                if (condition.call()) {
                    return true;
                }
            } catch (Exception notYet) {
                // The caller records the final state.
            }
            if (System.currentTimeMillis() > deadline) {
                return false;
            }
            Thread.sleep(pause);
        }
    }

    /** Repeats a send that RocketMQ shed, without storing it, because it waited 200 ms for a thread. */
    static <T> T unlessShed(Callable<T> send) throws Exception {
        for (int attempt = 0; ; attempt++) {
            try {
                return send.call();
            } catch (Exception thrown) {
                if (attempt == 10 || !(thrown + " " + thrown.getCause()).contains("broker busy, start flow control")) {
                    throw thrown;
                }
            }
        }
    }

    /** Repeats a request that LedgerMQ gave up after 3 s, which happens while hundreds of cases start at once. */
    static void unlessTimedOut(Callable<Void> request) throws Exception {
        for (int attempt = 0; ; attempt++) {
            try {
                request.call();
                return;
            } catch (Exception thrown) {
                if (attempt == 10 || !thrown.toString().contains("CODE: 1  DESC: broker group")) {
                    throw thrown;
                }
            }
        }
    }

    static byte[] bytes(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }

    static String body(Message message) {
        return new String(message.getBody(), StandardCharsets.UTF_8);
    }

    static List<String> bodies(List<MessageExt> messages) {
        return messages == null ? List.of() : messages.stream().map(Case::body).toList();
    }

    void create(int queues) throws Exception {
        create(topic, queues, queues, 6);
    }

    /** Creates or updates a topic, and waits until its route shows that. */
    void create(String name, int read, int write, int perm) throws Exception {
        CREATING.acquire();
        try {
            unlessTimedOut(() -> {
                admin.createAndUpdateTopicConfig(broker, new TopicConfig(name, read, write, perm));
                return null;
            });
        } finally {
            CREATING.release();
        }
        await(SOON_S, () -> {
            var queues = admin.examineTopicRouteInfo(name).getQueueDatas().get(0);
            return queues.getReadQueueNums() == read && queues.getWriteQueueNums() == write && queues.getPerm() == perm;
        });
    }

    MessageQueue queue(int id) {
        return queue(topic, id);
    }

    MessageQueue queue(String name, int id) {
        return new MessageQueue(name, cluster.brokerName, id);
    }

    Message message(String body) {
        return new Message(topic, bytes(body));
    }

    Message message(String body, String tag, String keys) {
        return new Message(topic, tag, keys, bytes(body));
    }

    /** Runs a send, and gives the ids in its result numbered placeholders. */
    <T extends SendResult> T sent(Callable<T> send) throws Exception {
        T result = unlessShed(send);
        String[] ids = result.getMsgId().split(",");
        String[] offsetIds = result.getOffsetMsgId() == null ? new String[0] : result.getOffsetMsgId().split(",");
        synchronized (this) {
            for (int index = 0; index < ids.length; index++) {
                alias(ids[index], "id " + ++sends);
                alias(index < offsetIds.length ? offsetIds[index] : null, "offset id " + sends);
            }
        }
        return result;
    }

    SendResult send(Message message, int queue) throws Exception {
        return sent(() -> cluster.producer.send(message, queue(message.getTopic(), queue)));
    }

    /** Sends a message and waits until it can be pulled, because RocketMQ indexes after it responds. */
    SendResult store(Message message, int queue) throws Exception {
        SendResult result = send(message, queue);
        awaitStored(result.getMessageQueue(), result.getQueueOffset() + 1, SOON_S);
        return result;
    }

    boolean awaitStored(MessageQueue queue, long count, int seconds) throws InterruptedException {
        return await(seconds, () -> admin.maxOffset(queue) >= count);
    }

    /** Creates the topic with one queue that holds m0, m1 and so on. */
    List<SendResult> fill(int count) throws Exception {
        create(1);
        List<SendResult> results = new ArrayList<>();
        for (int index = 0; index < count; index++) {
            results.add(send(message("m" + index), 0));
        }
        awaitStored(queue(0), count, SOON_S);
        return results;
    }

    /** Returns all messages of a queue, once it has the expected number or the wait has ended. */
    List<MessageExt> read(MessageQueue queue, int expected) throws Exception {
        awaitStored(queue, expected, SOON_S);
        List<MessageExt> messages = new ArrayList<>();
        for (long offset = 0; ; ) {
            PullResult result = cluster.reader.pull(queue, "*", offset, 32);
            if (result.getMsgFoundList() == null || result.getMsgFoundList().isEmpty()) {
                return messages;
            }
            messages.addAll(result.getMsgFoundList());
            offset = result.getNextBeginOffset();
        }
    }

    /** Creates the topic, and records the result of one send and the message as a consumer gets it. */
    void roundTrip(DefaultMQProducer producer, Message message) throws Exception {
        create(1);
        // A send gives the name server only 3 s, which a TLS handshake on a loaded machine exceeds.
        await(SOON_S, () -> !producer.fetchPublishMessageQueues(topic).isEmpty());
        if (call("send", () -> sent(() -> producer.send(message, queue(0)))) != null) {
            see("pulled", read(queue(0), 1));
        }
    }

    /** Returns the group's offset on the server, or -1. */
    long committed(String consumerGroup, int queue) throws Exception {
        // The admin tool would find the broker by the group's retry topic, which only a heartbeat creates.
        var offsets = cluster.producer.getDefaultMQProducerImpl().getMqClientFactory().getMQClientAPIImpl()
            .getConsumeStats(broker, consumerGroup, topic, Cluster.TIMEOUT_MS).getOffsetTable().get(queue(queue));
        return offsets == null ? -1 : offsets.getConsumerOffset();
    }

    /** Records the group's offset in queue 0 once it has the expected value, because commits are one-way requests. */
    void seeCommitted(String name, long expected) throws Exception {
        await(20, () -> committed(group, 0) == expected);
        call(name, () -> committed(group, 0));
    }

    /** Records the group's connections. The admin tool needs the retry topic's route, which follows a heartbeat. */
    void seeConnection() throws Exception {
        await(15, () -> admin.examineConsumerConnectionInfo(group) != null);
        call("connection", () -> admin.examineConsumerConnectionInfo(group));
    }

    void createGroup(String name) throws Exception {
        admin.createAndUpdateSubscriptionGroupConfig(broker, Release.groupConfig(name));
    }

    DefaultMQProducer producer(Setup<DefaultMQProducer> setup) throws Exception {
        return start(new DefaultMQProducer("p-" + topic), setup);
    }

    <T extends DefaultMQProducer> T start(T producer, Setup<T> setup) throws Exception {
        cluster.connect(producer).setSendMsgTimeout(Cluster.TIMEOUT_MS);
        setup.apply(producer);
        producer.start();
        shutdowns.push(producer::shutdown);
        return producer;
    }

    DefaultMQPullConsumer pullConsumer() throws Exception {
        DefaultMQPullConsumer consumer = cluster.connect(new DefaultMQPullConsumer(group));
        consumer.setConsumerPullTimeoutMillis(Cluster.TIMEOUT_MS);
        consumer.start();
        shutdowns.push(consumer::shutdown);
        return consumer;
    }

    DefaultLitePullConsumer liteConsumer(Setup<DefaultLitePullConsumer> setup) throws Exception {
        DefaultLitePullConsumer consumer = cluster.connect(new DefaultLitePullConsumer(group));
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setAutoCommit(false);
        consumer.setPullThreadNums(4);
        setup.apply(consumer);
        shutdowns.push(consumer::shutdown);
        consumer.start();
        return consumer;
    }

    /** Starts a consumer of the whole topic that accepts every message, unless the setup changes that. */
    Inbox push(Setup<Inbox> setup) throws Exception {
        Inbox inbox = new Inbox(this, cluster.connect(new DefaultMQPushConsumer(group)));
        setup.apply(inbox);
        inbox.consumer.start();
        shutdowns.push(inbox.consumer::shutdown);
        return inbox;
    }

    Inbox push() throws Exception {
        return push(inbox -> { });
    }

    void onClose(Runnable shutdown) {
        shutdowns.push(shutdown);
    }

    void close() {
        shutdowns.forEach(Runnable::run);
    }
}
