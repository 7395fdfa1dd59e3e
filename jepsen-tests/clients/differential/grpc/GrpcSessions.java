import apache.rocketmq.v2.ClientType;
import apache.rocketmq.v2.GetOffsetRequest;
import apache.rocketmq.v2.HeartbeatRequest;
import apache.rocketmq.v2.NotifyClientTerminationRequest;
import apache.rocketmq.v2.PullMessageRequest;
import apache.rocketmq.v2.QueryAssignmentRequest;
import apache.rocketmq.v2.QueryOffsetRequest;
import apache.rocketmq.v2.QueryRouteRequest;
import apache.rocketmq.v2.QueryRouteResponse;
import apache.rocketmq.v2.UpdateOffsetRequest;
import java.util.ArrayList;
import java.util.List;

/** Routes, assignments, settings, heartbeats, and the calls of pull consumers. */
final class GrpcSessions {
    private GrpcSessions() {
    }

    static void addTo(Suite suite) {
        for (String type : GrpcSends.TOPIC_TYPES) {
            suite.add("route.of-" + type.toLowerCase(), c -> {
                MqAdmin.topic(c, type, 2);
                Grpc client = new Grpc(c);
                client.see("route", () -> route(client, c.topic));
            });
        }
        suite.add("route.permissions", c -> {
            Grpc client = new Grpc(c);
            for (String counts : List.of("3-1-6", "1-3-6", "2-2-4", "2-2-2")) {
                String[] parts = counts.split("-");
                String topic = c.topic + "-" + counts;
                MqAdmin.must(MqAdmin.updateTopic(c, topic, "-r", parts[0], "-w", parts[1], "-p", parts[2]));
                Case.await(Case.SOON_S, () -> c.admin.examineTopicRouteInfo(topic) != null);
                var queues = route(client, topic).getMessageQueuesList().stream();
                c.see(counts, queues.map(queue -> queue.getId() + " " + queue.getPermission()).toList());
            }
        });
        suite.add("route.names", c -> {
            Grpc client = new Grpc(c);
            client.see("unknown", () -> route(client, c.topic).getStatus());
            for (String name : List.of("", "a b", "a".repeat(128), "rmq_sys_x")) {
                client.see("name of " + name.length(), () -> route(client, name).getStatus());
            }
        });
        for (String orderly : List.of("false", "true")) {
            suite.add("route.assignment-orderly-" + orderly, c -> {
                MqAdmin.topic(c, orderly.equals("true") ? "FIFO" : "NORMAL", 2);
                MqAdmin.group(c, "-o", orderly);
                Grpc client = new Grpc(c).open(ClientType.PUSH_CONSUMER, c.topic, c.group);
                client.see("assignment", () -> client.stub().queryAssignment(QueryAssignmentRequest.newBuilder()
                    .setTopic(Grpc.named(c.topic)).setGroup(Grpc.named(c.group)).setEndpoints(Grpc.endpoints()).build()));
            });
        }
        for (ClientType type : List.of(ClientType.PRODUCER, ClientType.PUSH_CONSUMER, ClientType.SIMPLE_CONSUMER)) {
            suite.add("session.of-" + type.name().toLowerCase(), c -> {
                MqAdmin.topic(c, "NORMAL", 1);
                MqAdmin.group(c);
                session(new Grpc(c).open(type, c.topic, c.group), type);
            });
        }
        suite.add("session.of-lite_push_consumer", c -> {
            GrpcLite.create(c, "+lite.sub.client.quota=77");
            session(GrpcLite.reader(c), ClientType.LITE_PUSH_CONSUMER);
        });
        suite.add("session.retry-policy", c -> {
            MqAdmin.topic(c, "FIFO", 1);
            MqAdmin.group(c, "-o", "true", "-r", "3", "-p",
                "{\"type\":\"EXPONENTIAL\",\"exponentialRetryPolicy\":{\"initial\":2000,\"max\":60000,\"multiplier\":3}}");
            Grpc client = new Grpc(c).open(ClientType.PUSH_CONSUMER, c.topic, c.group);
            client.see("policy", () -> client.welcome.getSettings().getBackoffPolicy());
            c.see("fifo", client.welcome.getSettings().getSubscription().getFifo());
        });
        suite.add("session.without-settings", c -> {
            MqAdmin.topic(c, "NORMAL", 1);
            MqAdmin.group(c);
            Grpc client = new Grpc(c);
            client.see("heartbeat", () -> client.stub().heartbeat(heartbeat(c, ClientType.SIMPLE_CONSUMER)));
            client.see("send", () -> client.send(client.message("m")).getStatus());
            c.see("receive", client.receive().toString());
        });
        suite.add("session.pull-calls", GrpcSessions::pullCalls);
    }

    private static QueryRouteResponse route(Grpc client, String topic) {
        return client.stub().queryRoute(QueryRouteRequest.newBuilder().setTopic(Grpc.named(topic)).setEndpoints(Grpc.endpoints()).build());
    }

    private static HeartbeatRequest heartbeat(Case c, ClientType type) {
        return HeartbeatRequest.newBuilder().setClientType(type).setGroup(Grpc.named(c.group)).build();
    }

    private static void session(Grpc client, ClientType type) {
        client.see("telemetry", () -> client.welcome);
        client.see("heartbeat", () -> client.stub().heartbeat(heartbeat(client.c, type)));
        client.see("termination", () -> client.stub().notifyClientTermination(
            NotifyClientTerminationRequest.newBuilder().setGroup(Grpc.named(client.c.group)).build()));
    }

    private static void pullCalls(Case c) throws Exception {
        MqAdmin.topic(c, "NORMAL", 1);
        MqAdmin.group(c);
        Grpc client = Grpc.producer(c);
        client.store(client.message("m"));
        var group = Grpc.named(c.group);
        var queue = client.queue(0);
        client.see("query-offset", () -> client.stub().queryOffset(
            QueryOffsetRequest.newBuilder().setMessageQueue(queue).build()).getStatus());
        client.see("update-offset", () -> client.stub().updateOffset(
            UpdateOffsetRequest.newBuilder().setGroup(group).setMessageQueue(queue).build()).getStatus());
        client.see("get-offset", () -> client.stub().getOffset(
            GetOffsetRequest.newBuilder().setGroup(group).setMessageQueue(queue).build()).getStatus());
        client.see("pull", () -> {
            var responses = new ArrayList<apache.rocketmq.v2.PullMessageResponse>();
            client.stub().pullMessage(PullMessageRequest.newBuilder().setGroup(group).setMessageQueue(queue).setBatchSize(1).build())
                .forEachRemaining(responses::add);
            return responses.stream().filter(response -> response.hasStatus()).findFirst().orElseThrow().getStatus();
        });
    }
}
