import java.util.List;
import java.util.Properties;
import java.util.concurrent.Callable;

/** The admin calls that concern a whole broker or name server. */
final class Brokers {
    private Brokers() {
    }

    private static Properties setting(String key, String value) {
        Properties properties = new Properties();
        properties.setProperty(key, value);
        return properties;
    }

    private static void seePermission(Case c, String name, int expected) throws Exception {
        Callable<Integer> permission = () -> c.admin.examineTopicRouteInfo(c.topic).getQueueDatas().get(0).getPerm();
        Case.await(5, () -> permission.call() == expected);
        c.call(name, permission);
    }

    static void addTo(Suite suite) {
        brokers(suite);
        nameServers(suite);
    }

    private static void brokers(Suite suite) {
        suite.add("broker.cluster-info", c -> c.see("info", c.admin.examineBrokerClusterInfo()));
        suite.add("broker.config", c -> {
            Properties config = c.admin.getBrokerConfig(c.broker);
            for (String key : List.of("brokerName", "brokerClusterName", "brokerId", "brokerPermission", "brokerRole",
                "flushDiskType", "autoCreateTopicEnable", "autoCreateSubscriptionGroup", "defaultTopicQueueNums",
                "maxMessageSize", "messageDelayLevel", "fileReservedTime", "transactionTimeOut",
                "transactionCheckMax")) {
                c.see(key, config.getProperty(key));
            }
        });
        suite.add("broker.runtime-stats", c -> {
            var table = c.admin.fetchBrokerRuntimeStats(c.broker).getTable();
            // The values measure the machine. These are the keys that mqadmin, the dashboard and the exporter read.
            for (String key : List.of("bootTimestamp", "brokerVersion", "brokerVersionDesc", "commitLogDiskRatio",
                "commitLogMaxOffset", "commitLogMinOffset", "earliestMessageTimeStamp", "msgPutTotalTodayNow",
                "msgGetTotalTodayNow", "msgPutTotalYesterdayMorning", "putTps", "getFoundTps", "getTotalTps",
                "pageCacheLockTimeMills", "sendThreadPoolQueueSize", "pullThreadPoolQueueSize", "runtime",
                "dispatchBehindBytes", "putMessageTimesTotal", "putMessageSizeTotal")) {
                c.see(key, table.containsKey(key));
            }
        });
        suite.add("broker.stats-data", c -> {
            c.fill(1);
            c.attempt("known", () -> c.admin.viewBrokerStatsData(c.broker, "TOPIC_PUT_NUMS", c.topic));
            c.attempt("unknown", () -> c.admin.viewBrokerStatsData(c.broker, "TOPIC_PUT_NUMS", c.topic + "-unknown"));
        });
        suite.alone("broker.clean-up", c -> {
            c.call("expiredQueues", () -> c.admin.cleanExpiredConsumerQueueByAddr(c.broker));
            c.call("unusedTopics", () -> c.admin.cleanUnusedTopicByAddr(c.broker));
            c.call("expiredLog", () -> c.admin.deleteExpiredCommitLogByAddr(c.broker));
        });
        suite.alone("broker.update-config", c -> {
            c.attempt("update", () -> c.admin.updateBrokerConfig(c.broker, setting("transactionCheckMax", "15")));
            c.attempt("change", () -> c.admin.updateBrokerConfig(c.broker, setting("transactionCheckMax", "16")));
            c.attempt("restore", () -> c.admin.updateBrokerConfig(c.broker, setting("transactionCheckMax", "15")));
        });
        suite.alone("broker.permission", c -> {
            c.fill(1);
            var consumer = c.pullConsumer();
            for (int permission : new int[] {4, 2, 6}) {
                String name = "permission" + permission;
                Properties update = setting("brokerPermission", String.valueOf(permission));
                c.attempt(name + ".update", () -> c.admin.updateBrokerConfig(c.broker, update));
                c.call(name + ".config", () -> c.admin.getBrokerConfig(c.broker).getProperty("brokerPermission"));
                seePermission(c, name + ".route", permission);
                c.call(name + ".send", () -> c.send(c.message("hello"), 0).getSendStatus());
                c.call(name + ".pull", () -> consumer.pull(c.queue(0), "*", 0, 1).getPullStatus());
            }
        });
    }

    private static void nameServers(Suite suite) {
        suite.add("nameserver.key-value-config", c -> {
            c.call("missing", () -> c.admin.getKVConfig(c.topic, "key"));
            c.attempt("put", () -> c.admin.createAndUpdateKvConfig(c.topic, "key", "value"));
            c.call("get", () -> c.admin.getKVConfig(c.topic, "key"));
            c.call("list", () -> c.admin.getKVListByNamespace(c.topic));
            c.attempt("delete", () -> c.admin.deleteKvConfig(c.topic, "key"));
            c.call("deleted", () -> c.admin.getKVConfig(c.topic, "key"));
        });
        suite.add("nameserver.order-config", c -> {
            c.create(2);
            c.attempt("put", () -> c.admin.createOrUpdateOrderConf(c.topic, c.cluster.brokerName + ":2", true));
            c.call("get", () -> c.admin.getKVConfig("ORDER_TOPIC_CONFIG", c.topic));
            c.see("inRoute", c.admin.examineTopicRouteInfo(c.topic).getOrderTopicConf());
        });
        suite.alone("nameserver.config", c -> {
            c.attempt("get", () -> c.admin.getNameServerConfig(null));
            c.attempt("update", () -> c.admin.updateNameServerConfig(setting("orderMessageEnable", "false"), null));
        });
        suite.alone("nameserver.write-permission", c -> {
            c.create(1);
            String server = c.cluster.nameServer.split(";")[0];
            c.call("wipe", () -> c.admin.wipeWritePermOfBroker(server, c.cluster.brokerName) > 0);
            seePermission(c, "wiped", 4);
            c.call("add", () -> c.admin.addWritePermOfBroker(server, c.cluster.brokerName) > 0);
            seePermission(c, "added", 6);
        });
    }
}
