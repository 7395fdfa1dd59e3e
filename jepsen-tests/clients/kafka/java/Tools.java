import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Properties;
import java.util.function.Supplier;
import org.apache.kafka.common.utils.internals.Exit;

/** Runs Kafka's command-line tools in one JVM, which saves a start for each command. */
final class Tools {
    private static final String GROUPS = "consumer.group.ConsumerGroupCommand";

    private static final class Exited extends Error {
        private static final long serialVersionUID = 1;
    }

    private final Case test;
    private final Path settings = Files.createTempFile("kafka-tools", ".properties");

    Tools(Case test) throws Exception {
        this.test = test;
        settings.toFile().deleteOnExit();
        Properties properties = new Properties();
        properties.putAll(Case.settings());
        try (var out = Files.newBufferedWriter(settings)) {
            properties.store(out, null);
        }
    }

    public static void main(String[] arguments) {
        start("tools", test -> new Tools(test).session());
    }

    static void start(String label, Case.Body body) {
        Exit.setExitProcedure((status, message) -> {
            throw new Exited();
        });
        new Case(label).run(body);
        System.exit(0);
    }

    private void session() throws Exception {
        see("create", "TopicCommand --create --topic NAME --partitions 2 --config retention.ms=3600000");
        settle("list", "NAME", () -> run("TopicCommand --list --topic NAME"));
        see("grow", "TopicCommand --alter --topic NAME --partitions 3");
        settle("offsets-empty", "NAME:0:0\nNAME:1:0\nNAME:2:0", () -> run("GetOffsetShell --topic NAME"));
        test.see("describe", run("TopicCommand --describe --topic NAME").lines().findFirst().orElse("")
            .replaceAll("TopicId: \\S+ ", "").replaceAll("Configs: .*(retention.ms=\\d+).*", "$1"));

        see("configure", "ConfigCommand --alter --topic NAME --add-config max.message.bytes=5000");
        test.settle("configs", List.of("max.message.bytes=5000", "retention.ms=3600000"),
            () -> run("ConfigCommand --describe --topic NAME").lines().skip(1)
                .map(line -> line.strip().split(" ")[0]).sorted().toList());

        System.setIn(new ByteArrayInputStream("a:1\nb:2\nc:3\nd:4\na:5\n".getBytes(StandardCharsets.UTF_8)));
        see("produce", "ConsoleProducer --sync --topic NAME --reader-property parse.key=true --reader-property key.separator=:");
        see("offsets", "GetOffsetShell --topic NAME");
        String consumed = run("consumer.ConsoleConsumer --topic NAME --group NAME --from-beginning --max-messages 5");
        test.see("consume", consumed.lines().sorted().toList());

        test.settle("groups", List.of(test.name), () -> run(GROUPS + " --list").lines().filter(test.name::equals).toList());
        sorted("group", GROUPS + " --describe --group NAME");
        sorted("reset", GROUPS + " --reset-offsets --group NAME --topic NAME --shift-by -1 --execute");
        sorted("lag", GROUPS + " --describe --group NAME");
        sorted("delete-offsets", GROUPS + " --delete-offsets --group NAME --topic NAME:1");
        see("delete-group", GROUPS + " --delete --group NAME");

        Path offsets = Files.createTempFile("kafka-tools", ".json");
        offsets.toFile().deleteOnExit();
        Files.writeString(offsets,
            "{\"version\":1,\"partitions\":[{\"topic\":\"" + test.name + "\",\"partition\":1,\"offset\":1}]}");
        see("delete-records", "DeleteRecordsCommand --offset-json-file " + offsets);
        see("earliest", "GetOffsetShell --topic NAME --time earliest");
        test.see("performance", run("ProducerPerformance --topic NAME --num-records 200 --record-size 100 "
            + "--throughput -1 --transactional-id NAME --command-property batch.size=4000")
            .replaceAll("(?s).*?(\\d+ records sent)[^\n]*99.9th.*", "$1"));
        settle("transaction", "CompleteCommit", () -> run("TransactionsCommand describe --transactional-id NAME")
            .replaceAll("(?s).* (Complete\\w+) .*", "$1"));
        see("delete", "TopicCommand --delete --topic NAME");
    }

    void see(String what, String command) {
        test.see(what, run(command));
    }

    void sorted(String what, String command) {
        test.see(what, run(command).lines().filter(line -> !line.isBlank()).sorted().toList());
    }

    void settle(String what, String expected, Supplier<String> output) throws Exception {
        test.settle(what, expected.replace("NAME", test.name), output::get);
    }

    /** Returns the standard output of a command, with single spaces between the columns. */
    String run(String command) {
        List<String> words = new java.util.ArrayList<>(List.of(command.replace("NAME", test.name).split(" ")));
        String tool = words.remove(0);
        words.addAll(0, List.of("--bootstrap-server", Case.BOOTSTRAP, "--command-config", settings.toString()));
        var output = new ByteArrayOutputStream();
        System.setOut(new PrintStream(output, true, StandardCharsets.UTF_8));
        try {
            Class.forName("org.apache.kafka.tools." + tool).getMethod("main", String[].class)
                .invoke(null, (Object) words.toArray(String[]::new));
        } catch (InvocationTargetException error) {
            if (!(error.getCause() instanceof Exited)) {
                throw new AssertionError(command, error.getCause());
            }
        } catch (ReflectiveOperationException error) {
            throw new AssertionError(command, error);
        }
        return output.toString(StandardCharsets.UTF_8).replaceAll("[ \t]+", " ").replace(" \n", "\n").strip();
    }
}
