import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;

/** Runs every command of {@code mqadmin}, and records whether it works, and whether it prints a reason if not. */
final class Commands {
    /** In an order in which each finds what it needs. */
    private static final String LINES = """
        updateTopic -c CLUSTER -t TOPIC-new
        updateTopicList -c CLUSTER -f FOLDER/topics.json
        updateTopicPerm -c CLUSTER -t TOPIC-new -p 4
        updateSubGroup -c CLUSTER -g GROUP-new --attributes=+priority.factor=50
        updateSubGroupList -c CLUSTER -f FOLDER/groups.json
        getConsumerConfig -g GROUP-new
        setConsumeMode -c CLUSTER -t TOPIC -g GROUP-new -m POP -q 0
        topicRoute -t TOPIC
        topicStatus -t TOPIC
        topicClusterList -t TOPIC
        topicList
        clusterList
        brokerStatus -b ADDRESS
        getBrokerConfig -b ADDRESS
        updateBrokerConfig -b ADDRESS -k brokerPermission -v 6
        getNamesrvConfig -n NAMESERVER
        updateNamesrvConfig -n NAMESERVER -k orderMessageEnable -v false
        sendMessage -t TOPIC -p body -k key
        consumeMessage -t TOPIC -b BROKER -i 0 -o 0 -c 1
        queryMsgById -t TOPIC -i OFFSETID
        queryMsgByKey -t TOPIC -k key
        queryMsgByUniqueKey -t TOPIC -i MESSAGEID
        queryMsgByOffset -t TOPIC -b BROKER -i 0 -o 0
        queryMsgTraceById -i MESSAGEID
        queryCq -t TOPIC -q 0 -i 0 -c 1 -b ADDRESS
        printMsg -t TOPIC
        printMsgByQueue -t TOPIC -a BROKER -i 0
        sendMsgStatus -b BROKER -c 1
        checkMsgSendRT -t TOPIC -a 2
        producerConnection -g p-TOPIC -t TOPIC
        producer -b ADDRESS
        consumerConnection -g GROUP
        consumerProgress -g GROUP
        consumerStatus -g GROUP -i CLIENT
        brokerConsumeStats -b ADDRESS
        statsAll -t TOPIC
        allocateMQ -t TOPIC -i 192.0.2.1
        cloneGroupOffset -s GROUP -d GROUP-new -t TOPIC
        resetOffsetByTime -g GROUP -t TOPIC -s now
        skipAccumulatedMessage -g GROUP -t TOPIC
        updateKvConfig -s TOPIC -k key -v value
        deleteKvConfig -s TOPIC -k key
        updateOrderConf -t TOPIC-new -m put -v BROKER:1
        wipeWritePerm -b BROKER
        addWritePerm -b BROKER
        cleanExpiredCQ -b ADDRESS
        deleteExpiredCommitLog -b ADDRESS
        cleanUnusedTopic -b ADDRESS
        exportMetadata -c CLUSTER -f FOLDER
        exportConfigs -c CLUSTER -f FOLDER
        exportMetrics -c CLUSTER -f FOLDER
        exportMetadataInRocksDB -p FOLDER/none -t topics
        exportPopRecord -b ADDRESS -d false
        rocksDBConfigToJson -t topics -b ADDRESS
        checkRocksdbCqWriteProgress -c CLUSTER -n NAMESERVER
        switchTimerEngine -b ADDRESS -e F
        dumpCompactionLog -f FOLDER/none
        updateStaticTopic -c CLUSTER -t TOPIC-static -qn 1
        remappingStaticTopic -c CLUSTER -t TOPIC-static
        addBroker -c ADDRESS -b FOLDER/none
        removeBroker -c ADDRESS -b CLUSTER:none:0
        resetMasterFlushOffset -b ADDRESS -o 0
        haStatus -b ADDRESS
        getBrokerEpoch -b BROKER
        getSyncStateSet -a NAMESERVER -b BROKER
        getControllerMetaData -a NAMESERVER
        getControllerConfig -a NAMESERVER
        updateControllerConfig -a NAMESERVER -k key -v value
        electMaster -a NAMESERVER -b 1 -bn BROKER -c CLUSTER
        cleanBrokerMetadata -a NAMESERVER -bn BROKER -c CLUSTER
        getColdDataFlowCtrInfo -b ADDRESS
        updateColdDataFlowCtrGroupConfig -b ADDRESS -g GROUP -v 100
        removeColdDataFlowCtrGroupConfig -b ADDRESS -g GROUP
        setCommitLogReadAheadMode -b ADDRESS -m 0
        createUser -b ADDRESS -u USER -p a-secret-of-a-test
        updateUser -b ADDRESS -u USER -s disable
        getUser -b ADDRESS -u USER
        listUser -b ADDRESS
        copyUser -f ADDRESS -t ADDRESS -u USER
        createAcl -b ADDRESS -s User:USER -r Topic:TOPIC -a Pub -d Allow
        updateAcl -b ADDRESS -s User:USER -r Topic:TOPIC -a Sub -d Allow
        getAcl -b ADDRESS -s User:USER
        listAcl -b ADDRESS
        copyAcl -f ADDRESS -t ADDRESS -s User:USER
        deleteAcl -b ADDRESS -s User:USER
        deleteUser -b ADDRESS -u USER
        getBrokerLiteInfo -c CLUSTER -d
        getParentTopicInfo -p TOPIC-lite
        getLiteTopicInfo -p TOPIC-lite -l session -s
        getLiteClientInfo -p TOPIC-lite -g GROUP-lite -c unknown -s
        getLiteGroupInfo -p TOPIC-lite -g GROUP-lite
        triggerLiteDispatch -p TOPIC-lite -g GROUP-lite
        deleteSubGroup -c CLUSTER -g GROUP-new
        deleteTopic -c CLUSTER -t TOPIC-new
        clusterRT -c CLUSTER -a 2 -i 60
        startMonitoring
        """;
    /** This command repeats its measurement until it is interrupted. */
    private static final String ENDLESS = "clusterRT";
    private static final int ENDLESS_RUNS_S = 10;

