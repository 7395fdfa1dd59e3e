import apache.rocketmq.v2.ClientType;
import apache.rocketmq.v2.FilterExpression;
import apache.rocketmq.v2.FilterType;
import apache.rocketmq.v2.LiteSubscriptionAction;
import apache.rocketmq.v2.Message;
import apache.rocketmq.v2.MessageType;
import apache.rocketmq.v2.OffsetOption;
import apache.rocketmq.v2.Status;
import apache.rocketmq.v2.SyncLiteSubscriptionRequest;
import apache.rocketmq.v2.TelemetryCommand;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;

/** Lite topics: start positions, takeovers, filters, wildcard groups, the parent, lag, and the commands of {@code mqadmin}. */
final class GrpcLite {
    private static final String SESSION = "session-1";

    private GrpcLite() {
    }

    static void addTo(Suite suite) {
        Map<String, OffsetOption> starts = new LinkedHashMap<>();
        starts.put("default", null);
        for (var policy : List.of(OffsetOption.Policy.LAST, OffsetOption.Policy.MIN, OffsetOption.Policy.MAX)) {
            starts.put(policy.name().toLowerCase(), OffsetOption.newBuilder().setPolicy(policy).build());
        }
        starts.put("offset-1", OffsetOption.newBuilder().setOffset(1).build());
        starts.put("offset-99", OffsetOption.newBuilder().setOffset(99).build());
        starts.put("tail-1", OffsetOption.newBuilder().setTailN(1).build());
        starts.put("time-0", OffsetOption.newBuilder().setTimestamp(1).build());
        starts.forEach((name, start) -> {
            suite.waiting("lite.new-from-" + name, c -> fromStart(c, start, false));
            suite.waiting("lite.resumed-from-" + name, c -> fromStart(c, start, true));
        });
        suite.waiting("lite.subscribed-again", c -> {
            Grpc reader = consumed(c, "");
            Grpc.must(add(reader, starts.get("min"), SESSION));
            // RocketMQ delivers only when a message arrives.
            put(Grpc.producer(c), SESSION, 3, 4);
            c.see("with an option", reader.drain());
            Grpc.must(sync(reader, LiteSubscriptionAction.COMPLETE_ADD, starts.get("min"), SESSION));
            put(Grpc.producer(c), SESSION, 4, 5);
            c.see("by a full list", reader.drain());
        });
        suite.waiting("lite.full-list", c -> {
            put(create(c, ""), SESSION, 0, 3);
            Grpc reader = reader(c);
            Grpc.must(sync(reader, LiteSubscriptionAction.COMPLETE_ADD, null, SESSION));
            c.see("bodies", reader.drain());
        });
        for (String reset : List.of("false", "true")) {
            suite.waiting("lite.takeover-reset-" + reset, c -> takeover(c, reset));
            for (var action : List.of(LiteSubscriptionAction.PARTIAL_REMOVE, LiteSubscriptionAction.COMPLETE_ADD)) {
                suite.waiting("lite.left-by-" + action.name().toLowerCase() + "-reset-" + reset, c -> leave(c, action, reset));
            }
        }
        suite.waiting("lite.fields-and-retries", GrpcLite::fieldsAndRetries);
        suite.waiting("lite.wildcard", GrpcLite::wildcard);
        suite.waiting("lite.parent", GrpcLite::parent);
        for (String reader : List.of("subscriber", "wildcard", "ordinary")) {
            suite.waiting("lite.filter-tags-of-" + reader, c -> filter(c, reader, Grpc.filter(FilterType.TAG, "a || c")));
            suite.waiting("lite.filter-sql-of-" + reader,
                c -> filter(c, reader, Grpc.filter(FilterType.SQL, "number > 1 AND TAGS <> 'c'")));
        }
        suite.waiting("lite.expired-delivery", GrpcLite::expiredDelivery);
        suite.waiting("lite.ordinary-consumer", GrpcLite::ordinaryConsumer);
        suite.waiting("lite.binding", GrpcLite::binding);
        suite.waiting("lite.lag", GrpcLite::lag);
        suite.waiting("lite.offsets-of-the-parent", GrpcLite::offsetsOfTheParent);
        suite.add("lite.invalid", GrpcLite::invalid);
        suite.waiting("lite.commands", GrpcLite::commands);
    }

