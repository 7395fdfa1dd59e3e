import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.message.Message;

/** The producer settings and admin calls that client 5 added. */
final class Additions {
    private Additions() {
    }

    static void addTo(Suite suite) {
        producers(suite);
        topics(suite);
        groups(suite);
    }

    private static void producers(Suite suite) {
        suite.add("batch.automatic", c -> {
            c.create(1);
            var producer = c.producer(made -> {
                made.setAutoBatch(true);
                made.batchMaxDelayMs(2000);
                made.batchMaxBytes(1 << 20);
            });
            List<CompletableFuture<Object>> results = new ArrayList<>();
            for (int index = 0; index < 1500; index++) {
                CompletableFuture<Object> result = new CompletableFuture<>();
                results.add(result);
                producer.send(c.message("m" + index), new SendCallback() {
                    @Override
                    public void onSuccess(SendResult sent) {
                        result.complete(sent.getSendStatus());
                    }

                    @Override
                    public void onException(Throwable thrown) {
                        result.complete(Values.scalar(thrown));
                    }
                });
            }
            c.see("outcomes", results.stream().map(CompletableFuture::join).distinct().toList());
            c.see("stored", c.read(c.queue(0), 1500).size());
        });
        suite.add("push.second-heartbeat-version", c -> {
            c.fill(1);
            Inbox inbox = c.push(made -> {
                made.consumer.setUseHeartbeatV2(true);
                made.consumer.setHeartbeatBrokerInterval(200);
            });
            c.see("first", inbox.bodies(1));
            c.see("lostSubscription", Case.await(3, () ->
                c.admin.examineConsumerConnectionInfo(c.group).getSubscriptionTable().get(c.topic) == null));
            c.send(c.message("new"), 0);
            c.see("second", inbox.bodies(1));
        });
    }

    private static void topics(Suite suite) {
        suite.add("topic.created-in-a-list", c -> {
            c.attempt("create", () -> c.admin.createAndUpdateTopicConfigList(c.broker,
                IntStream.of(1, 2).mapToObj(n -> new TopicConfig(c.topic + n, n, n, 6)).toList()));
            c.call("second", () -> c.admin.examineTopicConfig(c.broker, c.topic + 2).getReadQueueNums());
        });
        for (String type : List.of("NORMAL", "FIFO", "DELAY", "TRANSACTION", "MIXED", "nonsense")) {
            suite.add("topic.of-type-" + type.toLowerCase(), c -> {
                TopicConfig config = new TopicConfig(c.topic, 1, 1, 6);
                config.setAttributes(new HashMap<>(Map.of("+message.type", type)));
                if (c.attempt("create", () -> c.admin.createAndUpdateTopicConfig(c.broker, config))) {
                    Case.await(Case.SOON_S, () -> c.admin.examineTopicRouteInfo(c.topic) != null);
                    c.call("attributes", () -> c.admin.examineTopicConfig(c.broker, c.topic).getAttributes());
                    c.call("plainSend", () -> c.store(new Message(c.topic, Case.bytes("plain")), 0).getQueueOffset());
                }
            });
        }
        suite.add("topic.deleted-in-cluster", c -> {
            c.create(1);
            c.attempt("delete", () -> c.admin.deleteTopic(c.topic, c.cluster.name));
            c.call("route", () -> c.admin.examineTopicRouteInfo(c.topic));
        });
        suite.add("offset.search-with-boundary", c -> {
            List<Long> times = Offsets.spaced(c);
            Map.of("beforeAll", times.get(0) - 1000, "atSecond", times.get(1), "justAfterSecond", times.get(1) + 1,
                "afterAll", times.get(2) + 1000).forEach((name, time) -> {
                    c.call(name + ".lower", () -> c.admin.searchLowerBoundaryOffset(c.queue(0), time));
                    c.call(name + ".upper", () -> c.admin.searchUpperBoundaryOffset(c.queue(0), time));
                });
        });
        suite.add("broker.replication-status", c -> {
            c.attempt("status", () -> c.admin.getBrokerHAStatus(c.broker));
            c.attempt("epochs", () -> c.admin.getBrokerEpochCache(c.broker));
        });
    }

