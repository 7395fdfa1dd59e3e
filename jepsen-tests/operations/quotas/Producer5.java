import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.producer.Producer;

/** The Java 5.x client with its default timeout and retries. The argument is its endpoints. */
final class Producer5 {
    private Producer5() {
    }

    public static void main(String[] arguments) throws Exception {
        ClientServiceProvider provider = ClientServiceProvider.loadService();
        ClientConfiguration configuration = ClientConfiguration.newBuilder().setEndpoints(arguments[0]).enableSsl(false)
            .setCredentialProvider(new StaticSessionCredentialsProvider(Load.USER, Load.SECRET)).build();
        Producer producer = provider.newProducerBuilder().setClientConfiguration(configuration).build();
        Load.serve(topic -> {
            MessageBuilder message = provider.newMessageBuilder().setTopic(topic).setBody(Load.BODY);
            producer.send((topic.equals("fifo") ? message.setMessageGroup("account") : message).build());
        });
    }
}
