import apache.rocketmq.v2.AckMessageEntry;
import apache.rocketmq.v2.AckMessageRequest;
import apache.rocketmq.v2.Broker;
import apache.rocketmq.v2.ChangeInvisibleDurationRequest;
import apache.rocketmq.v2.ClientType;
import apache.rocketmq.v2.Code;
import apache.rocketmq.v2.Encoding;
import apache.rocketmq.v2.Endpoints;
import apache.rocketmq.v2.FilterExpression;
import apache.rocketmq.v2.FilterType;
import apache.rocketmq.v2.HeartbeatRequest;
import apache.rocketmq.v2.Language;
import apache.rocketmq.v2.Message;
import apache.rocketmq.v2.MessageQueue;
import apache.rocketmq.v2.MessageType;
import apache.rocketmq.v2.MessagingServiceGrpc;
import apache.rocketmq.v2.ReceiveMessageRequest;
import apache.rocketmq.v2.Resource;
import apache.rocketmq.v2.SendMessageRequest;
import apache.rocketmq.v2.SendMessageResponse;
import apache.rocketmq.v2.SendResultEntry;
import apache.rocketmq.v2.Settings;
import apache.rocketmq.v2.Status;
import apache.rocketmq.v2.SystemProperties;
import apache.rocketmq.v2.TelemetryCommand;
import com.google.protobuf.ByteString;
import com.google.protobuf.util.Durations;
import com.google.protobuf.util.Timestamps;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.MetadataUtils;
import io.grpc.stub.StreamObserver;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.function.Supplier;

/** A gRPC client with an id and a connection of its own. It sends what the Java SDK sends, and checks nothing. */
final class Grpc {
    /** The shortest long poll and the shortest invisible time that RocketMQ's proxy accepts. */
    static final int POLL_S = 5;
    static final int INVISIBLE_S = 10;
    private static final String ENDPOINT = System.getProperty("endpoint");

    final Case c;
    final String id = "client-" + UUID.randomUUID();
    /** The response to its settings. */
    TelemetryCommand welcome;
    private final ManagedChannel channel = ManagedChannelBuilder.forTarget(ENDPOINT).usePlaintext()
        .maxInboundMessageSize(Integer.MAX_VALUE).build();
    private final Metadata headers = new Metadata();
    private final List<TelemetryCommand> commands = new CopyOnWriteArrayList<>();
    private String group;
    private boolean renews;

    record Received(Code code, List<Message> messages) {
        List<String> bodies() {
            return messages.stream().map(Grpc::body).toList();
        }

        Message only() {
            if (messages.size() != 1) {
                throw new IllegalStateException("expected one message: " + this);
            }
            return messages.get(0);
        }

        @Override
        public String toString() {
            return code + " " + messages.stream().map(of -> body(of) + "#" + of.getSystemProperties().getDeliveryAttempt()).toList();
        }
    }

    Grpc(Case c) {
        this.c = c;
        group = c.group;
        c.alias(id, "client");
        c.onClose(channel::shutdownNow);
        for (String[] header : new String[][] {
            {"x-mq-client-id", id}, {"x-mq-language", "JAVA"}, {"x-mq-client-version", "5.2.2"}, {"x-mq-protocol", "v2"},
        }) {
            headers.put(Metadata.Key.of(header[0], Metadata.ASCII_STRING_MARSHALLER), header[1]);
        }
    }

    static Grpc producer(Case c) throws Exception {
        return new Grpc(c).open(ClientType.PRODUCER, c.topic, c.group);
    }

    static Grpc simple(Case c) throws Exception {
        return new Grpc(c).open(ClientType.SIMPLE_CONSUMER, c.topic, c.group);
    }

    static Resource named(String name) {
        return Resource.newBuilder().setName(name).build();
    }

    static String body(Message message) {
        return message.getBody().toStringUtf8();
    }

    static FilterExpression filter(FilterType type, String expression) {
        return FilterExpression.newBuilder().setType(type).setExpression(expression).build();
    }

    static Endpoints endpoints() {
        var endpoints = Endpoints.newBuilder().setScheme(apache.rocketmq.v2.AddressScheme.IPv4);
        endpoints.addAddressesBuilder().setHost(ENDPOINT.split(":")[0]).setPort(Integer.parseInt(ENDPOINT.split(":")[1]));
        return endpoints.build();
    }

