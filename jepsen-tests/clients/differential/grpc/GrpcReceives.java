import apache.rocketmq.v2.ClientType;
import apache.rocketmq.v2.FilterType;
import apache.rocketmq.v2.ForwardMessageToDeadLetterQueueRequest;
import apache.rocketmq.v2.Message;
import apache.rocketmq.v2.MessageType;
import apache.rocketmq.v2.ReceiveMessageRequest;
import com.google.protobuf.util.Durations;
import java.util.List;
import java.util.function.Consumer;

/** Receives, acknowledgements, retries and dead letters. */
final class GrpcReceives {
    static final Consumer<ReceiveMessageRequest.Builder> BRIEFLY =
        request -> request.setInvisibleDuration(Durations.fromSeconds(Grpc.INVISIBLE_S));

    private GrpcReceives() {
    }

    static void addTo(Suite suite) {
        suite.waiting("receive.attempts-exhausted", c -> {
            Grpc consumer = filled(c, 1, "-r", "1");
            c.see("first", consumer.await(Case.SOON_S, BRIEFLY).toString());
            c.see("second", consumer.await(60, BRIEFLY).toString());
            c.see("third", consumer.await(40, BRIEFLY).toString());
            seeDeadLetter(c);
        });
        suite.waiting("receive.after-the-invisible-time", c -> {
            Grpc consumer = filled(c, 1);
            Message first = consumer.await(Case.SOON_S, BRIEFLY).only();
            long received = System.currentTimeMillis();
            Message second = consumer.await(60, request -> { }).only();
            c.timing("redelivery", System.currentTimeMillis() - received, 8, 45);
            consumer.see("second", () -> second);
            consumer.see("late acknowledgement", () -> consumer.ack(first));
            consumer.see("late change", () -> consumer.postpone(first, 30));
            consumer.see("acknowledgement", () -> consumer.ack(second));
        });
        suite.waiting("receive.change-invisible", c -> {
            Grpc consumer = filled(c, 1);
            Message first = consumer.await().only();
            consumer.see("too long", () -> consumer.postpone(first, 13 * 3600));
            consumer.see("change", () -> consumer.stub().changeInvisibleDuration(consumer.postponementOf(first, 1).build()));
            c.see("again", consumer.await(60, request -> { }).toString());
        });
        suite.waiting("receive.forward-to-dead-letters", c -> {
            filled(c, 1);
            Grpc consumer = new Grpc(c).open(ClientType.PUSH_CONSUMER, c.topic, c.group);
            var system = consumer.await().only().getSystemProperties();
            consumer.see("forward", () -> consumer.stub().forwardMessageToDeadLetterQueue(
                ForwardMessageToDeadLetterQueueRequest.newBuilder().setGroup(Grpc.named(c.group)).setTopic(Grpc.named(c.topic))
                    .setReceiptHandle(system.getReceiptHandle()).setMessageId(system.getMessageId())
                    .setDeliveryAttempt(17).setMaxDeliveryAttempts(17).build()));
            seeDeadLetter(c);
        });
        suite.waiting("receive.start-of-a-new-group", c -> c.see("bodies", filled(c, 3).drain()));
        suite.waiting("receive.batch-size", c -> {
            Grpc consumer = filled(c, 3);
            c.see("two", consumer.await(Case.SOON_S, request -> request.setBatchSize(2)).toString());
            c.see("too many", consumer.receive(request -> request.setBatchSize(33)).toString());
        });
        suite.waiting("receive.filters", GrpcReceives::filters);
        suite.waiting("receive.invalid", GrpcReceives::invalid);
        suite.waiting("receive.long-poll", c -> {
            Grpc consumer = filled(c, 0);
            long began = System.currentTimeMillis();
            c.see("empty", consumer.receive(request -> request.setLongPollingTimeout(Durations.fromSeconds(8))).toString());
            c.timing("duration", System.currentTimeMillis() - began, 7, 20);
        });
        suite.waiting("receive.acknowledgements", c -> {
            Grpc consumer = filled(c, 3);
            List<Message> messages = consumer.await().messages();
            consumer.see("one", () -> consumer.stub().ackMessage(consumer.ackOf(messages.get(0)).build()));
            consumer.see("again", () -> consumer.ack(messages.get(0)));
            var malformed = consumer.ackOf(messages.get(1));
            malformed.getEntriesBuilder(0).setReceiptHandle("malformed");
            consumer.see("malformed", () -> consumer.stub().ackMessage(malformed.build()).getStatus());
            consumer.see("two", () -> consumer.stub().ackMessage(consumer.ackOf(messages.get(1), messages.get(2)).build()));
        });
        suite.waiting("receive.consumption-disabled", c -> c.see("receive", filled(c, 1, "-s", "false").receive().toString()));
        suite.waiting("receive.lag-of-one-retry", c -> {
            Grpc consumer = filled(c, 21);
            Grpc.must(consumer.postpone(consumer.await(Case.SOON_S, request -> request.setBatchSize(1)).only(), 3600));
            c.see("acknowledged", consumer.drain().size());
            c.see("lag", lag(c));
        });
        suite.waiting("receive.lag-of-held-messages", c -> {
            c.see("held", filled(c, 3).await().toString());
            c.see("lag", lag(c));
        });
    }

