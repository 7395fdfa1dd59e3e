import apache.rocketmq.v2.ClientType;
import apache.rocketmq.v2.EndTransactionRequest;
import apache.rocketmq.v2.Message;
import apache.rocketmq.v2.MessageType;
import apache.rocketmq.v2.RecallMessageRequest;
import apache.rocketmq.v2.SendResultEntry;
import apache.rocketmq.v2.Status;
import apache.rocketmq.v2.TelemetryCommand;
import apache.rocketmq.v2.TransactionResolution;
import apache.rocketmq.v2.TransactionSource;
import com.google.protobuf.util.Timestamps;
import java.util.List;

/** Each message type, from its send to its delivery. */
final class GrpcTypes {
    private GrpcTypes() {
    }

    static void addTo(Suite suite) {
        suite.waiting("type.transaction-check", c -> {
            Grpc producer = create(c, "TRANSACTION", 1);
            producer.store(GrpcSends.typed(producer, "m", MessageType.TRANSACTION));
            var check = producer.command(120, TelemetryCommand::hasRecoverOrphanedTransactionCommand)
                .getRecoverOrphanedTransactionCommand();
            // The offset is one in a queue that all cases share.
            var shown = check.toBuilder();
            shown.getMessageBuilder().getSystemPropertiesBuilder().clearQueueOffset();
            producer.see("check", shown::build);
            var half = SendResultEntry.newBuilder().setTransactionId(check.getTransactionId())
                .setMessageId(check.getMessage().getSystemProperties().getMessageId()).build();
            producer.see("commit", () -> end(producer, half, TransactionResolution.COMMIT, TransactionSource.SOURCE_SERVER_CHECK));
            c.see("delivered", Grpc.simple(c).await().toString());
        });
        for (MessageType type : GrpcSends.MESSAGE_TYPES) {
            if (type != MessageType.LITE) {
                suite.waiting("type.fields-of-" + type.name().toLowerCase(), c -> fields(c, type));
            }
        }
        suite.waiting("type.transaction-ends", GrpcTypes::transactionEnds);
        suite.waiting("type.fifo-order", c -> fifoOrder(c, "FIFO"));
        suite.waiting("type.delay-and-recall", GrpcTypes::delayAndRecall);
        suite.waiting("type.priority-order", c -> c.see("bodies", byPriority(c)));
        suite.waiting("type.priority-factor-0", c -> {
            List<String> bodies = byPriority(c, "--attributes", "+priority.factor=0");
            c.see("is in priority order", bodies.equals(bodies.stream().sorted(java.util.Comparator.reverseOrder()).toList()));
            c.see("bodies", bodies.stream().sorted().toList());
        });
        suite.waiting("type.mixed-deliveries", c -> {
            Grpc producer = create(c, "MIXED", 4);
            for (MessageType type : List.of(MessageType.NORMAL, MessageType.FIFO, MessageType.DELAY)) {
                producer.store(GrpcSends.typed(producer, type.name(), type));
            }
            commit(producer, producer.store(GrpcSends.typed(producer, "TRANSACTION", MessageType.TRANSACTION)));
            c.see("bodies", Grpc.simple(c).drain().stream().sorted().toList());
        });
        suite.waiting("type.mixed-order", c -> fifoOrder(c, "MIXED"));
    }

    /** Creates the topic and the group, and returns a producer. */
    private static Grpc create(Case c, String type, int queues, String... groupOptions) throws Exception {
        MqAdmin.topic(c, type, queues);
        MqAdmin.group(c, groupOptions);
        return Grpc.producer(c);
    }

    private static Status end(Grpc producer, SendResultEntry half, TransactionResolution resolution, TransactionSource source) {
        return producer.stub().endTransaction(EndTransactionRequest.newBuilder().setTopic(Grpc.named(producer.c.topic))
            .setMessageId(half.getMessageId()).setTransactionId(half.getTransactionId()).setResolution(resolution)
            .setSource(source).build()).getStatus();
    }

    private static Status commit(Grpc producer, SendResultEntry half) {
        return end(producer, half, TransactionResolution.COMMIT, TransactionSource.SOURCE_CLIENT);
    }

