import java.util.List;
import java.util.TreeMap;
import org.apache.rocketmq.common.message.MessageExt;

/** Consumer groups and producers as the admin tool sees and configures them. */
final class Groups {
    private Groups() {
    }

    /** Starts a consumer and waits until it has committed both messages of the topic. */
    static Inbox consumed(Case c) throws Exception {
        c.fill(2);
        Inbox inbox = c.push();
        inbox.bodies(2);
        Case.await(Case.SOON_S, () -> c.committed(c.group, 0) == 2);
        return inbox;
    }

    static void addTo(Suite suite) {
        configs(suite);
        progress(suite);
        clients(suite);
    }

    private static void configs(Suite suite) {
        suite.add("group.default-config", c -> {
            c.createGroup(c.group);
            c.call("config", () -> c.admin.examineSubscriptionGroupConfig(c.broker, c.group));
            c.call("listed", () -> c.admin.getUserSubscriptionGroup(c.broker, Cluster.TIMEOUT_MS)
                .getSubscriptionGroupTable().containsKey(c.group));
        });
        suite.waiting("group.config-made-by-a-consumer", c -> {
            consumed(c);
            c.call("config", () -> c.admin.examineSubscriptionGroupConfig(c.broker, c.group));
        });
        suite.add("group.changed-config", c -> {
            var config = Release.groupConfig(c.group);
            config.setRetryMaxTimes(3);
            config.setRetryQueueNums(2);
            config.setConsumeFromMinEnable(false);
            config.setConsumeBroadcastEnable(false);
            config.setWhichBrokerWhenConsumeSlowly(2);
            config.setNotifyConsumerIdsChangedEnable(false);
            c.attempt("update", () -> c.admin.createAndUpdateSubscriptionGroupConfig(c.broker, config));
            c.call("config", () -> c.admin.examineSubscriptionGroupConfig(c.broker, c.group));
        });
        suite.add("group.consumption-disabled", c -> {
            c.fill(1);
            var config = Release.groupConfig(c.group);
            var consumer = c.pullConsumer();
            for (boolean enabled : new boolean[] {false, true}) {
                config.setConsumeEnable(enabled);
                c.attempt("set-" + enabled, () -> c.admin.createAndUpdateSubscriptionGroupConfig(c.broker, config));
                c.call("pull-" + enabled, () -> consumer.pull(c.queue(0), "*", 0, 1).getPullStatus());
            }
        });
        suite.add("group.unknown", c -> {
            c.create(1);
            c.call("connection", () -> c.admin.examineConsumerConnectionInfo(c.group));
            c.call("stats", () -> c.admin.examineConsumeStats(c.group));
            c.call("statsOfTopic", () -> c.admin.examineConsumeStats(c.group, c.topic));
            c.attempt("delete", () -> c.admin.deleteSubscriptionGroup(c.broker, c.group));
            c.call("config", () -> c.admin.examineSubscriptionGroupConfig(c.broker, c.group));
        });
        for (boolean removeOffsets : new boolean[] {false, true}) {
            suite.add("group.deleted-" + (removeOffsets ? "with" : "without") + "-its-offsets", c -> {
                c.fill(3);
                c.createGroup(c.group);
                Offsets.commit(c, 2);
                c.attempt("delete", () -> c.admin.deleteSubscriptionGroup(c.broker, c.group, removeOffsets));
                c.call("listed", () -> c.admin.getAllSubscriptionGroup(c.broker, Cluster.TIMEOUT_MS)
                    .getSubscriptionGroupTable().containsKey(c.group));
                c.call("offset", () -> c.pullConsumer().fetchConsumeOffset(c.queue(0), true));
            });
        }
        suite.waiting("group.deleted-while-it-consumes", c -> {
            Inbox inbox = consumed(c);
            c.attempt("delete", () -> c.admin.deleteSubscriptionGroup(c.broker, c.group));
            c.send(c.message("new"), 0);
            c.see("next", inbox.bodies(1));
        });
        suite.waiting("group.deleted-with-its-offsets-while-it-consumes", c -> {
            Inbox inbox = consumed(c);
            c.attempt("delete", () -> c.admin.deleteSubscriptionGroup(c.broker, c.group, true));
            c.send(c.message("new"), 0);
            c.see("next", inbox.bodies(1));
            c.seeCommitted("committed", 3);
        });
        suite.add("group.longest-name", c -> {
            c.fill(1);
            String name = c.group + "x".repeat(120 - c.group.length());
            c.see("bodies", c.push(inbox -> inbox.consumer.setConsumerGroup(name)).bodies(1));
        });
    }

