import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.Predicate;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** A push consumer with one listener thread, and the messages that its listener got. */
final class Inbox {
    record Delivery(String body, int reconsumeTimes, long at, Map<String, Object> fields) {
    }

    final DefaultMQPushConsumer consumer;
    /** Selects the deliveries for which the listener reports a failure. */
    Predicate<MessageExt> fails = message -> false;
    /** The delay level of a retry: 0 lets the broker choose, and -1 makes a dead letter. */
    int retryLevel;
    private final Case c;
    private final BlockingQueue<Delivery> deliveries = new LinkedBlockingQueue<>();

    Inbox(Case c, DefaultMQPushConsumer consumer) throws Exception {
        this.c = c;
        this.consumer = consumer;
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setConsumeThreadMin(1);
        consumer.setConsumeThreadMax(1);
        consumer.setPersistConsumerOffsetInterval(1000);
        consumer.subscribe(c.topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            context.setDelayLevelWhenNextConsume(retryLevel);
            return accept(messages) ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS
                : ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
    }

    void orderly() {
        consumer.setSuspendCurrentQueueTimeMillis(100);
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) ->
            accept(messages) ? ConsumeOrderlyStatus.SUCCESS : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
    }

    private boolean accept(List<MessageExt> messages) {
        for (MessageExt message : messages) {
            deliveries.add(new Delivery(Case.body(message), message.getReconsumeTimes(), System.currentTimeMillis(),
                Values.fields(message)));
        }
        return messages.stream().noneMatch(fails);
    }

    /** Returns the next deliveries, or as many as arrive in time. */
    List<Delivery> take(int count, int seconds) throws InterruptedException {
        long deadline = System.currentTimeMillis() + seconds * 1000L;
        List<Delivery> taken = new ArrayList<>();
        while (taken.size() < count) {
            Delivery delivery = deliveries.poll(deadline - System.currentTimeMillis(), TimeUnit.MILLISECONDS);
            if (delivery == null) {
                break;
            }
            taken.add(delivery);
        }
        return taken;
    }

    /** Returns the next delivery. The case aborts if none arrives in time. */
    Delivery next(int seconds) throws InterruptedException {
        return take(1, seconds).stream().findFirst().orElseThrow();
    }

    List<String> bodies(int count) throws InterruptedException {
        return bodies(count, Case.SOON_S);
    }

    List<String> bodies(int count, int seconds) throws InterruptedException {
        return take(count, seconds).stream().map(Delivery::body).toList();
    }

    /** Returns the ids of the queues of the case's topic that the consumer owns. */
    List<Integer> queues() {
        return consumer.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable().keySet().stream()
            .filter(queue -> queue.getTopic().equals(c.topic)).map(MessageQueue::getQueueId).sorted().toList();
    }

    Inbox awaitQueues(int count) throws InterruptedException {
        Case.await(Case.SOON_S, () -> queues().size() == count);
        return this;
    }

    String clientId() {
        return consumer.buildMQClientId();
    }
}