    /** Creates the parent, and a group that is bound to it and has these attributes too. Returns a producer. */
    static Grpc create(Case c, String attributes) throws Exception {
        MqAdmin.topic(c, "LITE", 1);
        MqAdmin.group(c, "--attributes", "+lite.bind.topic=" + c.topic + (attributes.isEmpty() ? "" : "," + attributes));
        return Grpc.producer(c);
    }

    static Grpc reader(Case c) throws Exception {
        return new Grpc(c).open(ClientType.LITE_PUSH_CONSUMER, c.topic, c.group);
    }

    private static Status sync(Grpc client, LiteSubscriptionAction action, OffsetOption start, String... names) {
        var request = SyncLiteSubscriptionRequest.newBuilder().setAction(action).setTopic(Grpc.named(client.c.topic))
            .setGroup(Grpc.named(client.c.group)).addAllLiteTopicSet(List.of(names));
        return client.stub().syncLiteSubscription((start == null ? request : request.setOffsetOption(start)).build()).getStatus();
    }

    private static Status add(Grpc client, OffsetOption start, String... names) {
        return sync(client, LiteSubscriptionAction.PARTIAL_ADD, start, names);
    }

    /** Sends the numbers from {@code from} on and below {@code to}, and waits for RocketMQ's index. */
    private static void put(Grpc producer, String liteTopic, int from, int to) throws Exception {
        for (int number = from; number < to; number++) {
            producer.store(producer.message("" + number, MessageType.LITE, system -> system.setLiteTopic(liteTopic)));
        }
        Case c = producer.c;
        long count = to - base(liteTopic);
        Case.await(Case.SOON_S, () -> c.admin.getLiteTopicInfo(c.broker, c.topic, liteTopic).getTopicOffset().getMaxOffset() >= count);
    }

    /** The numbers of a second lite topic begin at 10. */
    private static int base(String liteTopic) {
        return liteTopic.equals(SESSION) ? 0 : 10;
    }

    /** Returns a subscriber that has consumed 0 to 2. */
    private static Grpc consumed(Case c, String attributes) throws Exception {
        Grpc producer = create(c, attributes);
        Grpc reader = reader(c);
        Grpc.must(add(reader, null, SESSION));
        put(producer, SESSION, 0, 3);
        c.see("at first", reader.drain());
        return reader;
    }

    /** The lite topic has 0 to 5 at the subscription, and 6 follows it. */
    private static void fromStart(Case c, OffsetOption start, boolean resumes) throws Exception {
        if (resumes) {
            Grpc.must(sync(consumed(c, ""), LiteSubscriptionAction.PARTIAL_REMOVE, null, SESSION));
        } else {
            put(create(c, ""), SESSION, 0, 3);
        }
        Grpc producer = Grpc.producer(c);
        put(producer, SESSION, 3, 6);
        Grpc reader = reader(c);
        reader.see("subscription", () -> add(reader, start, SESSION));
        put(producer, SESSION, 6, 7);
        c.see("bodies", reader.drain());
    }

    private static void takeover(Case c, String reset) throws Exception {
        Grpc old = consumed(c, "+lite.sub.model=Exclusive,+lite.sub.reset.offset.exclusive=" + reset);
        put(Grpc.producer(c), SESSION, 3, 5);
        Grpc reader = reader(c);
        Grpc.must(add(reader, null, SESSION));
        TelemetryCommand notice = old.command(Case.SOON_S, TelemetryCommand::hasNotifyUnsubscribeLiteCommand);
        old.see("notice", () -> notice);
        c.see("new reader", reader.drain());
        put(Grpc.producer(c), SESSION, 5, 6);
        c.see("old reader", old.drain());
    }

    private static void leave(Case c, LiteSubscriptionAction action, String reset) throws Exception {
        Grpc old = consumed(c, "+lite.sub.reset.offset.unsubscribe=" + reset);
        put(Grpc.producer(c), SESSION, 3, 5);
        Grpc.must(action == LiteSubscriptionAction.COMPLETE_ADD ? sync(old, action, null) : sync(old, action, null, SESSION));
        Grpc reader = reader(c);
        Grpc.must(add(reader, null, SESSION));
        c.see("new reader", reader.drain());
    }

