// Unmodified RocketMQ 4 clients under steady load, for gaps.py. For each line on standard input the program waits until
// every client works and has caught up, and then prints one line of JSON about the time since the previous line.
//
// Arguments: the name servers, the send timeout and the route refresh interval in milliseconds.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

public class Gaps {
    static final int QUEUES = 2;
    static final long SEND_INTERVAL_MS = 25;
    static final long RECOVERY_MS = 150_000;
    static final List<Client> CLIENTS = new ArrayList<>();
    static String[] arguments;

    static long now() {
        return System.nanoTime() / 1_000_000;
    }

    /** What one client has done. A consumer's gap is that of its slowest queue. */
    static class Client {
        final String name;
        final Client source;
        final int lanes;
        final Map<Integer, Long> lastSuccess = new HashMap<>();
        final Map<Integer, Long> highest = new HashMap<>();
        final Set<Long> done = new HashSet<>();
        /** A failed send may be stored at any later time, so it has no place in the order. */
        final Set<Long> abandoned = ConcurrentHashMap.newKeySet();
        long gap, failed, duplicates, reordered;

        Client(String name, Client source) {
            this.name = name;
            this.source = source;
            lanes = source == null ? 1 : QUEUES;
            CLIENTS.add(this);
        }

        synchronized void succeeded(int lane, long number, boolean isOrdered) {
            Long previous = lastSuccess.put(lane, now());
            if (previous != null) {
                gap = Math.max(gap, now() - previous);
            }
            if (!done.add(number)) {
                duplicates++;
            } else if (isOrdered && !source.abandoned.contains(number) && highest.merge(lane, number, Math::max) > number) {
                reordered++;
            }
        }

        synchronized void failed(long number, Exception error) {
            abandoned.add(number);
            if (failed++ == 0) {
                System.err.println(name + ": " + error);
            }
        }

        synchronized Set<Long> done() {
            return new HashSet<>(done);
        }

        synchronized boolean worksSince(long time) {
            return lastSuccess.size() == lanes && lastSuccess.values().stream().allMatch(at -> at > time);
        }

        synchronized long missing(Set<Long> acknowledged) {
            return acknowledged.stream().filter(number -> !done.contains(number)).count();
        }

        synchronized String report(long since, Set<Long> acknowledged) {
            String text = String.format(
                "\"%s\": {\"works\": %b, \"gap_ms\": %d, \"failed\": %d, \"missing\": %d, \"duplicates\": %d, \"reordered\": %d}",
                name, worksSince(since), gap, failed, missing(acknowledged), duplicates, reordered);
            gap = failed = duplicates = reordered = 0;
            return text;
        }
    }

    static void configure(ClientConfig client, String name) {
        client.setNamesrvAddr(arguments[0]);
        // Each client has its own connections.
        client.setInstanceName(name);
        client.setPollNameServerInterval(Integer.parseInt(arguments[2]));
    }

    static Client produce(String name, String topic, boolean isOrdered) throws Exception {
        Client client = new Client(name, null);
        DefaultMQProducer producer = new DefaultMQProducer(name);
        configure(producer, name);
        producer.setSendMsgTimeout(Integer.parseInt(arguments[1]));
        producer.start();
        new Thread(() -> {
            for (long number = 0; ; number++) {
                try {
                    Thread.sleep(SEND_INTERVAL_MS);
                    Message message = new Message(topic, Long.toString(number).getBytes());
                    if (isOrdered) {
                        producer.send(message, (queues, sent, key) -> queues.get((int) key), (int) (number % QUEUES));
                    } else {
                        producer.send(message);
                    }
                    client.succeeded(0, number, false);
                } catch (Exception error) {
                    client.failed(number, error);
                }
            }
        }).start();
        return client;
    }

    static void consume(String name, String topic, Client source, boolean isOrdered) throws Exception {
        Client client = new Client(name, source);
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(name);
        configure(consumer, name);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        java.util.function.Consumer<List<MessageExt>> note = messages -> messages.forEach(message -> {
            long number = Long.parseLong(new String(message.getBody()));
            client.succeeded(message.getQueueId(), number, isOrdered);
        });
        if (isOrdered) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                note.accept(messages);
                return ConsumeOrderlyStatus.SUCCESS;
            });
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                note.accept(messages);
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        consumer.start();
    }

    static String report() throws Exception {
        long since = now();
        Map<Client, Set<Long>> due = new HashMap<>();
        for (Client client : CLIENTS) {
            due.put(client, client.source == null ? Set.of() : client.source.done());
        }
        while (now() - since < RECOVERY_MS
            && !CLIENTS.stream().allMatch(client -> client.worksSince(since) && client.missing(due.get(client)) == 0)) {
            Thread.sleep(50);
        }
        return CLIENTS.stream().map(client -> client.report(since, due.get(client))).collect(Collectors.joining(", ", "{", "}"));
    }

    public static void main(String[] given) {
        arguments = given;
        try {
            Client plain = produce("producer", "plain", false);
            Client ordered = produce("ordered-producer", "ordered", true);
            consume("consumer", "plain", plain, false);
            consume("orderly-consumer", "ordered", ordered, true);
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
            while (input.readLine() != null) {
                System.out.println(report());
            }
        } catch (Exception error) {
            error.printStackTrace();
        }
        Runtime.getRuntime().halt(0);
    }
}
