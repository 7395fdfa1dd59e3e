import java.io.IOException;
import java.io.OutputStream;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import org.apache.rocketmq.broker.BrokerStartup;
import org.apache.rocketmq.namesrv.NamesrvStartup;

/**
 * Runs Apache RocketMQ's name server and one broker on free ports until standard input closes.
 *
 * <p>The arguments are a data directory and any broker settings as {@code key=value}. Only names, addresses and ports
 * differ from the defaults. Once the broker has started, this prints {@code ready NAME_SERVER BROKER}.
 */
public final class Server {
    /** The name server's port, then the broker's VIP port, an unused one, its main port and its replication port. */
    private static final int PORTS = 5;

    private static final String LOGGING = """
        <configuration>
          <appender name="file" class="ch.qos.logback.core.FileAppender">
            <file>${user.home}/warnings.log</file>
            <encoder><pattern>%d %p %c %m%n</pattern></encoder>
          </appender>
          <root level="WARN"><appender-ref ref="file"/></root>
        </configuration>
        """;

    private Server() {
    }

    public static void main(String[] arguments) throws IOException {
        Path home = Path.of(arguments[0]).toAbsolutePath();
        Path conf = Files.createDirectories(home.resolve("conf"));
        System.setProperty("user.home", home.toString());
        System.setProperty("rocketmq.home.dir", home.toString());
        for (String file : List.of("logback_namesrv.xml", "logback_broker.xml")) {
            Files.writeString(conf.resolve(file), LOGGING);
        }
        Thread watcher = new Thread(Server::haltAtEndOfInput);
        watcher.start();

        int first = freePorts();
        String nameServer = "127.0.0.1:" + first;
        int brokerPort = first + 3;
        Path nameServerFile = Files.write(conf.resolve("namesrv.conf"),
            List.of("bindAddress=127.0.0.1", "listenPort=" + first));
        List<String> settings = new ArrayList<>(List.of("brokerName=broker-a", "brokerIP1=127.0.0.1",
            "bindAddress=127.0.0.1", "listenPort=" + brokerPort, "haListenPort=" + (brokerPort + 1),
            "namesrvAddr=" + nameServer));
        settings.addAll(List.of(arguments).subList(1, arguments.length));
        Path brokerFile = Files.write(conf.resolve("broker.conf"), settings);
        NamesrvStartup.main(new String[] {"-c", nameServerFile.toString()});
        BrokerStartup.main(new String[] {"-c", brokerFile.toString()});
        System.out.println("ready " + nameServer + " 127.0.0.1:" + brokerPort);
    }

    private static void haltAtEndOfInput() {
        try {
            System.in.transferTo(OutputStream.nullOutputStream());
        } catch (IOException broken) {
            broken.printStackTrace();
        }
        Runtime.getRuntime().halt(0);
    }

    /** Returns the first of consecutive free ports, below the range that the kernel assigns. */
    private static int freePorts() throws IOException {
        IOException last = null;
        for (int attempt = 0; attempt < 100; attempt++) {
            int first = ThreadLocalRandom.current().nextInt(5000, 8000);
            try {
                for (int port = first; port < first + PORTS; port++) {
                    new ServerSocket(port).close();
                }
                return first;
            } catch (IOException inUse) {
                last = inUse;
            }
        }
        throw last;
    }
}
