import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.cli.ConnectDistributed;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.source.ExactlyOnceSupport;
import org.apache.kafka.connect.source.SourceConnector;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.source.SourceTask;

/** A distributed worker keeps its connector and that connector's offset over a restart, with exactly-once support. */
public final class ConnectCheck {
    private static final String STRINGS = "org.apache.kafka.connect.storage.StringConverter";

    /** Writes 0, 1, 2 and so on, and continues at its stored offset. */
    public static final class Numbers extends SourceConnector {
        private Map<String, String> settings;

        @Override public String version() { return "1"; }
        @Override public void start(Map<String, String> settings) { this.settings = settings; }
        @Override public void stop() { }
        @Override public Class<? extends Task> taskClass() { return NumbersTask.class; }
        @Override public List<Map<String, String>> taskConfigs(int max) { return List.of(settings); }
        @Override public ConfigDef config() { return new ConfigDef(); }
        @Override public ExactlyOnceSupport exactlyOnceSupport(Map<String, String> settings) {
            return ExactlyOnceSupport.SUPPORTED;
        }
    }

    public static final class NumbersTask extends SourceTask {
        private static final Map<String, String> SOURCE = Map.of("source", "numbers");
        private long next;

        @Override public String version() { return "1"; }
        @Override public void stop() { }

        @Override
        public void start(Map<String, String> settings) {
            var stored = context.offsetStorageReader().offset(SOURCE);
            next = stored == null ? 0 : (Long) stored.get("next");
        }

        @Override
        public List<SourceRecord> poll() throws InterruptedException {
            Thread.sleep(100);
            String value = Long.toString(next++);
            return List.of(
                new SourceRecord(SOURCE, Map.of("next", next), Check.PREFIX + "numbers", Schema.STRING_SCHEMA, value));
        }
    }

    public static void main(String[] arguments) {
        Check.run(() -> {
            String topic = Check.createTopic("numbers", 2);
            String address;
            try (var free = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
                address = "http://127.0.0.1:" + free.getLocalPort();
            }
            Map<String, String> settings = new HashMap<>(Map.of("bootstrap.servers", Check.BOOTSTRAP,
                "group.id", Check.PREFIX + "workers", "listeners", address, "key.converter", STRINGS,
                "value.converter", STRINGS, "exactly.once.source.support", "enabled", "plugin.discovery", "only_scan"));
            for (String kind : List.of("config", "offset", "status")) {
                settings.put(kind + ".storage.topic", Check.PREFIX + kind);
            }
            var create = HttpRequest.newBuilder(URI.create(address + "/connectors/numbers/config"))
                .header("Content-Type", "application/json").PUT(HttpRequest.BodyPublishers.ofString(
                    "{\"connector.class\":\"" + Numbers.class.getName() + "\",\"exactly.once.support\":\"required\"}"));
            int count = 0;
            for (int run = 1; run <= 2; run++) {
                var worker = new ConnectDistributed().startConnect(settings);
                if (run == 1) {
                    var http = HttpClient.newHttpClient();
                    Check.until("the connector",
                        () -> http.send(create.build(), HttpResponse.BodyHandlers.discarding()).statusCode() < 300);
                }
                int wanted = count + 30;
                Check.until("30 more records", () -> Check.committedNumbers(topic).size() >= wanted);
                worker.stop();
                var numbers = Check.committedNumbers(topic);
                count = numbers.size();
                Check.expect("after run " + run + " of the worker, the topic has each number once", numbers,
                    IntStream.range(0, count).boxed().toList());
            }
        });
    }
}
