import java.util.Set;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.compression.CompressionType;
import org.apache.rocketmq.common.compression.CompressorFactory;
import org.apache.rocketmq.common.protocol.body.LockBatchRequestBody;
import org.apache.rocketmq.common.protocol.body.UnlockBatchRequestBody;
import org.apache.rocketmq.common.protocol.heartbeat.MessageModel;
import org.apache.rocketmq.common.subscription.SubscriptionGroupConfig;

/** The calls whose package or signature is particular to client 4.9, and the cases that only this client has. */
final class Release {
    static final int MAJOR = 4;

    private Release() {
    }

    static void addTo(Suite suite) {
        suite.add("query.by-offset-id-without-topic", c ->
            c.see("found", c.admin.viewMessage(c.fill(2).get(1).getOffsetMsgId())));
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

    /** Does for one producer what the system property does for all. The setter alone changes only the flag. */
    static void compress(DefaultMQProducer producer, CompressionType type) throws ReflectiveOperationException {
        var implementation = producer.getDefaultMQProducerImpl();
        implementation.setCompressType(type);
        var compressor = implementation.getClass().getDeclaredField("compressor");
        compressor.setAccessible(true);
        compressor.set(implementation, CompressorFactory.getCompressor(type));
    }

    static void createTopic(DefaultMQProducer producer, String key, String topic, int queues) throws Exception {
        producer.createTopic(key, topic, queues);
    }

    static void deleteRoute(Case c) throws Exception {
        c.admin.deleteTopicInNameServer(Set.of(c.cluster.nameServer.split(";")), c.topic, c.cluster.name);
    }
}
