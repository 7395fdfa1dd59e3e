import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** The ways to send, the producer's settings, and the topics that a send creates or is rejected by. */
final class Sends {
    private Sends() {
    }

    static SendResult async(Case.Setup<SendCallback> send) throws Exception {
        CompletableFuture<SendResult> result = new CompletableFuture<>();
        send.apply(new SendCallback() {
            @Override
            public void onSuccess(SendResult sent) {
                result.complete(sent);
            }

            @Override
            public void onException(Throwable thrown) {
                result.completeExceptionally(thrown);
            }
        });
        return result.get(Cluster.TIMEOUT_MS, TimeUnit.MILLISECONDS);
    }

    static void addTo(Suite suite) {
        modes(suite);
        repeats(suite);
        destinations(suite);
        requests(suite);
    }

    private static void modes(Suite suite) {
        suite.add("send.sync", c -> c.roundTrip(c.cluster.producer, c.message("hello", "tag", "key")));
        suite.add("send.async", c -> {
            c.create(1);
            c.see("send", c.sent(() -> async(done -> c.cluster.producer.send(c.message("hello"), done))));
            c.see("pulled", c.read(c.queue(0), 1));
        });
        suite.add("send.oneway", c -> {
            c.create(1);
            c.cluster.producer.sendOneway(c.message("hello"));
            c.see("pulled", c.read(c.queue(0), 1));
        });
        suite.add("send.selector", c -> {
            c.create(4);
            for (int key = 0; key < 6; key++) {
                Integer argument = key;
                SendResult result = c.sent(() -> c.cluster.producer.send(c.message("m" + argument),
                    (queues, message, by) -> queues.get((Integer) by % queues.size()), argument));
                c.see("key" + key, List.of(result.getMessageQueue(), result.getQueueOffset()));
            }
            c.see("queue1", Case.bodies(c.read(c.queue(1), 2)));
        });
        suite.add("send.offsets-count-up", c -> {
            c.see("offsets", c.fill(40).stream().map(SendResult::getQueueOffset).toList());
            List<MessageExt> read = c.read(c.queue(0), 40);
            c.see("bodies", Case.bodies(read));
            List<Long> positions = read.stream().map(MessageExt::getCommitLogOffset).toList();
            c.see("positionsAscend", positions.equals(positions.stream().distinct().sorted().toList()));
        });
        suite.add("send.vip-channel", c ->
            c.roundTrip(c.producer(producer -> producer.setVipChannelEnabled(true)), c.message("hello")));
        suite.add("send.tls", c -> c.roundTrip(c.producer(producer -> producer.setUseTLS(true)), c.message("hello")));
        suite.add("send.unit-mode", c ->
            c.roundTrip(c.producer(producer -> producer.setUnitMode(true)), c.message("hello")));
        suite.add("send.namespace", c -> {
            c.create("space%" + c.topic, 1, 1, 6);
            DefaultMQProducer producer = c.producer(spaced -> spaced.setNamespace("space"));
            c.see("send", c.sent(() -> producer.send(c.message("hello"))));
            c.see("pulled", c.read(c.queue("space%" + c.topic, 0), 1));
        });
    }

    private static void repeats(Suite suite) {
        suite.add("send.object-reused-with-other-bodies", c -> {
            c.create(1);
            Message message = c.message("");
            List<Long> offsets = new ArrayList<>();
            for (String body : List.of("on", "off", "on", "off", "on")) {
                message.setBody(Case.bytes(body));
                offsets.add(c.store(message, 0).getQueueOffset());
            }
            c.see("offsets", offsets);
            c.see("bodies", Case.bodies(c.read(c.queue(0), 1)));
        });
        suite.add("send.object-reused-in-other-queues", c -> {
            c.create(4);
            Message message = c.message("same");
            for (int queue = 0; queue < 4; queue++) {
                SendResult result = c.store(message, queue);
                c.see("send" + queue, List.of(result.getMessageQueue(), result.getQueueOffset()));
                c.see("maxOffset" + queue, c.admin.maxOffset(c.queue(queue)));
            }
        });
        suite.add("send.object-reused-asynchronously", c -> {
            c.create(1);
            Message message = c.message("same");
            for (int index = 0; index < 3; index++) {
                c.see("offset" + index,
                    c.sent(() -> async(done -> c.cluster.producer.send(message, done))).getQueueOffset());
            }
        });
        suite.add("send.object-reused-one-way", c -> {
            c.create(1);
            Message message = c.message("same");
            for (int index = 0; index < 3; index++) {
                c.cluster.producer.sendOneway(message);
            }
            c.see("bodies", Case.bodies(c.read(c.queue(0), 3)));
        });
        suite.add("send.object-reused-by-another-producer", c -> {
            c.create(1);
            Message message = c.message("same");
            c.store(message, 0);
            DefaultMQProducer other = c.producer(producer -> { });
            c.see("second", c.sent(() -> other.send(message)));
        });
        suite.add("send.consumed-message-again", c -> {
            c.fill(1);
            c.see("send", c.store(c.read(c.queue(0), 1).get(0), 0));
            c.see("pulled", c.read(c.queue(0), 1).stream().skip(1).toList());
        });
        suite.add("send.consumed-message-to-another-topic", c -> {
            c.fill(1);
            c.create(c.topic + "-b", 1, 1, 6);
            MessageExt message = c.read(c.queue(0), 1).get(0);
            message.setTopic(c.topic + "-b");
            c.see("send", c.store(message, 0));
            c.see("pulled", c.read(c.queue(c.topic + "-b", 0), 1));
        });
    }

