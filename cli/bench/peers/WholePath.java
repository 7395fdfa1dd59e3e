import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;

/**
 * The workload "consumers keep up" of {@code bench compare}, with the official RocketMQ Java SDK and the same limits.
 *
 * <p>Arguments: ENDPOINT WARM_UP_SECONDS SECONDS SERVER_PID... It prints a {@code PathReport} as JSON, or exits with 1
 * if a message does not arrive. RocketMQ's calls time out while its JVMs are cold, so a failed call is only counted. A
 * send is then repeated, and a message whose acknowledgement failed is no part of the rate.
 */
public final class WholePath {
    private static final String TOPIC = "bench-java";
    private static final int MESSAGE_BYTES = 1024;
    private static final int PRODUCERS = 8;
    private static final int IN_FLIGHT = 64;
    private static final int PREFETCH = 1024;
    private static final int LAG_MAX = 4096;
    private static final int RECEIVERS = 8;
    private static final int BATCH = 32;
    private static final Duration REQUEST_TIMEOUT = Duration.ofSeconds(10);
    private static final Duration LEASE = Duration.ofSeconds(30);
    /** Longer than RocketMQ needs to deliver a message again. */
    private static final Duration SILENCE_MAX = Duration.ofSeconds(90);

    private static final ClientServiceProvider SDK = ClientServiceProvider.loadService();
    /** The send time of each message that has not arrived, by its number. */
    private static final Map<Long, Long> underWay = new ConcurrentHashMap<>();
    private static final Queue<Long> latencies = new ConcurrentLinkedQueue<>();
    private static final Semaphore lag = new Semaphore(LAG_MAX);
    private static final Semaphore prefetch = new Semaphore(PREFETCH);
    private static final AtomicLong sent = new AtomicLong();
    private static final AtomicLong confirmed = new AtomicLong();
    private static final AtomicLong duplicates = new AtomicLong();
    private static final AtomicLong failedCalls = new AtomicLong();
    private static volatile Throwable lastFailure;
    private static volatile long countedFrom = Long.MAX_VALUE;
    private static volatile boolean isOver;