    /** What {@code consumerProgress} shows for the case's group and topic. */
    static long lag(Case c) throws Exception {
        return c.cluster.producer.getDefaultMQProducerImpl().getMqClientFactory().getMQClientAPIImpl()
            .getConsumeStats(c.broker, c.group, c.topic, Cluster.TIMEOUT_MS).computeTotalDiff();
    }

    /** Creates the topic with m0, m1 and so on in one queue, and the group. Returns a simple consumer. */
    private static Grpc filled(Case c, int count, String... groupOptions) throws Exception {
        MqAdmin.topic(c, "NORMAL", 1);
        MqAdmin.group(c, groupOptions);
        Grpc producer = Grpc.producer(c);
        for (int number = 0; number < count; number++) {
            producer.store(producer.message("m" + number));
        }
        c.awaitStored(c.queue(0), count, Case.SOON_S);
        return Grpc.simple(c);
    }

    private static void seeDeadLetter(Case c) throws Exception {
        String letters = "%DLQ%" + c.group;
        Case.await(60, () -> c.admin.examineTopicRouteInfo(letters) != null);
        MqAdmin.must(MqAdmin.updateGroup(c, c.group + "-operator"));
        Grpc operator = new Grpc(c).open(ClientType.SIMPLE_CONSUMER, letters, c.group + "-operator");
        Message letter = operator.await(Case.SOON_S, request -> request.getMessageQueueBuilder().setTopic(Grpc.named(letters))).only();
        operator.see("letter", () -> letter);
    }

    private static void filters(Case c) throws Exception {
        filled(c, 0);
        Grpc producer = Grpc.producer(c);
        for (String tag : List.of("a", "b", "c")) {
            producer.store(producer.message(tag, MessageType.NORMAL, system -> system.setTag(tag)).putUserProperties("letter", tag));
        }
        int number = 0;
        for (var filter : List.of(Grpc.filter(FilterType.TAG, "a || c"), Grpc.filter(FilterType.SQL, "letter = 'a' OR TAGS = 'b'"),
            Grpc.filter(FilterType.SQL, "letter IN ('a', 'b')"), Grpc.filter(FilterType.TAG, ""))) {
            String group = c.group + "-" + number++;
            MqAdmin.must(MqAdmin.updateGroup(c, group));
            Grpc consumer = new Grpc(c).open(ClientType.SIMPLE_CONSUMER, c.topic, group);
            c.see("filter " + number, consumer.drain(request -> request.setFilterExpression(filter)));
        }
    }

    private static void invalid(Case c) throws Exception {
        Grpc consumer = filled(c, 0);
        c.see("short invisible time", consumer.receive(request -> request.setInvisibleDuration(Durations.fromSeconds(1))).code());
        c.see("long invisible time", consumer.receive(request -> request.setInvisibleDuration(Durations.fromHours(13))).code());
        c.see("no invisible time", consumer.receive(request -> request.clearInvisibleDuration()).code());
        c.see("illegal group", consumer.receive(request -> request.setGroup(Grpc.named("a b"))).code());
        c.see("unknown group", consumer.receive(request -> request.setGroup(Grpc.named(c.group + "-new"))).code());
        c.see("unknown topic", consumer.receive(request -> request.getMessageQueueBuilder().setTopic(Grpc.named(c.topic + "-x"))).code());
        c.see("malformed SQL", consumer.receive(request -> request.setFilterExpression(Grpc.filter(FilterType.SQL, "a = = 1"))).code());
    }
}
