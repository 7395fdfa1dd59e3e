import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.exception.RemotingException;
import org.apache.rocketmq.tools.command.MQAdminStartup;

/** What push consumers of RocketMQ 4 share: queues, their order, and what failed. Its argument is the list of name servers. */
final class Sharing {
    /** Of its topic, and of its groups with something behind it. */
    private static final String NAME = System.getProperty("name", "sharing-java");
    static final int KEYS = 8;
    private static final long PATIENCE_S = 90;

    private final String servers;
    private final DefaultMQProducer producer;
    /** The next number of each key. */
    private int next;
    /** Of the first message that was sent. */
    private String firstId;

    private Sharing(String servers) throws Exception {
        this.servers = servers;
        producer = new DefaultMQProducer(NAME + "-writers", Case.signed(), true, null);
        producer.setNamesrvAddr(servers);
        producer.start();
    }

    /** Messages of one key are in one queue, in their order. The client does not repeat such a send by itself. */
    private void send(int key, int number) throws Exception {
        Message message = new Message(NAME, (key + ":" + number).getBytes(StandardCharsets.UTF_8));
        boolean isSent = comes(() -> {
            try {
                SendResult result =
                    producer.send(message, (queues, sent, of) -> queues.get((Integer) of % queues.size()), key);
                firstId = firstId == null ? result.getMsgId() : firstId;
                return true;
            } catch (RemotingException | MQBrokerException | MQClientException thrown) {
                System.err.println(thrown);
                return false;
            }
        });
        if (!isSent) {
            throw new IllegalStateException(key + ":" + number + " could not be sent");
        }
    }

    private void sendToEach() throws Exception {
        for (int key = 0; key < KEYS; key++) {
            send(key, next);
        }
        next++;
    }

    String name(String ofGroup) {
        return NAME + "-" + ofGroup;
    }

    /** How many messages of each key there are. */
    int sent() {
        return next;
    }

    /** What a command of {@code mqadmin} prints. */
    String tool(String... arguments) {
        PrintStream before = System.out;
        ByteArrayOutputStream printed = new ByteArrayOutputStream();
        System.setOut(new PrintStream(printed, true, StandardCharsets.UTF_8));
        try {
            String[] all = Arrays.copyOf(arguments, arguments.length + 2);
            all[arguments.length] = "-n";
            all[arguments.length + 1] = servers;
            MQAdminStartup.main0(all, null);
        } finally {
            System.setOut(before);
        }
        return printed.toString(StandardCharsets.UTF_8);
    }

    /** Consumers of the group that leave it to the server are handed messages from now on. */
    void setPop(String group) {
        String set = tool("setConsumeMode", "-c", "ledgermq", "-t", NAME, "-g", group, "-m", "POP", "-q", "8");
        if (!set.contains("success") || set.contains("Exception")) {
            throw new IllegalStateException(set);
        }
    }

    DefaultMQPushConsumer consumer(String group, String name) throws Exception {
        // Those of one group write what they do.
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(
            group, Case.signed(), new AllocateMessageQueueAveragely(), group.endsWith("-readers"), null);
        consumer.setNamesrvAddr(servers);
        consumer.setInstanceName(name);
        consumer.setPollNameServerInterval(2000);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(NAME, "*");
        return consumer;
    }

    static String body(MessageExt message) {
        return new String(message.getBody(), StandardCharsets.UTF_8);
    }

    static boolean comes(Callable<Boolean> what) throws Exception {
        long ends = System.nanoTime() + TimeUnit.SECONDS.toNanos(PATIENCE_S);
        while (!what.call()) {
            if (System.nanoTime() > ends) {
                return false;
            }
            Thread.sleep(50);
        }
        return true;
    }

