import java.util.Set;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.compression.CompressionType;
import org.apache.rocketmq.remoting.protocol.body.LockBatchRequestBody;
import org.apache.rocketmq.remoting.protocol.body.UnlockBatchRequestBody;
import org.apache.rocketmq.remoting.protocol.heartbeat.MessageModel;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;

/** The calls whose package or signature is particular to client 5.5, and the cases that only this client has. */
final class Release {
    static final int MAJOR = 5;

    private Release() {
    }

    static void addTo(Suite suite) {
        Pops.addTo(suite);
        Timers.addTo(suite);
        Additions.addTo(suite);
    }

    static SubscriptionGroupConfig groupConfig(String name) {
        SubscriptionGroupConfig config = new SubscriptionGroupConfig();
        config.setGroupName(name);
        return config;
    }

    static LockBatchRequestBody lockRequest() {
        return new LockBatchRequestBody();
    }

    static UnlockBatchRequestBody unlockRequest() {
        return new UnlockBatchRequestBody();
    }

    static void broadcast(DefaultMQPushConsumer consumer) {
        consumer.setMessageModel(MessageModel.BROADCASTING);
    }

    static void broadcast(DefaultLitePullConsumer consumer) {
        consumer.setMessageModel(MessageModel.BROADCASTING);
    }

    static void compress(DefaultMQProducer producer, CompressionType type) {
        producer.setCompressType(type);
    }

    static void createTopic(DefaultMQProducer producer, String key, String topic, int queues) throws Exception {
        producer.createTopic(key, topic, queues, null);
    }

    static void deleteRoute(Case c) throws Exception {
        c.admin.deleteTopicInNameServer(Set.of(c.cluster.nameServer.split(";")), c.topic);
    }
}
