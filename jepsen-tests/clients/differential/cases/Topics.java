import java.util.List;
import java.util.Set;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.TopicFilterType;

/** Creating, changing, listing and deleting topics, and their routes. */
final class Topics {
    private Topics() {
    }

    private static void seeQueues(Case c, String name) {
        c.call(name, () -> c.admin.examineTopicRouteInfo(c.topic).getQueueDatas());
    }

    /** Records whether a queue can be written and read. */
    private static void seeAccess(Case c, int queue) {
        c.call("send" + queue, () -> c.store(c.message("new"), queue).getQueueOffset());
        c.call("pull" + queue, () -> Case.bodies(c.cluster.reader.pull(c.queue(queue), "*", 0, 32).getMsgFoundList()));
    }

    private static void delete(Case c) throws Exception {
        c.admin.deleteTopicInBroker(Set.of(c.broker), c.topic);
        Release.deleteRoute(c);
    }

    static void addTo(Suite suite) {
        creation(suite);
        changes(suite);
        lists(suite);
    }

    private static void creation(Suite suite) {
        suite.add("topic.route", c -> {
            c.create(3);
            c.see("route", c.admin.examineTopicRouteInfo(c.topic));
        });
        suite.add("topic.config", c -> {
            c.create(3);
            c.call("config", () -> c.admin.examineTopicConfig(c.broker, c.topic));
        });
        suite.add("topic.config-flags", c -> {
            TopicConfig config = new TopicConfig(c.topic, 2, 2, 6);
            config.setOrder(true);
            config.setTopicFilterType(TopicFilterType.MULTI_TAG);
            config.setTopicSysFlag(1);
            c.attempt("create", () -> c.admin.createAndUpdateTopicConfig(c.broker, config));
            c.call("config", () -> c.admin.examineTopicConfig(c.broker, c.topic));
        });
        suite.add("topic.unknown", c -> {
            seeQueues(c, "route");
            c.call("config", () -> c.admin.examineTopicConfig(c.broker, c.topic));
            c.call("stats", () -> c.admin.examineTopicStats(c.topic));
        });
        for (String key : List.of("template", "cluster", "broker")) {
            suite.add("topic.created-by-producer-with-" + key + "-as-key", c -> {
                String name = key.equals("cluster") ? c.cluster.name
                    : key.equals("broker") ? c.cluster.brokerName : "TBW102";
                if (c.attempt("create", () -> Release.createTopic(c.cluster.producer, name, c.topic, 5))) {
                    Case.await(Case.SOON_S, () -> c.admin.examineTopicRouteInfo(c.topic) != null);
                    seeQueues(c, "queues");
                }
            });
        }
        for (int queues : new int[] {0, 1024, 2000}) {
            suite.add("topic.with-" + queues + "-queues", c -> {
                if (c.attempt("create", () -> c.create(queues))) {
                    seeQueues(c, "queues");
                }
            });
        }
        suite.add("topic.illegal-names", c -> {
            c.attempt("withDot", () -> c.create(c.topic + ".x", 1, 1, 6));
            c.attempt("tooLong", () -> c.create(c.topic + "x".repeat(128), 1, 1, 6));
            c.attempt("ofTheSystem", () -> c.create("SCHEDULE_TOPIC_XXXX", 18, 18, 6));
        });
        suite.add("topic.stats", c -> {
            c.create(2);
            c.store(c.message("hello"), 1);
            c.see("stats", c.admin.examineTopicStats(c.topic));
        });
    }

    private static void changes(Suite suite) {
        int[][] changes = {{4, 4, 6}, {2, 1, 6}, {1, 2, 6}, {1, 1, 6}, {2, 2, 4}, {2, 2, 2}, {2, 2, 0}};
        for (int[] to : changes) {
            suite.add("topic.changed-to-read-" + to[0] + "-write-" + to[1] + "-perm-" + to[2], c -> {
                c.create(2);
                c.store(c.message("old"), 1);
                c.attempt("update", () -> c.create(c.topic, to[0], to[1], to[2]));
                seeQueues(c, "queues");
                seeAccess(c, 0);
                seeAccess(c, 1);
                c.call("stats", () -> c.admin.examineTopicStats(c.topic).getOffsetTable().keySet());
            });
        }
        suite.add("topic.shrinks-and-grows-again", c -> {
            c.create(2);
            c.store(c.message("old"), 1);
            c.attempt("shrink", () -> c.create(1));
            c.create(2);
            seeAccess(c, 1);
        });
        // Within its first minute, RocketMQ 4 drops all half messages when any topic is deleted.
        suite.alone("topic.deleted", c -> {
            c.fill(1);
            c.attempt("delete", () -> delete(c));
            seeQueues(c, "route");
            Pulls.see(c, "pull", () -> c.cluster.reader.pull(c.queue(0), "*", 0, 1));
            c.attempt("deleteAgain", () -> delete(c));
        });
        suite.alone("topic.deleted-and-created-again", c -> {
            c.fill(3);
            c.createGroup(c.group);
            Offsets.commit(c, 2);
            delete(c);
            c.create(1);
            seeAccess(c, 0);
            c.call("committed", () -> c.committed(c.group, 0));
        });
    }

    private static void lists(Suite suite) {
        suite.add("topic.listed", c -> {
            c.create(1);
            c.call("all", () -> c.admin.fetchAllTopicList().getTopicList().contains(c.topic));
            c.call("ofCluster", () -> c.admin.fetchTopicsByCLuster(c.cluster.name).getTopicList().contains(c.topic));
            c.call("ofUnknownCluster", () -> c.admin.fetchTopicsByCLuster("unknown").getTopicList().isEmpty());
            c.call("configs", () ->
                c.admin.getAllTopicConfig(c.broker, Cluster.TIMEOUT_MS).getTopicConfigTable().get(c.topic));
            c.call("userConfigs", () -> c.admin.getUserTopicConfig(c.broker, false, Cluster.TIMEOUT_MS)
                .getTopicConfigTable().containsKey(c.topic));
        });
        suite.add("topic.clusters", c -> {
            c.create(1);
            c.call("topicClusterList", () -> c.admin.getTopicClusterList(c.topic));
            c.call("clusterList", () -> c.admin.getClusterList(c.topic));
        });
        suite.add("topic.routes-that-clients-use", c -> {
            for (String name : List.of("TBW102", c.cluster.name, c.cluster.brokerName,
                c.cluster.name + "_REPLY_TOPIC", "RMQ_SYS_TRACE_TOPIC")) {
                c.call(name, () -> c.admin.examineTopicRouteInfo(name).getQueueDatas());
            }
        });
        suite.add("topic.routes-of-internal-topics", c -> {
            for (String name : List.of("SCHEDULE_TOPIC_XXXX", "SELF_TEST_TOPIC", "BenchmarkTest",
                "OFFSET_MOVED_EVENT")) {
                c.call(name, () -> c.admin.examineTopicRouteInfo(name).getQueueDatas().size());
            }
        });
    }
}
