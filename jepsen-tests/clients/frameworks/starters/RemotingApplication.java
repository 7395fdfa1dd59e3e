import java.util.List;
import java.util.Map;
import org.apache.rocketmq.spring.annotation.ConsumeMode;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.annotation.RocketMQTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionState;
import org.apache.rocketmq.spring.core.RocketMQReplyListener;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Import;
import org.springframework.messaging.Message;
import org.springframework.messaging.support.MessageBuilder;

/** An application of rocketmq-spring-boot-starter. */
@EnableAutoConfiguration
@Import({RemotingApplication.Listener.class, RemotingApplication.Responder.class, RemotingApplication.Transactions.class})
public class RemotingApplication {
    private static final int TIMEOUT_MS = 30_000;

    @RocketMQMessageListener(topic = "${topic}", consumerGroup = "${topic}", selectorExpression = "wanted",
        consumeMode = ConsumeMode.ORDERLY)
    static class Listener implements RocketMQListener<String> {
        @Override
        public void onMessage(String body) {
            if (!Application.receive(body)) {
                throw new IllegalStateException("the planned failure");
            }
        }
    }

    @RocketMQMessageListener(topic = "${topic}", consumerGroup = "${topic}-responder", selectorExpression = "question")
    static class Responder implements RocketMQReplyListener<String, String> {
        @Override
        public String onMessage(String body) {
            return "reply to " + body;
        }
    }

    @RocketMQTransactionListener
    static class Transactions implements RocketMQLocalTransactionListener {
        @Override
        public RocketMQLocalTransactionState executeLocalTransaction(Message message, Object outcome) {
            return (RocketMQLocalTransactionState) outcome;
        }

        @Override
        public RocketMQLocalTransactionState checkLocalTransaction(Message message) {
            return RocketMQLocalTransactionState.COMMIT;
        }
    }

    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of("rocketmq.name-server", System.getenv("ROCKETMQ_NAME_SERVER"),
            "rocketmq.producer.group", Application.TOPIC, "rocketmq.producer.send-message-timeout", TIMEOUT_MS);
        var expected = List.of("plain", "flaky", "flaky", "first of two", "second of two", "delayed", "committed", "checked");
        Application.run(RemotingApplication.class, settings, expected, context -> {
            RocketMQTemplate template = context.getBean(RocketMQTemplate.class);
            String wanted = Application.TOPIC + ":wanted";
            template.syncSend(Application.TOPIC + ":other", "filtered");
            template.syncSend(wanted, "plain");
            template.syncSend(wanted, "flaky");
            template.syncSend(wanted, List.of(message("first of two"), message("second of two")));
            template.syncSendDelayTimeSeconds(wanted, "delayed", 2);
            Application.IN_ORDER.forEach(step -> template.syncSendOrderly(wanted, step, "account"));
            template.sendMessageInTransaction(wanted, message("rolled back"), RocketMQLocalTransactionState.ROLLBACK);
            template.sendMessageInTransaction(wanted, message("committed"), RocketMQLocalTransactionState.COMMIT);
            template.sendMessageInTransaction(wanted, message("checked"), RocketMQLocalTransactionState.UNKNOWN);
            String reply = template.sendAndReceive(Application.TOPIC + ":question", "a question", String.class, 2L * TIMEOUT_MS);
            Application.expect(reply, "reply to a question");
        });
    }

    private static Message<String> message(String body) {
        return MessageBuilder.withPayload(body).build();
    }
}
