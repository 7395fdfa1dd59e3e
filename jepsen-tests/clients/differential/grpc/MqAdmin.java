import java.io.ByteArrayOutputStream;
import java.io.OutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import org.apache.commons.cli.DefaultParser;
import org.apache.commons.cli.Options;
import org.apache.rocketmq.common.MQVersion;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.srvutil.ServerUtil;
import org.apache.rocketmq.tools.command.MQAdminStartup;
import org.apache.rocketmq.tools.command.SubCommand;

/** Runs the commands of {@code mqadmin} in this process, and captures what each prints. */
final class MqAdmin extends MQAdminStartup {
    private static final ThreadLocal<ByteArrayOutputStream> CAPTURED = new ThreadLocal<>();

    static {
        System.setProperty(RemotingCommand.REMOTING_VERSION_KEY, Integer.toString(MQVersion.CURRENT_VERSION));
        initCommand();
        System.setOut(capturing(System.out));
        System.setErr(capturing(System.err));
    }

    /** What a command printed, and the exception that ended it, which the tool prints too. */
    record Output(String text, Throwable thrown) {
        /** The lines, with single spaces between their columns. */
        List<String> lines() {
            return text.lines().map(line -> line.strip().replaceAll("\\s+", " ")).filter(line -> !line.isEmpty()).toList();
        }

        boolean failed() {
            return thrown != null || text.matches("(?s).*(Exception:|\\berror\\b|\\b[Ff]ailed\\b|DESC:).*");
        }
    }

    private MqAdmin() {
    }

    static List<String> names() {
        return SUB_COMMANDS.stream().map(SubCommand::commandName).toList();
    }

    /** One at a time, because a command names its client after the clock. */
    static synchronized Output run(Case c, String name, String... arguments) throws Exception {
        System.setProperty(MixAll.NAMESRV_ADDR_PROPERTY, c.cluster.nameServer);
        SubCommand known = SUB_COMMANDS.get(names().indexOf(name));
        SubCommand command = known.getClass().getDeclaredConstructor().newInstance();
        Options options = command.buildCommandlineOptions(ServerUtil.buildCommandlineOptions(new Options()));
        var line = new DefaultParser().parse(options, arguments);
        ByteArrayOutputStream captured = new ByteArrayOutputStream();
        Throwable thrown = null;
        CAPTURED.set(captured);
        try {
            command.execute(line, options, null);
        } catch (Exception failure) {
            thrown = failure;
            failure.printStackTrace();
        } finally {
            CAPTURED.remove();
        }
        return new Output(captured.toString(StandardCharsets.UTF_8), thrown);
    }

    static Output updateTopic(Case c, String topic, String... options) throws Exception {
        return run(c, "updateTopic", with(options, "-b", c.broker, "-t", topic));
    }

    static Output updateGroup(Case c, String group, String... options) throws Exception {
        return run(c, "updateSubGroup", with(options, "-b", c.broker, "-g", group));
    }

    /** Creates the case's topic, and waits for its route. */
    static void topic(Case c, String type, int queues) throws Exception {
        topic(c, c.topic, type, queues);
    }

    static void topic(Case c, String name, String type, int queues) throws Exception {
        must(updateTopic(c, name, "-r", "" + queues, "-w", "" + queues, "-a", "+message.type=" + type));
        Case.await(Case.SOON_S, () -> c.admin.examineTopicRouteInfo(name) != null);
    }

    /** Creates the case's consumer group. */
    static void group(Case c, String... options) throws Exception {
        must(updateGroup(c, c.group, options));
    }

    static void must(Output output) {
        if (output.failed()) {
            throw new IllegalStateException(output.text());
        }
    }

    private static String[] with(String[] options, String... first) {
        List<String> all = new ArrayList<>(List.of(first));
        all.addAll(List.of(options));
        return all.toArray(String[]::new);
    }

    private static PrintStream capturing(PrintStream original) {
        return new PrintStream(new OutputStream() {
            @Override
            public void write(int next) {
                write(new byte[] {(byte) next}, 0, 1);
            }

            @Override
            public void write(byte[] bytes, int from, int length) {
                if (CAPTURED.get() == null) {
                    original.write(bytes, from, length);
                } else {
                    CAPTURED.get().write(bytes, from, length);
                }
            }
        }, true, StandardCharsets.UTF_8);
    }
}