    private static void fieldsAndRetries(Case c) throws Exception {
        Grpc producer = create(c, "");
        Grpc reader = reader(c);
        Grpc.must(add(reader, null, SESSION));
        put(producer, SESSION, 0, 2);
        Message first = reader.await(Case.SOON_S, request -> request.setBatchSize(1)).only();
        reader.see("first", () -> first);
        c.see("while it is held", reader.receive().toString());
        reader.see("suspension", () -> reader.stub().changeInvisibleDuration(
            reader.postponementOf(first, 1).setSuspend(true).build()).getStatus());
        Grpc.Received suspended = reader.await(60, request -> request.setBatchSize(1));
        c.see("after the suspension", suspended.toString());
        Grpc.must(reader.postpone(suspended.only(), 1));
        c.see("after a failure", reader.await(60, request -> request.setBatchSize(1)).toString());
    }

    private static void wildcard(Case c) throws Exception {
        Grpc producer = create(c, "+lite.sub.wildcard=true");
        put(producer, SESSION, 0, 2);
        Grpc reader = reader(c);
        reader.see("full list", () -> sync(reader, LiteSubscriptionAction.COMPLETE_ADD, null));
        reader.see("by name", () -> add(reader, null, SESSION));
        put(producer, SESSION, 2, 3);
        put(producer, "session-2", 10, 12);
        c.see("bodies", reader.drain().stream().sorted().toList());
        c.see("subscribers", c.admin.getLiteTopicInfo(c.broker, c.topic, SESSION).getSubscriber().stream()
            .map(of -> of.clientId + "@" + of.group).toList());
    }

    private static void parent(Case c) throws Exception {
        Grpc producer = create(c, "");
        put(producer, SESSION, 0, 2);
        put(producer, "session-2", 10, 12);
        Grpc archiver = ordinary(c);
        c.see("receive", archiver.drain().stream().sorted().toList());
        put(producer, "session-3", 10, 11);
        c.see("of a new lite topic", archiver.drain());
        c.call("pull", () -> Case.bodies(c.cluster.reader.pull(c.queue(0), "*", 0, 32).getMsgFoundList()));
    }

    /** The messages 0 to 5 have the tags a, b, c, a, b and c. */
    private static void filter(Case c, String kind, FilterExpression filter) throws Exception {
        Grpc producer = create(c, kind.equals("wildcard") ? "+lite.sub.wildcard=true" : "");
        Grpc reader = kind.equals("ordinary") ? ordinary(c) : reader(c);
        if (kind.equals("subscriber")) {
            Grpc.must(add(reader, null, SESSION));
        } else if (kind.equals("wildcard")) {
            Grpc.must(sync(reader, LiteSubscriptionAction.COMPLETE_ADD, null));
        }
        for (int number = 0; number < 6; number++) {
            String tag = "abc".substring(number % 3, number % 3 + 1);
            producer.store(producer.message("" + number, MessageType.LITE, system -> system.setLiteTopic(SESSION).setTag(tag))
                .putUserProperties("number", "" + number));
        }
        c.see("selected", reader.drain(request -> request.setFilterExpression(filter)));
        put(producer, SESSION, 6, 7);
        c.see("then without a filter", reader.drain());
    }

    /** Returns a simple consumer of the parent, in a new group that is not bound. */
    private static Grpc ordinary(Case c) throws Exception {
        MqAdmin.must(MqAdmin.updateGroup(c, c.group + "-archive"));
        return new Grpc(c).open(ClientType.SIMPLE_CONSUMER, c.topic, c.group + "-archive");
    }

    private static void expiredDelivery(Case c) throws Exception {
        Grpc producer = create(c, "");
        Grpc reader = reader(c);
        Grpc.must(add(reader, null, SESSION));
        put(producer, SESSION, 0, 2);
        var briefly = GrpcReceives.BRIEFLY.andThen(request -> request.setAutoRenew(false));
        var one = briefly.andThen(request -> request.setBatchSize(1));
        c.see("first", reader.await(Case.SOON_S, one).toString());
        c.see("again", reader.await(60, one).toString());
        c.see("again with a new message", reader.await(60, briefly).toString());
    }

