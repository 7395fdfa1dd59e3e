import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;

/** Kafka's tools for users, replicas and transactions. They need an administrator, and Kafka an authorizer. */
final class AdminTools {
    private static final String USER = "ConfigCommand --entity-type users --entity-name NAME ";
    private static final String ACLS = "AclCommand ";

    private final Case test;
    private final Tools tools;

    private AdminTools(Case test) throws Exception {
        this.test = test;
        tools = new Tools(test);
    }

    public static void main(String[] arguments) {
        Tools.start("admin", test -> {
            test.createTopic(2, Map.of());
            var session = new AdminTools(test);
            session.users();
            session.acls();
            session.transactions();
            session.replicas();
        });
    }

    private void users() throws Exception {
        tools.see("scram", USER + "--alter --add-config SCRAM-SHA-256=[iterations=8192,password=a-secret]");
        tools.see("quota", USER + "--alter --add-config producer_byte_rate=1048576,consumer_byte_rate=2048");
        lines("user", 2, USER + "--describe");
        tools.see("delete-quota", USER + "--alter --delete-config producer_byte_rate,consumer_byte_rate");
        lines("user-without-quota", 1, USER + "--describe");
        var client = new ClientQuotaEntity(Map.of(ClientQuotaEntity.CLIENT_ID, test.name));
        var rate = List.of(new ClientQuotaAlteration.Op("producer_byte_rate", 1e6));
        test.attempt("quota-of-client-id",
            () -> test.admin.alterClientQuotas(List.of(new ClientQuotaAlteration(client, rate))).all().get());
        test.see("broker-configs", tools.run("ConfigCommand --describe --entity-type brokers --entity-name 1"));
    }

    private void acls() throws Exception {
        String allow = "--allow-principal User:NAME --topic NAME ";
        String list = ACLS + "--list --principal User:NAME";
        tools.sorted("add-producer", ACLS + "--add --producer --transactional-id NAME --idempotent " + allow);
        tools.sorted("add-consumer", ACLS + "--add --consumer --group NAME " + allow);
        tools.sorted("add-deny", ACLS + "--add --deny-principal User:NAME --deny-host 10.0.0.1 --operation Write "
            + "--topic NAME --resource-pattern-type prefixed");
        lines("acls", 15, list);
        lines("acls-of-a-match", 1, ACLS + "--list --topic NAME.eu --resource-pattern-type match",
            "principal=User:" + test.name);
        tools.sorted("remove-write", ACLS + "--remove --force --operation Write " + allow);
        lines("acls-of-the-topic", 3, ACLS + "--list --topic NAME", "principal=");
        create("acl-of-a-synonym", test.name, "*", AclOperation.DESCRIBE_CONFIGS);
        lines("acls-with-a-synonym", -1, ACLS + "--list --topic NAME", "principal=");
        create("acl-of-another-host", test.name, "10.0.0.2", AclOperation.DELETE);
        create("acl-of-an-unknown-user", test.name + "-nobody", "*", AclOperation.READ);
        tools.run(ACLS + "--remove --force --topic NAME --group NAME --transactional-id NAME --resource-pattern-type any");
        tools.run(ACLS + "--remove --force --cluster --allow-principal User:NAME --operation IdempotentWrite");
        lines("no-acls", 0, list, "principal=");
        tools.see("delete-scram", USER + "--alter --delete-config SCRAM-SHA-256");
        lines("no-user", 0, USER + "--describe");
    }

    private void create(String what, String user, String host, AclOperation operation) {
        var binding = new AclBinding(new ResourcePattern(ResourceType.TOPIC, test.name, PatternType.LITERAL),
            new AccessControlEntry("User:" + user, host, operation, AclPermissionType.ALLOW));
        test.attempt(what, () -> test.admin.createAcls(List.of(binding)).all().get());
    }

