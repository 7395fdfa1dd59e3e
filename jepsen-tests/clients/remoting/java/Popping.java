import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.message.MessageExt;

/** Consumers that the server hands messages to. Clients before version 5 know nothing of it. */
final class Popping {
    /** As many messages as the listener gets at once, so that it has them in their order. */
    private static final int BATCH = 32;

    private final Sharing sharing;
    private final List<DefaultMQPushConsumer> consumers = new ArrayList<>();
    private final Set<String> seen = ConcurrentHashMap.newKeySet();
    private final Set<String> again = ConcurrentHashMap.newKeySet();
    private final Order order = new Order();

    Popping(Sharing sharing) {
        this.sharing = sharing;
    }

    /** Calls a setter that only newer clients have, and says whether this one does. */
    static boolean set(DefaultMQPushConsumer consumer, String name, Object value) throws Exception {
        for (Method method : DefaultMQPushConsumer.class.getMethods()) {
            if (method.getName().equals(name)) {
                method.invoke(consumer, value);
                return true;
            }
        }
        return false;
    }

    private DefaultMQPushConsumer consumer(String group, String name) throws Exception {
        DefaultMQPushConsumer consumer = sharing.consumer(group, name);
        set(consumer, "setClientRebalance", false);
        // An acknowledgement that went to the dead node is lost.
        set(consumer, "setPopInvisibleTime", 10_000L);
        consumers.add(consumer);
        return consumer;
    }

    /** Two consumers of a group, and two of one that keeps the order. */
    String start() throws Exception {
        String together = sharing.name("poppers");
        String inOrder = sharing.name("pop-in-order");
        sharing.tool("updateSubGroup", "-c", "ledgermq", "-g", inOrder, "-o", "true");
        sharing.setPop(together);
        sharing.setPop(inOrder);
        for (String name : List.of("g", "h")) {
            DefaultMQPushConsumer consumer = consumer(together, name);
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                for (MessageExt message : messages) {
                    if (Sharing.body(message).equals("0:0") && message.getReconsumeTimes() == 0) {
                        return ConsumeConcurrentlyStatus.RECONSUME_LATER;
                    }
                    if (message.getReconsumeTimes() > 0) {
                        again.add(Sharing.body(message));
                    }
                    seen.add(Sharing.body(message));
                }
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
            consumer.start();
        }
        for (String name : List.of("i", "j")) {
            DefaultMQPushConsumer consumer = consumer(inOrder, name);
            consumer.setConsumeMessageBatchMaxSize(BATCH);
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                messages.forEach(message -> order.consume(name, message));
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
            consumer.start();
        }
        return Sharing.comes(() -> !seen.isEmpty() && order.hasAll(Sharing.KEYS, sharing.sent()))
            ? null
            : seen.size() + " messages came, and in order " + order;
    }

    /** Everything came, whoever led meanwhile. */
    String ends() throws Exception {
        int all = Sharing.KEYS * sharing.sent();
        boolean hasAll = Sharing.comes(() -> seen.size() == all && order.hasAll(Sharing.KEYS, sharing.sent()));
        consumers.forEach(DefaultMQPushConsumer::shutdown);
        if (!hasAll) {
            return "of " + all + " messages came " + seen.size() + ", and in order " + order;
        }
        return again.contains("0:0") ? order.fault() : "what failed came as " + again;
    }
}