    private static void ordinaryConsumer(Case c) throws Exception {
        put(create(c, ""), SESSION, 0, 2);
        Grpc archiver = ordinary(c);
        Message first = archiver.await(Case.SOON_S, request -> request.setBatchSize(1)).only();
        c.see("while the first is held", archiver.receive().toString());
        var request = archiver.ackOf(first);
        request.getEntriesBuilder(0).setLiteTopic(SESSION);
        archiver.see("acknowledgement with the lite topic", () -> archiver.stub().ackMessage(request.build()).getStatus());
        request.getEntriesBuilder(0).clearLiteTopic();
        archiver.see("acknowledgement without it", () -> archiver.stub().ackMessage(request.build()).getStatus());
    }

    /** Requests that do not fit the binding of their group. */
    private static void binding(Case c) throws Exception {
        create(c, "");
        MqAdmin.topic(c, c.topic + "-other", "LITE", 1);
        MqAdmin.topic(c, c.topic + "-normal", "NORMAL", 1);
        MqAdmin.must(MqAdmin.updateGroup(c, c.group + "-unbound"));
        Grpc reader = reader(c);
        var request = SyncLiteSubscriptionRequest.newBuilder().addLiteTopicSet(SESSION).setTopic(Grpc.named(c.topic + "-normal"));
        for (String suffix : List.of("", "-unbound")) {
            reader.see("subscription to a NORMAL topic by group" + suffix, () -> reader.stub().syncLiteSubscription(
                request.setGroup(Grpc.named(c.group + suffix)).build()).getStatus());
        }
        Grpc.must(add(reader, null, SESSION));
        c.see("receive from another parent",
            reader.receive(receive -> receive.getMessageQueueBuilder().setTopic(Grpc.named(c.topic + "-other"))).code());
        c.see("settings of an ordinary consumer in a bound group", hasSettings(Grpc.simple(c)));
        c.see("settings of a lite consumer in an unbound group",
            hasSettings(new Grpc(c).open(ClientType.LITE_PUSH_CONSUMER, c.topic, c.group + "-unbound")));
    }

    private static boolean hasSettings(Grpc client) {
        return client.welcome != null && client.welcome.hasSettings();
    }

    private static void lag(Case c) throws Exception {
        Grpc producer = create(c, "");
        Grpc reader = reader(c);
        Grpc.must(add(reader, null, SESSION));
        put(producer, SESSION, 0, 3);
        seeLag(c, "before the first receive");
        Grpc.must(reader.ack(reader.await(Case.SOON_S, request -> request.setBatchSize(1)).only()));
        Message held = reader.await(Case.SOON_S, request -> request.setBatchSize(1)).only();
        seeLag(c, "while the second is held");
        Grpc.must(reader.ack(held));
        c.see("rest", reader.drain());
        seeLag(c, "at the end");
    }

    private static void seeLag(Case c, String when) throws Exception {
        c.see("group " + when, c.admin.getLiteGroupInfo(c.broker, c.group, null, 20).getTotalLagCount());
        c.see("parent " + when, GrpcReceives.lag(c));
    }

    private static void offsetsOfTheParent(Case c) throws Exception {
        Grpc reader = consumed(c, "");
        String copy = c.group + "-copy";
        MqAdmin.must(MqAdmin.updateGroup(c, copy, "--attributes", "+lite.bind.topic=" + c.topic));
        // The tool would look for the route of a retry topic, which a lite group does not have.
        c.attempt("copy", () -> c.cluster.producer.getDefaultMQProducerImpl().getMqClientFactory().getMQClientAPIImpl()
            .cloneGroupOffset(c.broker, c.group, copy, c.topic, true, Cluster.TIMEOUT_MS));
        c.attempt("commit", () -> c.admin.updateConsumeOffset(c.broker, copy, c.queue(0), 2));
        Grpc other = new Grpc(c).open(ClientType.LITE_PUSH_CONSUMER, c.topic, copy);
        Grpc.must(other.stub().syncLiteSubscription(SyncLiteSubscriptionRequest.newBuilder().addLiteTopicSet(SESSION)
            .setTopic(Grpc.named(c.topic)).setGroup(Grpc.named(copy)).build()).getStatus());
        c.see("after the copy and the commit", other.drain());
        c.attempt("reset of one queue", () -> c.admin.resetOffsetByQueueId(c.broker, c.group, c.topic, 0, 0));
        c.attempt("reset", () -> c.admin.resetOffsetByTimestamp(c.topic, c.group, 1, true));
        put(Grpc.producer(c), SESSION, 3, 4);
        c.see("after the reset", reader.drain());
    }

