import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;

/** Runs the phases that measure.py writes to standard input, which also describes their format. */
final class Load {
    static final byte[] BODY = "x".repeat(256).getBytes(StandardCharsets.UTF_8);
    static final String USER = System.getenv("LEDGERMQ_ACCESS_KEY");
    static final String SECRET = System.getenv("LEDGERMQ_SECRET_KEY");

    private Load() {
    }

    interface Sender {
        void send(String topic) throws Exception;
    }

    static void serve(Sender sender) throws Exception {
        BufferedReader phases = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String phase = phases.readLine(); phase != null; phase = phases.readLine()) {
            run(sender, phase.split(" "));
        }
        System.exit(0);
    }

    private static void run(Sender sender, String[] phase) throws InterruptedException {
        long from = System.nanoTime() + (long) (Double.parseDouble(phase[2]) * 1e9);
        long to = from + (long) (Double.parseDouble(phase[3]) * 1e9);
        double pauseNanos = Double.parseDouble(phase[4]) * 1e9;
        Queue<Long> latencies = new ConcurrentLinkedQueue<>();
        AtomicInteger errors = new AtomicInteger();
        AtomicReference<Exception> error = new AtomicReference<>();
        Runnable loop = () -> {
            for (long began = System.nanoTime(); began < to; began = System.nanoTime()) {
                try {
                    sender.send(phase[0]);
                    long ended = System.nanoTime();
                    if (from <= ended && ended < to) {
                        latencies.add((ended - began) / 1_000);
                    }
                } catch (Exception failure) {
                    errors.incrementAndGet();
                    error.set(failure);
                }
                LockSupport.parkNanos((long) (2 * pauseNanos * ThreadLocalRandom.current().nextDouble()));
            }
        };
        List<Thread> threads = new ArrayList<>();
        for (int number = 0; number < Integer.parseInt(phase[1]); number++) {
            threads.add(new Thread(loop));
        }
        threads.forEach(Thread::start);
        for (Thread thread : threads) {
            thread.join();
        }
        String text = error.get() == null ? "" : error.get().toString().replaceAll("[\\p{Cntrl}\"\\\\]", " ");
        System.out.println("{\"latencies_us\":" + latencies + ",\"errors\":" + errors + ",\"error\":\"" + text + "\"}");
    }
}
