import java.nio.charset.StandardCharsets;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** What users of the client of RocketMQ 4 do. Its argument is the list of name servers. */
final class Remoting {
    /** Of its topic, and of its groups with something behind it. */
    private static final String NAME = System.getProperty("name", "remoting-java");
    /** Long enough to be compressed by the client. */
    private static final String LONG = "0123456789".repeat(2_000);

    private Remoting() {
    }

    private static Message message(String body) {
        Message message = new Message(NAME, "paid", "order-1 of-today", body.getBytes(StandardCharsets.UTF_8));
        message.putUserProperty("amount", "5");
        return message;
    }

    /** One queue, in which the order of sends is that of messages. */
    private static MessageQueue chosen(List<MessageQueue> queues, Message message, Object key) {
        return queues.get(Math.floorMod(key.hashCode(), queues.size()));
    }

    private static String sends(DefaultMQProducer producer, Set<String> sent) throws Exception {
        SendResult first = producer.send(message("first"), Remoting::chosen, "key");
        SendResult second = producer.send(message("second"), Remoting::chosen, "key");
        if (first.getSendStatus() != SendStatus.SEND_OK || !first.getMessageQueue().equals(second.getMessageQueue())
            || second.getQueueOffset() <= first.getQueueOffset()) {
            return first + " and " + second;
        }
        producer.send(message(LONG));
        Message delayed = message("delayed");
        delayed.setDelayTimeLevel(1);
        producer.send(delayed);
        producer.send(List.of(message("batch-1"), message("batch-2")));
        producer.sendOneway(message("one-way"));
        CountDownLatch answered = new CountDownLatch(1);
        producer.send(message("asynchronous"), new SendCallback() {
            @Override
            public void onSuccess(SendResult result) {
                answered.countDown();
            }

            @Override
            public void onException(Throwable thrown) {
                thrown.printStackTrace();
            }
        });
        sent.addAll(List.of("first", "second", LONG, "delayed", "batch-1", "batch-2", "one-way", "asynchronous"));
        return answered.await(10, TimeUnit.SECONDS) ? null : "an asynchronous send got no answer";
    }