    private Commands() {
    }

    static void addTo(Suite suite) {
        suite.alone("command.all", c -> {
            Map<String, String> words = prepare(c);
            List<String> missing = new ArrayList<>(MqAdmin.names());
            c.see("commands of the tool", missing.size());
            for (String line : LINES.lines().toList()) {
                List<String> arguments = new ArrayList<>();
                for (String word : line.split(" ")) {
                    arguments.add(Pattern.compile(String.join("|", words.keySet())).matcher(word)
                        .replaceAll(found -> words.get(found.group())));
                }
                String name = arguments.remove(0);
                missing.remove(name);
                c.see(name, outcome(c, name, arguments.toArray(String[]::new)));
            }
            c.see("commands that did not run", missing);
        });
    }

    /** Creates a topic with a consumed message, live clients, a parent of lite topics and the input files. */
    private static Map<String, String> prepare(Case c) throws Exception {
        c.create(1);
        var sent = c.producer(defaults -> { }).send(c.message("m", "tag", "key"), c.queue(0));
        Inbox inbox = c.push();
        Case.await(60, () -> c.committed(c.group, 0) == 1 && c.admin.examineConsumerConnectionInfo(c.group) != null);
        MqAdmin.topic(c, c.topic + "-lite", "LITE", 1);
        MqAdmin.must(MqAdmin.updateGroup(c, c.group + "-lite", "--attributes=+lite.bind.topic=" + c.topic + "-lite"));
        Path folder = Files.createTempDirectory(Path.of(System.getProperty("user.home")), "commands");
        Files.writeString(folder.resolve("topics.json"), "[{\"topicName\":\"" + c.topic + "-listed\"}]");
        Files.writeString(folder.resolve("groups.json"), "[{\"groupName\":\"" + c.group + "-listed\"}]");
        return Map.ofEntries(Map.entry("CLUSTER", c.cluster.name), Map.entry("TOPIC", c.topic), Map.entry("GROUP", c.group),
            Map.entry("ADDRESS", c.broker), Map.entry("BROKER", c.cluster.brokerName), Map.entry("FOLDER", folder.toString()),
            Map.entry("NAMESERVER", c.cluster.nameServer.split(";")[0]), Map.entry("MESSAGEID", sent.getMsgId()),
            Map.entry("OFFSETID", sent.getOffsetMsgId()), Map.entry("CLIENT", inbox.consumer.buildMQClientId()),
            Map.entry("USER", "user-" + c.cluster.run));
    }

    private static String outcome(Case c, String name, String[] arguments) throws Exception {
        if (name.equals(ENDLESS)) {
            CompletableFuture.delayedExecutor(ENDLESS_RUNS_S, TimeUnit.SECONDS).execute(Thread.currentThread()::interrupt);
        }
        MqAdmin.Output output = MqAdmin.run(c, name, arguments);
        System.err.println("mqadmin " + name + ": " + output.lines().stream().filter(line -> !line.startsWith("at ")).limit(8).toList());
        if (name.equals(ENDLESS)) {
            Thread.interrupted();
            return output.lines().stream().anyMatch(line -> line.contains(c.cluster.brokerName)) ? "works" : "prints nothing";
        }
        if (!output.failed()) {
            return "works";
        }
        return output.text().matches("(?s).*DESC: +(?!null)\\S.*") ? "refused with a reason" : "failed";
    }
}