    private void transactions() throws Exception {
        String producers = "TransactionsCommand describe-producers --topic NAME --partition 0";
        try (var producer = test.producer("transactional.id", test.name, "transaction.timeout.ms", 600_000)) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(test.name, 0, null, "x".repeat(1_000))).get();
            test.see("list", words("TransactionsCommand list --transactional-id-pattern NAME", 0, 3));
            test.see("list-old", words("TransactionsCommand list --transactional-id-pattern NAME --duration-filter 500000", 0));
            test.see("describe", words("TransactionsCommand describe --transactional-id NAME", 1, 4, 5, 8));
            test.see("producers", words(producers, 1, 3, 5));
            test.see("hanging", words("TransactionsCommand find-hanging --topic NAME --partition 0", 0));
            tools.see("abort", "TransactionsCommand abort --topic NAME --partition 0 --start-offset 0");
            test.settle("aborted-in-partition", List.of("CurrentTransactionStartOffset", "None"), () -> words(producers, 5));
            test.see("state-after-abort", words("TransactionsCommand describe --transactional-id NAME", 4).get(1)
                .replaceAll("Prepare|Complete", ""));
            tools.see("terminate", "TransactionsCommand forceTerminateTransaction --transactionalId NAME");
        }
    }

    private void replicas() throws Exception {
        String directories = "LogDirsCommand --describe --topic-list NAME --broker-list 2";
        test.settle("log-dir-size", true, () -> tools.run(directories).matches("(?s).*NAME-0\",\"size\":1\\d{3},.*"
            .replace("NAME", test.name)));
        test.see("log-dirs", tools.run(directories).replaceAll("\"logDir\":\"[^\"]+", "DIRECTORY")
            .replaceAll("-\\d\",\"size\":\\d+", "-PARTITION,SIZE"));
        test.see("quorum", tools.run("MetadataQuorumCommand describe --status")
            .replaceAll("ClusterId: .*|\"\\w+://[^\"]+\"|-?\\d+", "_"));
        test.see("replication", words("MetadataQuorumCommand describe --replication", 6));
        tools.see("reassignments", "reassign.ReassignPartitionsCommand --list");
        test.see("election", tools.run("LeaderElectionCommand --election-type preferred --topic NAME --partition 1"));
        Path plan = Files.createTempFile("kafka-tools", ".json");
        plan.toFile().deleteOnExit();
        Files.writeString(plan,
            "{\"version\":1,\"partitions\":[{\"topic\":\"" + test.name + "\",\"partition\":1,\"replicas\":[1,2]}]}");
        test.see("reassign", tools.run("reassign.ReassignPartitionsCommand --execute --reassignment-json-file " + plan)
            .contains("Successfully started"));
        test.see("features", tools.run("FeatureCommand describe").lines()
            .filter(line -> line.matches("Feature: (group|transaction).version .*"))
            .map(line -> line.replaceAll("SupportedMin.*(Finalized\\S+ \\d+).*", "$1")).sorted().toList());
        for (String time : List.of("earliest-local", "latest-tiered")) {
            tools.see(time, "GetOffsetShell --topic NAME --partitions 0 --time " + time);
        }
    }

    /** These columns of each line of a table. */
    private List<String> words(String command, int... columns) {
        return tools.run(command).lines().map(line -> line.split(" ")).flatMap(
            row -> java.util.Arrays.stream(columns).mapToObj(at -> at < row.length ? row[at] : "")).toList();
    }

    /** Observes the sorted lines that contain all `parts`, once there are `count` of them; at once if that is -1. */
    private void lines(String what, int count, String command, String... parts) throws Exception {
        var found = new java.util.ArrayList<String>();
        Case.until(() -> {
            found.clear();
            tools.run(command).lines().map(String::strip)
                .filter(line -> !line.isEmpty() && java.util.Arrays.stream(parts).allMatch(line::contains))
                .sorted().forEach(found::add);
            return count < 0 || found.size() == count;
        });
        test.see(what, found);
    }
}