    private static void progress(Suite suite) {
        suite.waiting("group.progress", c -> {
            consumed(c).consumer.shutdown();
            c.store(c.message("lag"), 0);
            c.call("stats", () -> c.admin.examineConsumeStats(c.group, c.topic));
            c.call("consumers", () -> c.admin.queryTopicConsumeByWho(c.topic));
            c.call("timeSpan", () -> {
                var span = c.admin.queryConsumeTimeSpan(c.topic, c.group).get(0);
                return List.of(span.getMessageQueue(), span.getMinTimeStamp(), span.getMaxTimeStamp(),
                    span.getConsumeTimeStamp(), span.getDelayTime() > 0);
            });
            c.call("connection", () -> c.admin.examineConsumerConnectionInfo(c.group));
        });
        suite.add("group.progress-in-broker", c -> {
            c.fill(2);
            c.createGroup(c.group);
            Offsets.commit(c, 1);
            c.call("stats", () -> c.admin.fetchConsumeStatsInBroker(c.broker, false, Cluster.TIMEOUT_MS)
                .getConsumeStatsList().stream().filter(groups -> groups.containsKey(c.group)).toList());
            c.call("ofAllTopics", () -> c.admin.examineConsumeStats(c.group));
        });
        suite.waiting("group.message-track", c -> {
            Inbox inbox = consumed(c);
            MessageExt message = c.admin.viewMessage(c.topic, c.read(c.queue(0), 2).get(0).getMsgId());
            c.call("online", () -> c.admin.messageTrackDetail(message).stream()
                .filter(track -> track.getConsumerGroup().equals(c.group)).map(track -> track.getTrackType()).toList());
            inbox.consumer.shutdown();
            c.call("offline", () -> c.admin.messageTrackDetail(message).stream()
                .filter(track -> track.getConsumerGroup().equals(c.group)).map(track -> track.getTrackType()).toList());
        });
    }

    private static void clients(Suite suite) {
        suite.add("group.connection", c -> {
            c.create(1);
            c.push(inbox -> inbox.consumer.subscribe(c.topic, "a || b")).awaitQueues(1);
            c.seeConnection();
        });
        suite.waiting("group.running-info", c -> {
            Inbox inbox = consumed(c);
            c.call("info", () -> {
                var info = c.admin.getConsumerRunningInfo(c.group, inbox.clientId(), false);
                return List.of(info.getMqTable().get(c.queue(0)).getCommitOffset(), info.getSubscriptionSet().size(),
                    info.getProperties().get("PROP_CONSUME_TYPE"));
            });
            c.call("unknownClient", () -> c.admin.getConsumerRunningInfo(c.group, "unknown", false));
        });
        suite.waiting("group.consume-status", c -> {
            Inbox inbox = consumed(c);
            c.call("ofAll", () -> new TreeMap<>(c.admin.getConsumeStatus(c.topic, c.group, "")).values());
            inbox.consumer.shutdown();
            c.call("offline", () -> c.admin.getConsumeStatus(c.topic, c.group, ""));
        });
        suite.waiting("group.consume-directly", c -> {
            Inbox inbox = consumed(c);
            String id = c.store(c.message("again"), 0).getOffsetMsgId();
            inbox.bodies(1);
            c.call("result", () -> c.admin.consumeMessageDirectly(c.group, inbox.clientId(), c.topic, id));
            c.see("delivered", inbox.take(1, 5).stream().map(Inbox.Delivery::fields).toList());
        });
        suite.waiting("group.producer-connection", c -> {
            c.create(1);
            var producer = c.producer(made -> { });
            c.sent(() -> producer.send(c.message("hello")));
            String group = producer.getProducerGroup();
            Case.await(Case.SOON_S, () -> c.admin.examineProducerConnectionInfo(group, c.topic) != null);
            c.call("connection", () -> c.admin.examineProducerConnectionInfo(group, c.topic));
            c.call("listed", () -> c.admin.getAllProducerInfo(c.broker).getData().get(group));
            c.call("unknown", () -> c.admin.examineProducerConnectionInfo(group + "-unknown", c.topic));
        });
    }
}
