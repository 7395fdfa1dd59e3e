import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.store.OffsetStore;
import org.apache.rocketmq.client.consumer.store.ReadOffsetType;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/**
 * An application that moves between clusters. It runs one command per line of standard input, prints "done" after
 * each, and prints "got TOPIC KEY RECONSUME_TIMES" for each delivery.
 */
public class Moving implements TransactionListener {
    private static final String TOPIC = "orders";
    private static final int QUEUES = 2;

    private final Map<String, TransactionMQProducer> producers = new HashMap<>();
    private volatile LocalTransactionState outcome = LocalTransactionState.UNKNOW;
    private DefaultMQPushConsumer consumer;

    public static void main(String[] arguments) {
        try (BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8))) {
            Moving application = new Moving();
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                application.run(line.split(" "));
                System.out.println("done");
            }
        } catch (Exception failure) {
            failure.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private void run(String[] words) throws Exception {
        switch (words[0]) {
            // The first send creates the topic.
            case "send" -> {
                for (int at = 2; at < words.length; at++) {
                    producer(words[1]).send(message(words[at]), (queues, message, index) -> {
                        MessageQueue first = queues.get(0);
                        return new MessageQueue(TOPIC, first.getBrokerName(), (Integer) index % QUEUES);
                    }, at);
                }
            }
            case "begin" -> producer(words[1]).sendMessageInTransaction(message(words[2]), null);
            case "commit" -> outcome = LocalTransactionState.COMMIT_MESSAGE;
            case "consume" -> consume(words[1], words[2].equals("failing"));
            case "stop" -> stop();
            default -> throw new IllegalArgumentException("unknown command " + words[0]);
        }
    }

    /** The body is long enough for the client to compress it. */
    private static Message message(String key) {
        Message message = new Message(TOPIC, "tag", key, key.repeat(5000).getBytes(StandardCharsets.UTF_8));
        message.putUserProperty("colour", "red");
        return message;
    }

    private TransactionMQProducer producer(String nameServers) throws Exception {
        if (!producers.containsKey(nameServers)) {
            TransactionMQProducer producer = new TransactionMQProducer("shop");
            producer.setNamesrvAddr(nameServers);
            producer.setInstanceName("producer-" + producers.size());
            producer.setDefaultTopicQueueNums(QUEUES);
            producer.setSendMsgTimeout(30_000);
            producer.setHeartbeatBrokerInterval(1000);
            producer.setTransactionListener(this);
            producer.start();
            awaitRoute(producer);
            producers.put(nameServers, producer);
        }
        return producers.get(nameServers);
    }

    /** A send gives the name server only 3 s, which a server that has just started may exceed. */
    private static void awaitRoute(TransactionMQProducer producer) throws Exception {
        long deadline = System.currentTimeMillis() + 60_000;
        while (!hasRoute(producer, TOPIC) && !hasRoute(producer, "TBW102")) {
            if (System.currentTimeMillis() > deadline) {
                throw new IllegalStateException("no route after 60 s");
            }
            Thread.sleep(100);
        }
    }

    private static boolean hasRoute(TransactionMQProducer producer, String topic) {
        try {
            return !producer.fetchPublishMessageQueues(topic).isEmpty();
        } catch (MQClientException none) {
            return false;
        }
    }

    /** A failing consumer retries the message "retried" and gives up on the message "dead". */
    private void consume(String nameServers, boolean isFailing) throws Exception {
        consumer = new DefaultMQPushConsumer("billing");
        consumer.setNamesrvAddr(nameServers);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setPollNameServerInterval(1000);
        consumer.setAwaitTerminationMillisWhenShutdown(30_000);
        consumer.subscribe(TOPIC, "tag");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            MessageExt message = messages.get(0);
            String key = message.getKeys();
            boolean isWhole = new String(message.getBody(), StandardCharsets.UTF_8).equals(key.repeat(5000));
            System.out.println("got " + message.getTopic() + " " + (isWhole ? key : "damaged") + " "
                + message.getReconsumeTimes());
            context.setDelayLevelWhenNextConsume(key.equals("dead") ? -1 : 2);
            boolean fails = isFailing && (key.equals("retried") || key.equals("dead"));
            return fails ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
    }

    /** A shutdown alone commits with one-way requests, so it does not guarantee that the broker has the offsets. */
    @SuppressWarnings("deprecation")
    private void stop() throws Exception {
        OffsetStore offsets = consumer.getDefaultMQPushConsumerImpl().getOffsetStore();
        for (MessageQueue queue : consumer.fetchSubscribeMessageQueues(TOPIC)) {
            long end = consumer.maxOffset(queue);
            while (offsets.readOffset(queue, ReadOffsetType.READ_FROM_MEMORY) < end) {
                Thread.sleep(20);
            }
            offsets.updateConsumeOffsetToBroker(queue, end, false);
        }
        consumer.shutdown();
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
        return outcome;
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return outcome;
    }
}