    private static void groups(Suite suite) {
        suite.add("group.created-in-a-list", c -> {
            c.attempt("create", () -> c.admin.createAndUpdateSubscriptionGroupConfigList(c.broker,
                List.of(Release.groupConfig(c.group), Release.groupConfig(c.group + "-b"))));
            c.call("listed", () -> c.admin.getAllSubscriptionGroup(c.broker, Cluster.TIMEOUT_MS)
                .getSubscriptionGroupTable().containsKey(c.group + "-b"));
        });
        suite.waiting("group.topics-and-subscription", c -> {
            Groups.consumed(c);
            c.call("readsTopic", () -> c.admin.queryTopicsByConsumer(c.group).getTopicList().contains(c.topic));
            c.call("subscription", () -> c.admin.querySubscription(c.group, c.topic));
        });
        suite.add("group.forbidden-to-read-a-topic", c -> {
            c.fill(1);
            c.createGroup(c.group);
            var consumer = c.pullConsumer();
            for (boolean readable : new boolean[] {false, true}) {
                c.call("set-" + readable, () ->
                    c.admin.updateAndGetGroupReadForbidden(c.broker, c.group, c.topic, readable));
                c.call("pull-" + readable, () -> consumer.pull(c.queue(0), "*", 0, 1).getPullStatus());
            }
        });
        suite.add("group.forbidden-topic-is-kept", c -> {
            c.fill(1);
            String other = c.topic + "-other";
            c.create(other, 1, 1, 6);
            c.call("unknownGroup", () -> c.admin.updateAndGetGroupReadForbidden(c.broker, c.group, c.topic, null));
            c.admin.updateAndGetGroupReadForbidden(c.broker, c.group, c.topic, false);
            c.createGroup(c.group);
            c.call("afterUpdate", () -> c.admin.updateAndGetGroupReadForbidden(c.broker, c.group, c.topic, null));
            c.call("otherTopic", () -> c.pullConsumer().pull(c.queue(other, 0), "*", 0, 1).getPullStatus());
            c.admin.deleteSubscriptionGroup(c.broker, c.group);
            c.call("afterDeletion", () -> c.admin.updateAndGetGroupReadForbidden(c.broker, c.group, c.topic, null));
        });
        suite.add("group.created-by-reading-its-config", c -> {
            var api = c.cluster.producer.getDefaultMQProducerImpl().getMqClientFactory().getMQClientAPIImpl();
            c.call("before", () -> c.admin.examineSubscriptionGroupConfig(c.broker, c.group));
            c.call("config", () -> api.getSubscriptionGroupConfig(c.broker, c.group, Cluster.TIMEOUT_MS));
            c.call("listed", () -> c.admin.examineSubscriptionGroupConfig(c.broker, c.group) != null);
        });
        suite.add("group.pull-offset", c -> {
            c.fill(5);
            c.createGroup(c.group);
            var consumer = c.pullConsumer();
            consumer.pull(c.queue(0), "*", 0, 1);
            consumer.updateConsumeOffset(c.queue(0), 1);
            consumer.getOffsetStore().persist(c.queue(0));
            Case.await(Case.SOON_S, () -> c.committed(c.group, 0) == 1);
            var api = c.cluster.producer.getDefaultMQProducerImpl().getMqClientFactory().getMQClientAPIImpl();
            for (int from : new int[] {2, 1}) {
                consumer.pull(c.queue(0), "*", from, 2);
                c.call("from" + from, () ->
                    api.getConsumeStats(c.broker, c.group, c.topic, Cluster.TIMEOUT_MS).getOffsetTable());
            }
        });
        suite.waiting("reset.one-queue", c -> {
            Inbox inbox = Groups.consumed(c);
            c.attempt("reset", () -> c.admin.resetOffsetByQueueId(c.broker, c.group, c.topic, 0, 1));
            c.see("again", inbox.bodies(1, 60));
            c.attempt("beyondTheEnd", () -> c.admin.resetOffsetByQueueId(c.broker, c.group, c.topic, 0, 99));
        });
    }
}
