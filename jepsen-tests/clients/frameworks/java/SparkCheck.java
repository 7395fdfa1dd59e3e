import java.nio.file.Files;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.Trigger;

/** Reads a topic with committed and aborted transactions, as a batch and as a stream. */
final class SparkCheck {
    public static void main(String[] arguments) {
        Check.run(() -> {
            String topic = Check.createTopic("input", 4);
            try (var producer = Check.producer(Map.of("transactional.id", topic))) {
                producer.initTransactions();
                for (int transaction = 0; transaction < 3; transaction++) {
                    producer.beginTransaction();
                    for (int number = 0; number < 500; number++) {
                        producer.send(new ProducerRecord<>(topic, number % 4, null, "" + (500 * transaction + number)));
                    }
                    producer.flush();
                    if (transaction == 1) {
                        producer.abortTransaction();
                    } else {
                        producer.commitTransaction();
                    }
                }
            }
            var spark = SparkSession.builder().master("local[2]").config("spark.ui.enabled", false)
                .config("spark.driver.host", "127.0.0.1").config("spark.sql.shuffle.partitions", 1)
                .config("spark.sql.warehouse.dir", Files.createTempDirectory("spark").toString()).getOrCreate();
            spark.sparkContext().setLogLevel("WARN");
            var options = Map.of("kafka.bootstrap.servers", Check.BOOTSTRAP, "subscribe", topic,
                "startingOffsets", "earliest", "kafka.isolation.level", "read_committed");
            spark.read().format("kafka").options(options).load().createOrReplaceTempView("batch");
            spark.readStream().format("kafka").options(options).option("maxOffsetsPerTrigger", 600).load()
                .writeStream().format("memory").queryName("stream").trigger(Trigger.AvailableNow()).start()
                .awaitTermination();
            for (String table : List.of("batch", "stream")) {
                var row = spark.sql("select count(*), sum(cast(string(value) as int)) from " + table).first();
                Check.expect("the " + table + " has the 1000 committed records",
                    List.of(row.getLong(0), row.getLong(1)), List.of(1_000L, 749_500L));
            }
        });
    }
}
