import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;

/** What users of the unmodified Java SDK saw go wrong: one JSON line per case, as official_sdks.rs reads it. */
final class Case {
    private Case() {
    }

    /** Requests have 10 s in place of 3: this machine may be busy with other tests. */
    static ClientConfiguration configuration(String endpoints) {
        return ClientConfiguration.newBuilder().setEndpoints(endpoints).setRequestTimeout(Duration.ofSeconds(10))
            .setCredentialProvider(new StaticSessionCredentialsProvider(
                System.getenv("LEDGERMQ_ACCESS_KEY"), System.getenv("LEDGERMQ_SECRET_KEY")))
            .build();
    }

    /** Waits for as many entries as are expected; returns what there is instead, or null. */
    static String eventually(List<String> seen, String... expected) throws InterruptedException {
        for (int tries = 0; tries < 400 && seen.size() < expected.length; tries++) {
            Thread.sleep(50);
        }
        return seen.equals(List.of(expected)) ? null : seen.toString();
    }

    /** Runs it and says what it returned: what is wrong, or null. */
    static void run(String name, Callable<String> body) {
        String fault;
        try {
            fault = body.call();
        } catch (Exception thrown) {
            fault = thrown.toString();
        }
        String text = fault == null ? "null" : '"' + fault.replaceAll("[\"\\\\\\p{Cntrl}]", " ") + '"';
        System.out.println("{\"case\":\"" + name + "\",\"fault\":" + text + "}");
    }
}