    /** One transaction that is committed, one that is rolled back, one of which the producer is asked. */
    private static String transacts(String servers, Set<String> sent) throws Exception {
        TransactionMQProducer producer = new TransactionMQProducer(NAME + "-transactions", Case.signed());
        producer.setNamesrvAddr(servers);
        CountDownLatch asked = new CountDownLatch(1);
        producer.setTransactionListener(new TransactionListener() {
            @Override
            public LocalTransactionState executeLocalTransaction(Message message, Object outcome) {
                return (LocalTransactionState) outcome;
            }

            @Override
            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                boolean isOpen = "asked".equals(new String(message.getBody(), StandardCharsets.UTF_8));
                asked.countDown();
                return isOpen ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
            }
        });
        // It stays: its answer goes out after this method has returned.
        producer.start();
        producer.sendMessageInTransaction(message("committed"), LocalTransactionState.COMMIT_MESSAGE);
        producer.sendMessageInTransaction(message("rolled back"), LocalTransactionState.ROLLBACK_MESSAGE);
        producer.sendMessageInTransaction(message("asked"), LocalTransactionState.UNKNOW);
        sent.addAll(List.of("committed", "asked"));
        return asked.await(30, TimeUnit.SECONDS) ? null : "nobody asked for the outcome";
    }

    /** What a consumer answers comes back to who asked. */
    private static String asks(String servers, DefaultMQProducer producer) throws Exception {
        DefaultMQPushConsumer answers =
            new DefaultMQPushConsumer(NAME + "-answerers", Case.signed(), new AllocateMessageQueueAveragely());
        answers.setNamesrvAddr(servers);
        answers.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        answers.subscribe(NAME + "-questions", "*");
        answers.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (MessageExt message : messages) {
                String answer = "answer to " + new String(message.getBody(), StandardCharsets.UTF_8);
                try {
                    producer.send(MessageUtil.createReplyMessage(message, answer.getBytes(StandardCharsets.UTF_8)));
                } catch (Exception thrown) {
                    thrown.printStackTrace();
                    return ConsumeConcurrentlyStatus.RECONSUME_LATER;
                }
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        answers.start();
        try {
            Message question = new Message(NAME + "-questions", "question".getBytes(StandardCharsets.UTF_8));
            String answer = new String(producer.request(question, 30_000).getBody(), StandardCharsets.UTF_8);
            return answer.equals("answer to question") ? null : "the answer is " + answer;
        } finally {
            answers.shutdown();
        }
    }

    /** The client does not repeat this by itself, and one of its name servers died with the leader. */
    private static Collection<MessageQueue> queues(DefaultLitePullConsumer consumer) throws Exception {
        for (int tries = 1;; tries++) {
            try {
                return consumer.fetchMessageQueues(NAME);
            } catch (MQClientException thrown) {
                if (tries == 10) {
                    throw thrown;
                }
                thrown.printStackTrace();
            }
        }
    }

    /** Reads from where the group is until all of them are there, and commits. */
    private static String reads(String servers, Set<String> expected) throws Exception {
        DefaultLitePullConsumer consumer = new DefaultLitePullConsumer(NAME + "-readers", Case.signed());
        consumer.setNamesrvAddr(servers);
        consumer.setAutoCommit(false);
        consumer.start();
        try {
            consumer.assign(queues(consumer));
            Set<String> missing = new LinkedHashSet<>(expected);
            Set<String> seen = new HashSet<>();
            Map<String, Long> offsets = new HashMap<>();
            Map<String, Integer> numbers = new HashMap<>();
            long ends = System.nanoTime() + TimeUnit.SECONDS.toNanos(60);
            while (!missing.isEmpty() && System.nanoTime() < ends) {
                for (MessageExt message : consumer.poll(1000)) {
                    String fault = fault(message, expected, seen, offsets, numbers);
                    if (fault != null) {
                        return fault;
                    }
                    missing.remove(new String(message.getBody(), StandardCharsets.UTF_8));
                }
            }
            consumer.commitSync();
            return missing.isEmpty() ? null : missing.size() + " are missing: " + missing;
        } finally {
            consumer.shutdown();
        }
    }

    /** What is wrong with a message, if anything. */
    private static String fault(MessageExt message, Set<String> expected, Set<String> seen,
        Map<String, Long> offsets, Map<String, Integer> numbers) {
        String body = new String(message.getBody(), StandardCharsets.UTF_8);
        String queue = message.getBrokerName() + " " + message.getQueueId();
        Long before = offsets.put(queue, message.getQueueOffset());
        if (before != null && before >= message.getQueueOffset()) {
            return queue + " gave " + message.getQueueOffset() + " after " + before;
        }
        if (!"paid".equals(message.getTags()) || !"order-1 of-today".equals(message.getKeys())
            || !"5".equals(message.getUserProperty("amount"))) {
            return "other properties came: " + message.getProperties();
        }
        if (!expected.contains(body)) {
            return "was committed before: " + message;
        }
        // The client repeats a send at the next broker name, which cannot know of the first try.
        if (!seen.add(message.getBrokerName() + " " + body)) {
            return "twice: " + message;
        }
        if (body.startsWith("through-")) {
            Integer number = Integer.valueOf(body.substring("through-".length()));
            Integer last = numbers.put(queue, number);
            if (last != null && last >= number) {
                return queue + " has " + number + " after " + last;
            }
        }
        return null;
    }

    /** Sends until the harness says that the fault is over. Every send succeeds: the client repeats by itself. */
    private static String sendsThrough(DefaultMQProducer producer, Set<String> sent) throws Exception {
        producer.setSendMsgTimeout(3_000);
        Future<String> fault = Case.fault();
        int count = 0;
        while (!fault.isDone()) {
            String body = "through-" + count++;
            producer.send(message(body));
            sent.add(body);
            Thread.sleep(5);
        }
        return count > 0 ? null : "nothing was sent meanwhile";
    }

    public static void main(String[] arguments) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer(NAME + "-writers", Case.signed());
        producer.setNamesrvAddr(arguments[0]);
        // What a virtual machine does at its start can take longer than the usual 3 s for a send.
        producer.setSendMsgTimeout(15_000);
        producer.start();
        Set<String> before = new LinkedHashSet<>();
        Set<String> through = new LinkedHashSet<>();
        Case.run("messages of every kind are sent", () -> sends(producer, before));
        Case.run("transactions end as their producer says", () -> transacts(arguments[0], before));
        Case.run("a question is answered", () -> asks(arguments[0], producer));
        Case.run("they are read by offset", () -> reads(arguments[0], before));
        Case.run("no send fails while a leader dies", () -> sendsThrough(producer, through));
        Case.run("the group goes on where it committed, with all of them in order",
            () -> reads(arguments[0], through));
        Runtime.getRuntime().halt(0);
    }
}
