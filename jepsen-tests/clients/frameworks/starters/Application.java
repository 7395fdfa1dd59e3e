import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.stream.IntStream;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ApplicationContext;

/** What the applications of both starters share: one topic, and the outcome that their listeners must see. */
final class Application {
    static final String TOPIC = System.getenv("KAFKA_PREFIX") + "orders";
    static final List<String> IN_ORDER = IntStream.range(0, 10).mapToObj(number -> "step-" + number).toList();
    private static final List<String> RECEIVED = new CopyOnWriteArrayList<>();
    private static final Duration PATIENCE = Duration.ofMinutes(3);

    interface Sends {
        void run(ApplicationContext context) throws Exception;
    }

    private Application() {
    }

    /** Returns whether the listener succeeds. It fails the first delivery of {@code flaky}. */
    static boolean receive(String body) {
        boolean fails = body.equals("flaky") && !RECEIVED.contains(body);
        RECEIVED.add(body);
        return !fails;
    }

    /** Starts the application, sends, and exits once the listener has got {@code others} and the steps in order. */
    static void run(Class<?> main, Map<String, Object> own, List<String> others, Sends sends) {
        try {
            Map<String, Object> settings = new HashMap<>(own);
            settings.putAll(Map.of("topic", TOPIC, "spring.main.banner-mode", "off", "logging.level.root", "warn"));
            sends.run(new SpringApplicationBuilder(main).properties(settings).run());
            long deadline = System.nanoTime() + PATIENCE.toNanos();
            while (RECEIVED.size() < others.size() + IN_ORDER.size() && System.nanoTime() < deadline) {
                Thread.sleep(200);
            }
            expect(RECEIVED.stream().filter(IN_ORDER::contains).toList(), IN_ORDER);
            expect(RECEIVED.stream().filter(body -> !IN_ORDER.contains(body)).sorted().toList(), others.stream().sorted().toList());
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        Runtime.getRuntime().halt(0);
    }

    static void expect(Object actual, Object expected) {
        if (!actual.equals(expected)) {
            throw new AssertionError(actual + " instead of " + expected);
        }
    }
}
