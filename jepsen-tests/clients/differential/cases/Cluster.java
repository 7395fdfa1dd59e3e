import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.MQAdmin;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/** The server under test, which has one broker name, and the clients that all cases share. */
final class Cluster {
    /** Replaces the clients' 3 s, which a loaded machine exceeds. */
    static final int TIMEOUT_MS = 30_000;

    /** Ends every name, so that runs can share a server. */
    final String run = Release.MAJOR + "r" + ThreadLocalRandom.current().nextInt(100_000, 1_000_000);
    final String nameServer;
    final String name;
    final String brokerName;
    final String brokerAddress;
    final DefaultMQAdminExt admin = new DefaultMQAdminExt(TIMEOUT_MS);
    final DefaultMQProducer producer = new DefaultMQProducer("writers-" + run);
    final DefaultMQPullConsumer reader = new DefaultMQPullConsumer("readers-" + run);
    private final AtomicInteger instances = new AtomicInteger();

    Cluster(String nameServer) throws Exception {
        this.nameServer = nameServer;
        address(admin).start();
        Case.await(60, () -> admin.examineTopicRouteInfo("TBW102") != null);
        var broker = admin.examineBrokerClusterInfo().getBrokerAddrTable().values().iterator().next();
        name = broker.getCluster();
        brokerName = broker.getBrokerName();
        brokerAddress = broker.getBrokerAddrs().get(0L);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        address(producer).start();
        reader.setConsumerPullTimeoutMillis(TIMEOUT_MS);
        address(reader).start();
        // Client 4.9 fails requests that race with the opening of their connection.
        MessageQueue queue = new MessageQueue("connect-" + run, brokerName, 0);
        admin.createAndUpdateTopicConfig(brokerAddress, new TopicConfig(queue.getTopic(), 1, 1, 6));
        for (MQAdmin client : List.of(admin, producer, reader)) {
            Case.await(Case.SOON_S, () -> client.maxOffset(queue) == 0);
        }
    }

    /** Connects a client of one case. A heartbeat or route that it misses at its start costs 3 s instead of 30 s. */
    <T extends ClientConfig> T connect(T client) {
        client.setHeartbeatBrokerInterval(3000);
        client.setPollNameServerInterval(3000);
        return address(client);
    }

    /** Gives a client the address and connections of its own, as if it ran in a separate process. */
    private <T extends ClientConfig> T address(T client) {
        client.setNamesrvAddr(nameServer);
        client.setInstanceName(String.format("instance-%s-%04d", run, instances.incrementAndGet()));
        client.setMqClientApiTimeout(TIMEOUT_MS);
        return client;
    }
}