    /** Opens the telemetry stream and sends a heartbeat. */
    Grpc open(ClientType type, String topic, String consumerGroup) throws Exception {
        group = consumerGroup;
        renews = type == ClientType.PUSH_CONSUMER || type == ClientType.LITE_PUSH_CONSUMER;
        var settings = Settings.newBuilder().setClientType(type).setAccessPoint(endpoints())
            .setRequestTimeout(Durations.fromSeconds(3));
        settings.getUserAgentBuilder().setLanguage(Language.JAVA).setVersion("5.2.2");
        var heartbeat = HeartbeatRequest.newBuilder().setClientType(type);
        if (type == ClientType.PRODUCER) {
            settings.getPublishingBuilder().addTopics(named(topic));
        } else {
            heartbeat.setGroup(named(group));
            settings.getSubscriptionBuilder().setGroup(named(group)).setLongPollingTimeout(Durations.fromSeconds(POLL_S))
                .addSubscriptionsBuilder().setTopic(named(topic)).setExpression(filter(FilterType.TAG, "*"));
        }
        var stub = MessagingServiceGrpc.newStub(channel).withInterceptors(MetadataUtils.newAttachHeadersInterceptor(headers));
        stub.telemetry(new StreamObserver<>() {
            @Override
            public void onNext(TelemetryCommand command) {
                commands.add(command);
            }

            @Override
            public void onError(Throwable thrown) {
                commands.add(TelemetryCommand.getDefaultInstance());
            }

            @Override
            public void onCompleted() {
                commands.add(TelemetryCommand.getDefaultInstance());
            }
        }).onNext(TelemetryCommand.newBuilder().setSettings(settings).build());
        welcome = command(Case.SOON_S, any -> true);
        stub().heartbeat(heartbeat.build());
        return this;
    }

    /** Returns the first such command of the server, or null if none comes in time. */
    TelemetryCommand command(int seconds, Predicate<TelemetryCommand> wanted) throws InterruptedException {
        Case.await(seconds, () -> commands.stream().anyMatch(wanted));
        return commands.stream().filter(wanted).findFirst().orElse(null);
    }

    MessagingServiceGrpc.MessagingServiceBlockingStub stub() {
        return MessagingServiceGrpc.newBlockingStub(channel).withDeadlineAfter(Cluster.TIMEOUT_MS, TimeUnit.MILLISECONDS)
            .withInterceptors(MetadataUtils.newAttachHeadersInterceptor(headers));
    }

    /** Records every field of a response, or the gRPC status of a call that failed. */
    void see(String name, Supplier<Object> call) {
        try {
            Object response = call.get();
            if (response instanceof Status status && status.getCode() != Code.OK) {
                System.err.println(c.topic + " " + name + ": " + status.getMessage());
            }
            c.see(name, Protobufs.plain(response));
        } catch (StatusRuntimeException failure) {
            c.see(name, "gRPC " + failure.getStatus().getCode());
        }
    }

    Message.Builder message(String body, MessageType type, Consumer<SystemProperties.Builder> properties) {
        String messageId = "01" + UUID.randomUUID().toString().replace("-", "").toUpperCase();
        c.alias(messageId, "id of " + body.substring(0, Math.min(body.length(), 20)));
        var message = Message.newBuilder().setTopic(named(c.topic)).setBody(ByteString.copyFromUtf8(body));
        properties.accept(message.getSystemPropertiesBuilder().setMessageId(messageId).setMessageType(type)
            .setBodyEncoding(Encoding.IDENTITY).setBornHost("producer.example")
            .setBornTimestamp(Timestamps.fromMillis(System.currentTimeMillis())));
        return message;
    }

    Message.Builder message(String body) {
        return message(body, MessageType.NORMAL, none -> { });
    }

    SendMessageResponse send(Message.Builder... messages) {
        var request = SendMessageRequest.newBuilder();
        List.of(messages).forEach(request::addMessages);
        for (int attempt = 0; ; attempt++) {
            SendMessageResponse response = stub().sendMessage(request.build());
            // RocketMQ sheds a send that has waited 200 ms for a thread.
            if (attempt == 10 || !response.getStatus().getMessage().contains("broker busy")) {
                return response;
            }
        }
    }