    private static void fields(Case c, MessageType type) throws Exception {
        Grpc producer = create(c, type.name(), 1);
        Message.Builder message = GrpcSends.typed(producer, "m", type).putUserProperties("region", "north");
        message.getSystemPropertiesBuilder().setTag("paid").addKeys("order-1").addKeys("order-2").setTraceContext("00-trace");
        SendResultEntry sent = producer.store(message);
        // The offset of a message that waits is one in a queue that all cases share.
        producer.see("sent", () -> sent.toBuilder().clearOffset().build());
        if (type == MessageType.TRANSACTION) {
            commit(producer, sent);
        }
        Message received = Grpc.simple(c).await().only();
        producer.see("received", () -> received);
    }

    private static void transactionEnds(Case c) throws Exception {
        Grpc producer = create(c, "TRANSACTION", 1);
        SendResultEntry kept = producer.store(GrpcSends.typed(producer, "committed", MessageType.TRANSACTION));
        SendResultEntry dropped = producer.store(GrpcSends.typed(producer, "rolled back", MessageType.TRANSACTION));
        producer.see("commit", () -> commit(producer, kept));
        producer.see("rollback", () -> end(producer, dropped, TransactionResolution.ROLLBACK, TransactionSource.SOURCE_CLIENT));
        producer.see("commit again", () -> commit(producer, kept));
        producer.see("commit after the rollback", () -> commit(producer, dropped));
        producer.see("no id", () -> commit(producer, kept.toBuilder().clearTransactionId().build()));
        producer.see("unknown id", () -> commit(producer, kept.toBuilder().setTransactionId("unknown").build()));
        c.see("delivered", Grpc.simple(c).drain());
    }

    private static void fifoOrder(Case c, String topicType) throws Exception {
        Grpc producer = create(c, topicType, 4, "-o", "true");
        for (int number = 0; number < 6; number++) {
            producer.store(GrpcSends.typed(producer, "m" + number, MessageType.FIFO));
        }
        Grpc consumer = new Grpc(c).open(ClientType.SIMPLE_CONSUMER, c.topic, c.group);
        Message first = consumer.await(Case.SOON_S, request -> request.setBatchSize(1)).only();
        c.see("first", Grpc.body(first));
        c.see("while it is held", consumer.receive().toString());
        Grpc.must(consumer.postpone(first, 1));
        Grpc.Received again = consumer.await(Case.SOON_S, request -> request.setBatchSize(1));
        c.see("again", again.toString());
        Grpc.must(consumer.ack(again.only()));
        c.see("rest", consumer.drain());
    }

    private static void delayAndRecall(Case c) throws Exception {
        Grpc producer = create(c, "DELAY", 1);
        Grpc consumer = Grpc.simple(c);
        long due = System.currentTimeMillis() + 12_000;
        List<SendResultEntry> sent = List.of("recalled", "delivered").stream().map(body -> producer.store(
            producer.message(body, MessageType.DELAY, system -> system.setDeliveryTimestamp(Timestamps.fromMillis(due))))).toList();
        var recall = RecallMessageRequest.newBuilder().setTopic(Grpc.named(c.topic));
        producer.see("recall", () -> producer.stub().recallMessage(recall.setRecallHandle(sent.get(0).getRecallHandle()).build()));
        producer.see("malformed handle", () -> producer.stub().recallMessage(recall.setRecallHandle("malformed").build()).getStatus());
        Grpc.Received received = consumer.await();
        c.timing("delivery", System.currentTimeMillis() - due + 2000, 0, 12);
        c.see("received", received.toString());
        producer.see("late recall", () -> producer.stub().recallMessage(
            recall.setRecallHandle(sent.get(1).getRecallHandle()).build()).getStatus());
    }

    private static List<String> byPriority(Case c, String... groupOptions) throws Exception {
        Grpc producer = create(c, "PRIORITY", 4, groupOptions);
        for (int number = 0; number < 16; number++) {
            int priority = number % 4;
            producer.store(producer.message("p" + priority, MessageType.PRIORITY, system -> system.setPriority(priority)));
        }
        c.awaitStored(c.queue(3), 4, Case.SOON_S);
        return Grpc.simple(c).drain(request -> request.setBatchSize(1));
    }
}