    private static void invalid(Case c) throws Exception {
        create(c, "+lite.sub.client.quota=2");
        Grpc reader = reader(c);
        reader.see("illegal name", () -> add(reader, null, "a.b"));
        reader.see("negative offset", () -> add(reader, OffsetOption.newBuilder().setOffset(-1).build(), SESSION));
        reader.see("unknown name removed", () -> sync(reader, LiteSubscriptionAction.PARTIAL_REMOVE, null, "unknown"));
        for (int count : List.of(3, 303)) {
            String[] names = IntStream.range(0, count).mapToObj(number -> "s" + number).toArray(String[]::new);
            reader.see(count + " of a quota of 2", () -> sync(reader, LiteSubscriptionAction.COMPLETE_ADD, null, names));
        }
        MqAdmin.topic(c, c.topic + "-other", "LITE", 1);
        MqAdmin.must(MqAdmin.updateGroup(c, c.group + "-unbound"));
        var request = SyncLiteSubscriptionRequest.newBuilder().addLiteTopicSet(SESSION);
        reader.see("another parent", () -> reader.stub().syncLiteSubscription(
            request.setTopic(Grpc.named(c.topic + "-other")).setGroup(Grpc.named(c.group)).build()).getStatus());
        reader.see("unbound group", () -> reader.stub().syncLiteSubscription(
            request.setTopic(Grpc.named(c.topic)).setGroup(Grpc.named(c.group + "-unbound")).build()).getStatus());
    }

    private static void commands(Case c) throws Exception {
        Grpc reader = consumed(c, "");
        put(Grpc.producer(c), SESSION, 3, 5);
        var broker = c.admin.getBrokerLiteInfo(c.broker);
        c.see("broker", Map.of("expiration", broker.getTopicMeta().get(c.topic), "groups", broker.getGroupMeta().get(c.topic)));
        var parent = c.admin.getParentTopicInfo(c.broker, c.topic);
        // It counts the lite topics of all cases.
        parent.setLmqNum(0);
        c.see("parent", parent);
        var session = c.admin.getLiteTopicInfo(c.broker, c.topic, SESSION);
        c.see("subscribers", session.getSubscriber().stream().map(of -> of.clientId + "@" + of.group).toList());
        session.setSubscriber(null);
        c.see("lite topic", session);
        c.call("unknown lite topic", () -> c.admin.getLiteTopicInfo(c.broker, c.topic, "unknown"));
        c.call("client", () -> c.admin.getLiteClientInfo(c.broker, c.topic, c.group, reader.id));
        c.call("unknown client", () -> c.admin.getLiteClientInfo(c.broker, c.topic, c.group, "unknown"));
        c.call("group", () -> c.admin.getLiteGroupInfo(c.broker, c.group, null, 20));
        c.call("group in a lite topic", () -> c.admin.getLiteGroupInfo(c.broker, c.group, SESSION, 20));
        c.call("group in an unknown lite topic", () -> c.admin.getLiteGroupInfo(c.broker, c.group, "unknown", 20));
        c.attempt("dispatch", () -> c.admin.triggerLiteDispatch(c.broker, c.group, reader.id));
        MqAdmin.topic(c, c.topic + "-normal", "NORMAL", 1);
        MqAdmin.must(MqAdmin.updateGroup(c, c.group + "-unbound"));
        c.call("unknown parent", () -> c.admin.getParentTopicInfo(c.broker, c.topic + "-unknown"));
        c.call("no parent", () -> c.admin.getParentTopicInfo(c.broker, c.topic + "-normal"));
        c.call("unbound group", () -> c.admin.getLiteGroupInfo(c.broker, c.group + "-unbound", null, 20));
        c.attempt("dispatch to an unbound group", () -> c.admin.triggerLiteDispatch(c.broker, c.group + "-unbound", null));
    }
}
