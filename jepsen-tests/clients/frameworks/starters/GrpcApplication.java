import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.annotation.RocketMQMessageListener;
import org.apache.rocketmq.client.annotation.RocketMQTransactionListener;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;
import org.apache.rocketmq.client.core.RocketMQClientTemplate;
import org.apache.rocketmq.client.core.RocketMQListener;
import org.apache.rocketmq.client.core.RocketMQTransactionChecker;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Import;

/** An application of rocketmq-v5-client-spring-boot-starter. Its topic is MIXED, and its consumer group FIFO. */
@EnableAutoConfiguration
@Import({GrpcApplication.Listener.class, GrpcApplication.Checker.class})
public class GrpcApplication {
    @RocketMQMessageListener(endpoints = "${rocketmq.producer.endpoints}", topic = "${topic}", consumerGroup = "${topic}",
        tag = "wanted", requestTimeout = 30)
    static class Listener implements RocketMQListener {
        @Override
        public ConsumeResult consume(MessageView message) {
            String body = StandardCharsets.UTF_8.decode(message.getBody()).toString();
            return Application.receive(body) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE;
        }
    }

    @RocketMQTransactionListener
    static class Checker implements RocketMQTransactionChecker {
        @Override
        public TransactionResolution check(MessageView half) {
            return TransactionResolution.COMMIT;
        }
    }

    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of("rocketmq.producer.endpoints", System.getenv("ROCKETMQ_ENDPOINTS"),
            "rocketmq.producer.topic", Application.TOPIC, "rocketmq.producer.request-timeout", 30);
        var expected = List.of("plain", "flaky", "flaky", "delayed", "committed", "checked");
        Application.run(GrpcApplication.class, settings, expected, context -> {
            RocketMQClientTemplate template = context.getBean(RocketMQClientTemplate.class);
            String wanted = Application.TOPIC + ":wanted";
            template.syncSendNormalMessage(Application.TOPIC + ":other", "filtered");
            template.syncSendNormalMessage(wanted, "plain");
            template.syncSendNormalMessage(wanted, "flaky");
            template.syncSendDelayMessage(wanted, "delayed", Duration.ofSeconds(2));
            Application.IN_ORDER.forEach(step -> template.syncSendFifoMessage(wanted, step, "account"));
            template.sendMessageInTransaction(wanted, "rolled back").getTransaction().rollback();
            template.sendMessageInTransaction(wanted, "committed").getTransaction().commit();
            template.sendMessageInTransaction(wanted, "checked");
        });
    }
}
