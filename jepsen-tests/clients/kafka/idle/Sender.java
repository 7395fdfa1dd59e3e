import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** The sender of the Java client; idle_producers.py describes it. */
final class Sender {
    public static void main(String[] arguments) throws Exception {
        String topic = arguments[1];
        boolean isTransactional = arguments[2].equals("transactional");
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", arguments[0], "batch.size", 0));
        if (isTransactional) {
            settings.put("transactional.id", topic);
        }
        var input = new BufferedReader(new InputStreamReader(System.in));
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            if (isTransactional) {
                producer.initTransactions();
            }
            for (String line; (line = input.readLine()) != null;) {
                if (isTransactional) {
                    producer.beginTransaction();
                }
                List<Future<?>> sends = new ArrayList<>();
                for (String value : line.split(" ")) {
                    sends.add(producer.send(new ProducerRecord<>(topic, Integer.parseInt(value) % 2, null, value)));
                }
                for (Future<?> send : sends) {
                    send.get();
                }
                if (isTransactional) {
                    producer.commitTransaction();
                }
                System.out.println("acknowledged");
            }
        }
    }
}
