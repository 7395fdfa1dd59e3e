import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;

/** The Java 4.x client with its default timeout and retries. The argument is its name server. */
final class Producer4 {
    private Producer4() {
    }

    public static void main(String[] arguments) throws Exception {
        AclClientRPCHook signature = new AclClientRPCHook(new SessionCredentials(Load.USER, Load.SECRET));
        DefaultMQProducer producer = new DefaultMQProducer("load", signature);
        producer.setNamesrvAddr(arguments[0]);
        producer.start();
        Load.serve(topic -> {
            Message message = new Message(topic, Load.BODY);
            if (topic.equals("fifo")) {
                producer.send(message, (queues, sent, argument) -> queues.get(queues.size() - 1), null);
            } else {
                producer.send(message);
            }
        });
    }
}