    private static void destinations(Suite suite) {
        for (int queues : new int[] {1, 4, 16}) {
            suite.add("send.creates-topic-with-" + queues + "-queues", c -> {
                DefaultMQProducer producer = c.producer(creating -> creating.setDefaultTopicQueueNums(queues));
                c.see("status", c.sent(() -> producer.send(c.message("first"))).getSendStatus());
                Case.await(Case.SOON_S, () -> c.admin.examineTopicRouteInfo(c.topic) != null);
                c.call("queues", () -> c.admin.examineTopicRouteInfo(c.topic).getQueueDatas());
            });
        }
        suite.add("send.unknown-template-topic", c -> {
            DefaultMQProducer producer = c.producer(creating -> creating.setCreateTopicKey(c.topic + "-template"));
            c.call("send", () -> c.sent(() -> producer.send(c.message("first"))).getSendStatus());
        });
        suite.add("send.own-template-topic", c -> {
            c.create(c.topic + "-template", 2, 2, 7);
            DefaultMQProducer producer = c.producer(creating -> creating.setCreateTopicKey(c.topic + "-template"));
            // The client would also pick queues that the new topic does not get.
            c.call("send", () -> c.sent(() -> producer.send(c.message("first"), c.queue(0))).getSendStatus());
            Case.await(10, () -> c.admin.examineTopicRouteInfo(c.topic) != null);
            c.call("queues", () -> c.admin.examineTopicRouteInfo(c.topic).getQueueDatas());
        });
        suite.add("send.queue-out-of-range", c -> {
            c.create(2);
            c.call("send", () -> c.send(c.message("hello"), 2));
        });
        suite.add("send.negative-queue", c -> {
            c.create(1);
            c.call("send", () -> c.send(c.message("hello"), -1));
        });
        suite.add("send.longest-topic-name", c -> {
            String name = c.topic + "x".repeat(127 - c.topic.length());
            c.create(name, 1, 1, 6);
            c.call("send", () -> c.send(new Message(name, Case.bytes("hello")), 0));
        });
        suite.add("send.topic-name-with-bar-and-percent", c -> {
            c.create(c.topic + "|a%b", 1, 1, 6);
            c.call("send", () -> c.send(new Message(c.topic + "|a%b", Case.bytes("hello")), 0));
        });
        for (String prefix : List.of("RETRY", "DLQ")) {
            suite.add("send.to-" + prefix.toLowerCase() + "-topic", c -> {
                c.createGroup(c.group);
                String name = "%" + prefix + "%" + c.group;
                c.attempt("create", () -> c.create(name, 1, 1, 6));
                if (c.call("send", () -> c.send(new Message(name, Case.bytes("hello")), 0)) != null) {
                    c.see("pulled", c.read(c.queue(name, 0), 1));
                }
            });
        }
        suite.add("send.to-system-topics", c -> {
            for (String name : List.of("TBW102", "SCHEDULE_TOPIC_XXXX", "RMQ_SYS_TRANS_HALF_TOPIC")) {
                c.call(name, () -> c.send(new Message(name, Case.bytes("hello")), 0).getSendStatus());
            }
        });
    }

    private static void requests(Suite suite) {
        suite.waiting("send.request-and-reply", c -> {
            c.create(1);
            DefaultMQProducer replier = c.producer(producer -> producer.setProducerGroup("replier-" + c.topic));
            CompletableFuture<Object> replied = new CompletableFuture<>();
            c.push(inbox -> inbox.consumer.registerMessageListener((MessageListenerConcurrently) (got, context) -> {
                MessageExt request = got.get(0);
                c.alias(request.getProperty("CORRELATION_ID"), "correlation id");
                c.see("request", request);
                replied.complete(c.call("replyStatus", () -> c.sent(() ->
                    replier.send(MessageUtil.createReplyMessage(request, Case.bytes("pong")))).getSendStatus()));
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            })).awaitQueues(1);
            DefaultMQProducer requester = c.producer(producer -> { });
            // The broker finds the requester by its heartbeat, which goes only to brokers in a route that it has.
            requester.getDefaultMQProducerImpl().getMqClientFactory().updateTopicRouteInfoFromNameServer(c.topic);
            Case.await(Case.SOON_S, () ->
                c.admin.examineProducerConnectionInfo(requester.getProducerGroup(), c.topic) != null);
            c.call("reply", () -> requester.request(c.message("ping"), Cluster.TIMEOUT_MS));
            replied.get(Case.SOON_S, TimeUnit.SECONDS);
        });
        suite.waiting("send.request-without-reply", c -> {
            c.create(1);
            DefaultMQProducer requester = c.producer(producer -> { });
            c.call("reply", () -> requester.request(c.message("ping"), 10_000));
            c.see("stored", Case.bodies(c.read(c.queue(0), 1)));
        });
    }
}