    private interface Step {
        void run() throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> exitWith(error));
        ClientConfiguration configuration = ClientConfiguration.newBuilder()
            .setEndpoints(arguments[0]).enableSsl(false).setRequestTimeout(REQUEST_TIMEOUT).build();
        // RocketMQ's proxy accepts no shorter wait.
        SimpleConsumer consumer = SDK.newSimpleConsumerBuilder().setClientConfiguration(configuration)
            .setConsumerGroup(TOPIC + "-readers").setAwaitDuration(Duration.ofSeconds(5))
            .setSubscriptionExpressions(Map.of(TOPIC, FilterExpression.SUB_ALL)).build();
        // A new group of RocketMQ may start at the end of the topic, so it receives once before anything is sent.
        for (int attempt = 1; !receive(consumer); attempt++) {
            if (attempt == 5) {
                throw new IllegalStateException("cannot receive", lastFailure);
            }
        }
        for (int i = 0; i < RECEIVERS; i++) {
            repeat(() -> receive(consumer));
        }
        for (int i = 0; i < PRODUCERS; i++) {
            Producer producer = SDK.newProducerBuilder().setClientConfiguration(configuration).setTopics(TOPIC).build();
            Semaphore inFlight = new Semaphore(IN_FLIGHT);
            repeat(() -> send(producer, inFlight));
        }
        List<String> pids = List.of(arguments).subList(3, arguments.length);
        TimeUnit.SECONDS.sleep(Long.parseLong(arguments[1]));
        double cpuBefore = cpuSeconds(pids);
        long confirmedBefore = confirmed.get();
        long failedBefore = failedCalls.get();
        countedFrom = System.nanoTime();
        TimeUnit.SECONDS.sleep(Long.parseLong(arguments[2]));
        long messages = confirmed.get() - confirmedBefore;
        double seconds = (System.nanoTime() - countedFrom) / 1e9;
        double cpu = cpuSeconds(pids) - cpuBefore;
        long failed = failedCalls.get() - failedBefore;
        isOver = true;
        // Each permit returns when a message has arrived and its acknowledgement has ended.
        for (int i = 0; i < LAG_MAX; i++) {
            if (!lag.tryAcquire(SILENCE_MAX.toSeconds(), TimeUnit.SECONDS)) {
                throw new IllegalStateException(underWay.size() + " of " + sent + " messages are missing", lastFailure);
            }
        }
        long[] sorted = latencies.stream().mapToLong(Long::longValue).sorted().toArray();
        if (messages == 0 || sorted.length == 0) {
            throw new IllegalStateException(
                "no message passed during the measurement; raise --duration or --jvm-warm-up", lastFailure);
        }
        System.out.printf(Locale.ROOT, "{\"messages\":%d,\"seconds\":%f,\"messages_per_second\":%f,\"duplicates\":%d,"
            + "\"failed_calls\":%d,\"is_overloaded\":false,\"cpu_seconds_per_million\":%f,"
            + "\"latency\":{\"p50_us\":%f,\"p99_us\":%f,\"p999_us\":%f,\"max_us\":%f}}%n",
            messages, seconds, messages / seconds, duplicates.get(), failed, cpu / messages * 1e6,
            micros(sorted, 0.5), micros(sorted, 0.99), micros(sorted, 0.999), micros(sorted, 1));
        Runtime.getRuntime().halt(0);
    }

    private static void send(Producer producer, Semaphore inFlight) throws Exception {
        inFlight.acquire();
        lag.acquire();
        if (isOver) {
            // The slot stays taken, so this thread soon waits for good.
            lag.release();
            return;
        }
        long number = sent.getAndIncrement();
        byte[] body = new byte[MESSAGE_BYTES];
        Arrays.fill(body, (byte) '.');
        ByteBuffer.wrap(body).putLong(number);
        underWay.put(number, System.nanoTime());
        store(producer, SDK.newMessageBuilder().setTopic(TOPIC).setBody(body).build(), inFlight);
    }

    private static void store(Producer producer, Message message, Semaphore inFlight) {
        producer.sendAsync(message).whenComplete((receipt, error) -> {
            if (succeeded(error)) {
                inFlight.release();
            } else {
                store(producer, message, inFlight);
            }
        });
    }

    private static boolean receive(SimpleConsumer consumer) throws InterruptedException {
        prefetch.acquire(BATCH);
        List<MessageView> messages;
        try {
            messages = consumer.receive(BATCH, LEASE);
        } catch (ClientException | RuntimeException error) {
            prefetch.release(BATCH);
            return succeeded(error);
        }
        long now = System.nanoTime();
        prefetch.release(BATCH - messages.size());
        for (MessageView message : messages) {
            ByteBuffer body = message.getBody();
            long number = body.remaining() == MESSAGE_BYTES ? body.getLong() : -1;
            if (number < 0 || number >= sent.get()) {
                throw new IllegalStateException("received a message that this run did not send");
            }
            Long sentAt = underWay.remove(number);
            if (sentAt == null) {
                duplicates.incrementAndGet();
            } else if (sentAt >= countedFrom) {
                latencies.add(now - sentAt);
            }
            consumer.ackAsync(message).whenComplete((nothing, error) -> {
                prefetch.release();
                boolean isConfirmed = succeeded(error);
                if (sentAt != null) {
                    confirmed.addAndGet(isConfirmed ? 1 : 0);
                    lag.release();
                }
            });
        }
        return true;
    }

    private static void repeat(Step step) {
        new Thread(() -> {
            try {
                while (true) {
                    step.run();
                }
            } catch (Exception error) {
                exitWith(error);
            }
        }).start();
    }

    private static boolean succeeded(Throwable error) {
        if (error != null) {
            failedCalls.incrementAndGet();
            lastFailure = error;
        }
        return error == null;
    }

    private static void exitWith(Throwable error) {
        System.err.println(error + (error.getCause() == null ? "" : "; cause: " + error.getCause()));
        Runtime.getRuntime().halt(1);
    }

    private static double cpuSeconds(List<String> pids) {
        return pids.stream().map(pid -> ProcessHandle.of(Long.parseLong(pid)).orElseThrow().info())
            .mapToLong(info -> info.totalCpuDuration().orElseThrow().toMillis()).sum() / 1e3;
    }

    private static double micros(long[] sortedNanos, double quantile) {
        return sortedNanos[(int) Math.ceil(quantile * sortedNanos.length) - 1] / 1e3;
    }
}