    SendResultEntry store(Message.Builder message) {
        SendMessageResponse response = send(message);
        must(response.getStatus());
        return response.getEntries(0);
    }

    static void must(Status status) {
        if (status.getCode() != Code.OK) {
            throw new IllegalStateException(status.toString());
        }
    }

    MessageQueue queue(int number) {
        return MessageQueue.newBuilder().setTopic(named(c.topic)).setId(number)
            .setBroker(Broker.newBuilder().setName(c.cluster.brokerName)).build();
    }

    Received receive(Consumer<ReceiveMessageRequest.Builder> setup) {
        var request = ReceiveMessageRequest.newBuilder().setGroup(named(group)).setMessageQueue(queue(-1)).setBatchSize(32)
            .setFilterExpression(filter(FilterType.TAG, "*")).setLongPollingTimeout(Durations.fromSeconds(POLL_S))
            .setAutoRenew(renews);
        if (renews) {
            request.setAttemptId(UUID.randomUUID().toString());
        } else {
            request.setInvisibleDuration(Durations.fromSeconds(120));
        }
        setup.accept(request);
        List<Message> messages = new ArrayList<>();
        Code code = null;
        for (var responses = stub().receiveMessage(request.build()); responses.hasNext(); ) {
            var response = responses.next();
            if (response.hasMessage()) {
                messages.add(response.getMessage());
            } else if (response.hasStatus()) {
                code = response.getStatus().getCode();
            }
        }
        return new Received(code, messages);
    }

    Received receive() {
        return receive(defaults -> { });
    }

    /** Polls until messages arrive, an error occurs or the time is up. */
    Received await(int seconds, Consumer<ReceiveMessageRequest.Builder> setup) {
        long deadline = System.currentTimeMillis() + seconds * 1000L;
        Received received = receive(setup);
        while (received.code() == Code.MESSAGE_NOT_FOUND && System.currentTimeMillis() < deadline) {
            received = receive(setup);
        }
        return received;
    }

    Received await() {
        return await(Case.SOON_S, defaults -> { });
    }

    /** Receives and acknowledges until two polls in a row return nothing. Returns the bodies, and an error if any. */
    List<String> drain(Consumer<ReceiveMessageRequest.Builder> setup) {
        List<String> bodies = new ArrayList<>();
        for (Received received = await(POLL_S + 1, setup); ; received = await(POLL_S + 1, setup)) {
            if (received.messages().isEmpty()) {
                if (received.code() != Code.MESSAGE_NOT_FOUND) {
                    bodies.add(String.valueOf(received.code()));
                }
                return bodies;
            }
            bodies.addAll(received.bodies());
            received.messages().forEach(this::ack);
        }
    }

    List<String> drain() {
        return drain(defaults -> { });
    }

    AckMessageRequest.Builder ackOf(Message... messages) {
        var request = AckMessageRequest.newBuilder().setGroup(named(group)).setTopic(messages[0].getTopic());
        for (Message message : messages) {
            SystemProperties system = message.getSystemProperties();
            var entry = AckMessageEntry.newBuilder().setMessageId(system.getMessageId()).setReceiptHandle(system.getReceiptHandle());
            request.addEntries(system.hasLiteTopic() ? entry.setLiteTopic(system.getLiteTopic()) : entry);
        }
        return request;
    }

    Status ack(Message message) {
        return stub().ackMessage(ackOf(message).build()).getStatus();
    }

    ChangeInvisibleDurationRequest.Builder postponementOf(Message message, long seconds) {
        SystemProperties system = message.getSystemProperties();
        var request = ChangeInvisibleDurationRequest.newBuilder().setGroup(named(group)).setTopic(message.getTopic())
            .setReceiptHandle(system.getReceiptHandle()).setMessageId(system.getMessageId())
            .setInvisibleDuration(Durations.fromSeconds(seconds));
        return system.hasLiteTopic() ? request.setLiteTopic(system.getLiteTopic()) : request;
    }

    Status postpone(Message message, long seconds) {
        return stub().changeInvisibleDuration(postponementOf(message, seconds).build()).getStatus();
    }
}