    /** Two consumers; each has seen something, both everything, and what failed came again. */
    private String divides() throws Exception {
        Map<String, Set<String>> seen = new ConcurrentHashMap<>();
        List<String> again = new ArrayList<>();
        List<DefaultMQPushConsumer> consumers = new ArrayList<>();
        for (String name : List.of("a", "b")) {
            DefaultMQPushConsumer consumer = consumer(NAME + "-readers", name);
            seen.put(name, ConcurrentHashMap.newKeySet());
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                for (MessageExt message : messages) {
                    if (body(message).equals("0:0") && message.getReconsumeTimes() == 0) {
                        context.setDelayLevelWhenNextConsume(1);
                        return ConsumeConcurrentlyStatus.RECONSUME_LATER;
                    }
                    if (message.getReconsumeTimes() > 0) {
                        synchronized (again) {
                            again.add(message.getTopic() + " " + body(message) + " " + message.getReconsumeTimes());
                        }
                    }
                    seen.get(name).add(body(message));
                }
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
            consumer.start();
            consumers.add(consumer);
        }
        boolean both = comes(() -> {
            sendToEach();
            return seen.values().stream().noneMatch(Set::isEmpty);
        });
        boolean all = comes(() -> {
            Set<String> together = ConcurrentHashMap.newKeySet();
            seen.values().forEach(together::addAll);
            return together.size() == KEYS * next;
        });
        consumers.forEach(DefaultMQPushConsumer::shutdown);
        if (!both || !all) {
            return "of " + KEYS * next + " messages came " + seen.get("a").size() + " and " + seen.get("b").size();
        }
        return again.contains(NAME + " 0:0 1") ? null : "what failed came as " + again;
    }

    /** Every broadcasting consumer gets everything. */
    private String broadcasts() throws Exception {
        Map<String, Set<String>> seen = new ConcurrentHashMap<>();
        List<DefaultMQPushConsumer> consumers = new ArrayList<>();
        for (String name : List.of("c", "d")) {
            DefaultMQPushConsumer consumer = consumer(NAME + "-listeners", name);
            // The enum is in another package since version 5.
            consumer.setMessageModel(consumer.getMessageModel().valueOf("BROADCASTING"));
            seen.put(name, ConcurrentHashMap.newKeySet());
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                messages.forEach(message -> seen.get(name).add(body(message)));
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
            consumer.start();
            consumers.add(consumer);
        }
        boolean all = comes(() -> seen.values().stream().allMatch(of -> of.contains("0:0") && of.contains("7:0")));
        consumers.forEach(DefaultMQPushConsumer::shutdown);
        return all ? null : seen.toString();
    }

    /** Two consumers keep the order of each key, and never have a key at the same time, whoever leads. */
    private String keepsOrder() throws Exception {
        Order order = new Order();
        List<DefaultMQPushConsumer> consumers = new ArrayList<>();
        for (String name : List.of("e", "f")) {
            DefaultMQPushConsumer consumer = consumer(name("in-order"), name);
            // The server may say what it likes: such a consumer takes queues.
            if (Popping.set(consumer, "setClientRebalance", false) && consumers.isEmpty()) {
                setPop(name("in-order"));
            }
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                messages.forEach(message -> order.consume(name, message));
                return ConsumeOrderlyStatus.SUCCESS;
            });
            consumer.start();
            consumers.add(consumer);
        }
        Callable<Boolean> hasAll = () -> order.hasAll(KEYS, next);
        boolean begun = comes(hasAll);
        Future<String> fault = Case.fault();
        while (!fault.isDone()) {
            sendToEach();
            Thread.sleep(20);
        }
        boolean all = comes(hasAll);
        consumers.forEach(DefaultMQPushConsumer::shutdown);
        if (!begun || !all) {
            return "the last is " + (next - 1) + ", and " + order + " came";
        }
        return order.fault();
    }

    /** The first message was sent, and consumed at the second time. */
    private String isTraced() throws Exception {
        String[] printed = new String[1];
        boolean isThere = comes(() -> {
            printed[0] = tool("queryMsgTraceById", "-i", firstId);
            return printed[0].contains(NAME + "-writers") && printed[0].split(NAME + "-readers").length > 2;
        });
        return isThere ? null : printed[0];
    }

    public static void main(String[] arguments) throws Exception {
        // Otherwise offsets of broadcasting consumers go to the home of whoever runs this.
        System.setProperty("rocketmq.client.localOffsetStoreDir", Files.createTempDirectory("offsets").toString());
        System.setProperty("rocketmq.client.rebalance.waitInterval", "2000");
        Sharing sharing = new Sharing(arguments[0]);
        Case.run("consumers divide the queues, and what failed comes again", sharing::divides);
        Case.run("every broadcasting consumer gets all", sharing::broadcasts);
        Popping popping = new Popping(sharing);
        boolean pops = Popping.set(new DefaultMQPushConsumer("none"), "setClientRebalance", false);
        if (pops) {
            Case.run("messages are handed out by the server", popping::start);
        }
        Case.run("order is kept while a leader dies", sharing::keepsOrder);
        if (pops) {
            Case.run("what is handed out misses nothing while a leader dies", popping::ends);
        }
        Case.run("a message is traced", sharing::isTraced);
        Runtime.getRuntime().halt(0);
    }
}
