import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import org.slf4j.LoggerFactory;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.cloud.stream.function.StreamBridge;
import org.springframework.context.annotation.Bean;
import org.springframework.messaging.support.MessageBuilder;

/** One application of Spring Cloud Stream uses the Kafka binder and the RocketMQ binder. */
@EnableAutoConfiguration
public class SpringCheck {
    private static final List<String> KEYS = List.of("a", "b", "c", "d");
    private static final Map<String, List<String>> RECEIVED = new ConcurrentHashMap<>();
    private static final Map<String, Object> SETTINGS = new HashMap<>();
    private static StreamBridge bridge;

    @Bean Consumer<String> kafkaOrdered() { return listener("kafkaOrdered"); }
    @Bean Consumer<String> kafkaFailing() { return listener("kafkaFailing"); }
    @Bean Consumer<String> rocketmqOrdered() { return listener("rocketmqOrdered"); }
    @Bean Consumer<String> rocketmqFailing() { return listener("rocketmqFailing"); }
    @Bean Consumer<String> rocketmqTagged() { return listener("rocketmqTagged"); }

    private static Consumer<String> listener(String name) {
        return body -> {
            RECEIVED.get(name).add(body);
            if (body.equals("poison")) {
                throw new IllegalStateException("the planned failure");
            }
        };
    }

    public static void main(String[] arguments) {
        ((Logger) LoggerFactory.getLogger("ROOT")).setLevel(Level.WARN);
        Check.run(() -> {
            bridge = start();
            for (String name : List.of("kafkaOrdered", "rocketmqOrdered")) {
                for (int number = 0; number < 10; number++) {
                    for (String key : KEYS) {
                        send(name, key + number, Map.of("key", key));
                    }
                }
                var received = await(name, 10 * KEYS.size());
                for (String key : KEYS) {
                    Check.expect(name + " gets the messages of key " + key + " once and in order",
                        received.stream().filter(body -> body.startsWith(key)).toList(),
                        IntStream.range(0, 10).mapToObj(number -> key + number).toList());
                }
                Check.expect(name + " uses both partitions", Check.read(Check.PREFIX + name, "read_committed").stream()
                    .map(record -> record.partition()).distinct().count(), 2L);
            }

            send("kafkaFailing", "poison", Map.of());
            Check.until("the dead letter", () -> !Check.read(Check.PREFIX + "dead", "read_committed").isEmpty());
            Check.expect("the Kafka binder writes the JSON payload as a dead letter",
                Check.read(Check.PREFIX + "dead", "read_committed").stream().map(record -> record.value()).toList(),
                List.of("\"poison\""));

            send("rocketmqFailing", "poison", Map.of());
            Check.expect("the broker redelivers a failed message twice", await("rocketmqFailing", 3),
                List.of("poison", "poison", "poison"));

            send("rocketmqTagged", "other", Map.of("TAGS", "other"));
            send("rocketmqTagged", "wanted", Map.of("TAGS", "wanted"));
            await("rocketmqTagged", 1);
            long sent = System.currentTimeMillis();
            send("rocketmqTagged", "delayed", Map.of("TAGS", "wanted", "DELAY", 2));
            Check.expect("the tag filter applies", await("rocketmqTagged", 2), List.of("wanted", "delayed"));
            Check.expect("delay level 2 takes at least 5 s", System.currentTimeMillis() - sent >= 5_000, true);
            Check.expect("no further attempt follows", RECEIVED.get("rocketmqFailing").size(), 3);
        });
    }

    private static StreamBridge start() throws Exception {
        set("kafka.binder.brokers", Check.BOOTSTRAP);
        set("rocketmq.binder.name-server", Check.NAME_SERVER);
        for (String binder : List.of("kafka", "rocketmq")) {
            bind(binder, binder + "Ordered");
            bind(binder, binder + "Failing");
            set("bindings." + binder + "Ordered-out-0.producer.partition-key-expression", "headers['key']");
            set("bindings." + binder + "Ordered-out-0.producer.partition-count", 2);
        }
        bind("rocketmq", "rocketmqTagged");
        set("kafka.binder.min-partition-count", 2);
        set("kafka.bindings.kafkaFailing-in-0.consumer.enable-dlq", true);
        set("kafka.bindings.kafkaFailing-in-0.consumer.dlq-name", Check.PREFIX + "dead");
        set("rocketmq.bindings.rocketmqOrdered-in-0.consumer.push.orderly", true);
        set("rocketmq.bindings.rocketmqFailing-in-0.consumer.push.max-reconsume-times", 2);
        set("rocketmq.bindings.rocketmqFailing-in-0.consumer.push.delay-level-when-next-consume", 1);
        set("rocketmq.bindings.rocketmqTagged-in-0.consumer.subscription", "wanted");
        SETTINGS.putAll(Map.of("spring.cloud.function.definition", String.join(";", RECEIVED.keySet()),
            "spring.main.banner-mode", "off", "logging.level.root", "warn"));
        return new SpringApplicationBuilder(SpringCheck.class).properties(SETTINGS).run().getBean(StreamBridge.class);
    }

    /** Binds a listener and an output to a topic of the same name. */
    private static void bind(String binder, String name) throws Exception {
        RECEIVED.put(name, new CopyOnWriteArrayList<>());
        for (String binding : List.of(name + "-in-0", name + "-out-0")) {
            set("bindings." + binding + ".binder", binder);
            set("bindings." + binding + ".destination", Check.PREFIX + name);
        }
        set("bindings." + name + "-in-0.group", Check.PREFIX + name);
        set("bindings." + name + "-in-0.consumer.max-attempts", 1);
        // Only the Kafka binder creates its topics.
        if (binder.equals("rocketmq")) {
            Check.createTopic(name, 2);
            set("rocketmq.bindings." + name + "-out-0.producer.group", Check.PREFIX + name);
            set("rocketmq.bindings." + name + "-out-0.producer.send-msg-timeout", 30_000);
        }
    }

    private static void set(String key, Object value) {
        SETTINGS.put("spring.cloud.stream." + key, value);
    }

    private static void send(String name, String body, Map<String, ?> headers) {
        if (!bridge.send(name + "-out-0", MessageBuilder.withPayload(body).copyHeaders(headers).build())) {
            throw new AssertionError("sending " + body + " to " + name + " failed");
        }
    }

    private static List<String> await(String name, int count) throws Exception {
        Check.until(count + " messages for " + name, () -> RECEIVED.get(name).size() >= count);
        return new ArrayList<>(RECEIVED.get(name));
    }
}
