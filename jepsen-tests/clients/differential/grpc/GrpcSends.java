import apache.rocketmq.v2.Message;
import apache.rocketmq.v2.MessageType;
import apache.rocketmq.v2.SystemProperties;
import com.google.protobuf.ByteString;
import com.google.protobuf.util.Timestamps;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;

/** What a send accepts and returns. */
final class GrpcSends {
    static final List<String> TOPIC_TYPES = List.of("NORMAL", "FIFO", "DELAY", "TRANSACTION", "PRIORITY", "LITE", "MIXED", "UNSPECIFIED");
    static final List<MessageType> MESSAGE_TYPES = List.of(MessageType.NORMAL, MessageType.FIFO, MessageType.DELAY,
        MessageType.TRANSACTION, MessageType.PRIORITY, MessageType.LITE);

    private GrpcSends() {
    }

    static void addTo(Suite suite) {
        for (String topicType : TOPIC_TYPES) {
            suite.add("send.to-" + topicType.toLowerCase(), c -> {
                MqAdmin.topic(c, topicType, 1);
                Grpc client = Grpc.producer(c);
                for (MessageType type : MESSAGE_TYPES) {
                    client.see(type.name(), () -> client.send(typed(client, type.name(), type)).getStatus());
                }
            });
        }
        suite.add("send.invalid", GrpcSends::invalid);
        suite.add("send.invalid-of-a-type", GrpcSends::invalidOfType);
        suite.add("send.several", c -> {
            MqAdmin.topic(c, "NORMAL", 1);
            Grpc client = Grpc.producer(c);
            client.see("none", () -> client.send().getStatus());
            client.see("one", () -> client.send(client.message("a")));
            client.see("two", () -> client.send(client.message("b"), client.message("c")));
        });
        suite.add("send.repeated", c -> {
            MqAdmin.topic(c, "NORMAL", 1);
            Grpc client = Grpc.producer(c);
            Message.Builder message = client.message("m");
            c.see("offsets", List.of(client.store(message).getOffset(), client.store(message).getOffset()));
        });
        suite.add("send.read-only", c -> {
            MqAdmin.must(MqAdmin.updateTopic(c, c.topic, "-p", "4", "-a", "+message.type=NORMAL"));
            Case.await(Case.SOON_S, () -> c.admin.examineTopicRouteInfo(c.topic) != null);
            Grpc client = Grpc.producer(c);
            client.see("send", () -> client.send(client.message("m")).getStatus());
        });
    }

    /** A message with the property that makes it one of this type. */
    static Message.Builder typed(Grpc client, String body, MessageType type) {
        return client.message(body, type, system -> {
            switch (type) {
                case FIFO -> system.setMessageGroup("account-1");
                case DELAY -> system.setDeliveryTimestamp(Timestamps.fromMillis(System.currentTimeMillis() + 3000));
                case PRIORITY -> system.setPriority(0);
                case LITE -> system.setLiteTopic("session-1");
                default -> system.setMessageType(type);
            }
        });
    }

    private static void invalid(Case c) throws Exception {
        MqAdmin.topic(c, "NORMAL", 1);
        Grpc client = Grpc.producer(c);
        Map<String, Consumer<Message.Builder>> changes = new LinkedHashMap<>();
        changes.put("empty body", message -> message.clearBody());
        changes.put("large body", message -> message.setBody(ByteString.copyFrom(new byte[(4 << 20) + 1])));
        changes.put("no id", message -> message.getSystemPropertiesBuilder().clearMessageId());
        changes.put("tag with a bar", message -> message.getSystemPropertiesBuilder().setTag("a|b"));
        changes.put("blank tag", message -> message.getSystemPropertiesBuilder().setTag(" "));
        changes.put("tag with a control character", message -> message.getSystemPropertiesBuilder().setTag("a\u0001"));
        changes.put("blank key", message -> message.getSystemPropertiesBuilder().addKeys(" "));
        changes.put("reserved property", message -> message.putUserProperties("KEYS", "x"));
        changes.put("property with a control character", message -> message.putUserProperties("a", "b\u0001"));
        changes.put("large property", message -> message.putUserProperties("a", "b".repeat(17_000)));
        changes.put("many properties", message -> {
            for (int number = 0; number < 129; number++) {
                message.putUserProperties("p" + number, "x");
            }
        });
        changes.put("no type", message -> message.getSystemPropertiesBuilder().clearMessageType());
        changes.put("illegal topic", message -> message.setTopic(Grpc.named("a b")));
        changes.forEach((name, change) -> {
            Message.Builder message = client.message("m");
            change.accept(message);
            client.see(name, () -> client.send(message).getStatus());
        });
    }

    private static void invalidOfType(Case c) throws Exception {
        for (String type : List.of("FIFO", "DELAY", "PRIORITY", "LITE")) {
            MqAdmin.topic(c, c.topic + "-" + type, type, 2);
        }
        Grpc client = new Grpc(c);
        long now = System.currentTimeMillis();
        reject(client, "long message group", MessageType.FIFO, system -> system.setMessageGroup("g".repeat(65)));
        reject(client, "blank message group", MessageType.FIFO, system -> system.setMessageGroup(" "));
        reject(client, "no message group", MessageType.FIFO, system -> system.clearMessageGroup());
        reject(client, "past time", MessageType.DELAY, system -> system.setDeliveryTimestamp(Timestamps.fromMillis(now - 60_000)));
        reject(client, "two days", MessageType.DELAY, system -> system.setDeliveryTimestamp(Timestamps.fromMillis(now + 172_800_000)));
        reject(client, "no time", MessageType.DELAY, system -> system.clearDeliveryTimestamp());
        reject(client, "negative priority", MessageType.PRIORITY, system -> system.setPriority(-1));
        reject(client, "high priority", MessageType.PRIORITY, system -> system.setPriority(99));
        reject(client, "long lite topic", MessageType.LITE, system -> system.setLiteTopic("s".repeat(65)));
        reject(client, "lite topic with a dot", MessageType.LITE, system -> system.setLiteTopic("a.b"));
        reject(client, "no lite topic", MessageType.LITE, system -> system.clearLiteTopic());
    }

    private static void reject(Grpc client, String name, MessageType type, Consumer<SystemProperties.Builder> change) {
        var topic = Grpc.named(client.c.topic + "-" + type);
        client.see(name, () -> client.send(client.message("m", type, change).setTopic(topic)).getStatus());
    }
}
