import java.io.ByteArrayOutputStream;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.avro.Schema;
import org.apache.avro.SchemaBuilder;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.generic.GenericRecord;
import org.apache.avro.generic.GenericRecordBuilder;
import org.apache.avro.io.EncoderFactory;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.formats.avro.AvroDeserializationSchema;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/**
 * Copies Avro records from a RocketMQ transactional producer into an exactly-once sink. The job fails once and is
 * restored from a checkpoint. Apache Kafka gets its input from a transactional Kafka producer instead.
 */
final class FlinkCheck {
    private static final Schema ORDER = SchemaBuilder.record("Order").fields().requiredInt("number").endRecord();
    private static final int FAILS_AT = 150;
    private static final AtomicBoolean HAS_FAILED = new AtomicBoolean();

    private interface Source {
        void send(byte[] payload, boolean commits) throws Exception;
    }

    private static final class FailOnce implements MapFunction<GenericRecord, String> {
        private static final long serialVersionUID = 1;

        @Override
        public String map(GenericRecord order) {
            if (order.get("number").equals(FAILS_AT) && !HAS_FAILED.getAndSet(true)) {
                throw new IllegalStateException("the planned failure");
            }
            return order.get("number").toString();
        }
    }

    public static void main(String[] arguments) {
        Check.run(() -> {
            String endpoints = System.getenv("ROCKETMQ_ENDPOINTS");
            String input = endpoints == null ? Check.createTopic("orders", 2) : Check.PREFIX + "orders";
            String output = Check.createTopic("output", 2);
            Source source = endpoints == null ? kafka(input) : rocketmq(endpoints, input);
            start(input, output);
            List<Integer> committed = new ArrayList<>();
            for (int number = 0; number < 200; number++) {
                source.send(encode(number), number % 4 != 3);
                if (number % 4 != 3) {
                    committed.add(number);
                }
                if (number == 100) {
                    Check.until("a checkpoint", () -> Check.committedNumbers(output).size() >= committed.size());
                }
            }
            Check.until("the output", () -> Check.committedNumbers(output).containsAll(committed));
            Check.expect("the job has failed once", HAS_FAILED.get(), true);
            Check.expect("the sink has each of the 150 committed orders once, and no rolled-back one",
                Check.committedNumbers(output), committed);
        });
    }

    private static void start(String input, String output) throws Exception {
        var flink = StreamExecutionEnvironment.createLocalEnvironment(2, Configuration.fromMap(Map.of(
            "execution.checkpointing.interval", "2s", "restart-strategy.type", "fixed-delay",
            "restart-strategy.fixed-delay.attempts", "1", "rest.bind-address", "127.0.0.1")));
        var source = KafkaSource.<GenericRecord>builder().setBootstrapServers(Check.BOOTSTRAP).setTopics(input)
            .setGroupId(input).setProperty("isolation.level", "read_committed")
            .setValueOnlyDeserializer(AvroDeserializationSchema.forGeneric(ORDER)).build();
        var sink = KafkaSink.<String>builder().setBootstrapServers(Check.BOOTSTRAP)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE).setTransactionalIdPrefix(output)
            .setRecordSerializer(KafkaRecordSerializationSchema.builder().setTopic(output)
                .setValueSerializationSchema(new SimpleStringSchema()).build());
        if (System.getenv("ROCKETMQ_ENDPOINTS") == null) {
            // Flink's default of an hour exceeds Kafka's default limit.
            sink.setProperty("transaction.timeout.ms", "900000");
        }
        flink.fromSource(source, WatermarkStrategy.noWatermarks(), "orders").map(new FailOnce()).sinkTo(sink.build());
        flink.executeAsync();
    }

    private static Source rocketmq(String endpoints, String topic) throws Exception {
        var sdk = ClientServiceProvider.loadService();
        var configuration = ClientConfiguration.newBuilder().setEndpoints(endpoints).enableSsl(false)
            .setRequestTimeout(java.time.Duration.ofSeconds(30)).build();
        var producer = sdk.newProducerBuilder().setClientConfiguration(configuration).setTopics(topic)
            .setTransactionChecker(message -> TransactionResolution.UNKNOWN).build();
        return (payload, commits) -> {
            var transaction = producer.beginTransaction();
            producer.send(sdk.newMessageBuilder().setTopic(topic).setBody(payload).build(), transaction);
            if (commits) {
                transaction.commit();
            } else {
                transaction.rollback();
            }
        };
    }

    private static Source kafka(String topic) {
        var producer = new KafkaProducer<>(Check.settings(Map.of("transactional.id", topic)),
            new ByteArraySerializer(), new ByteArraySerializer());
        producer.initTransactions();
        return (payload, commits) -> {
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, payload)).get();
            if (commits) {
                producer.commitTransaction();
            } else {
                producer.abortTransaction();
            }
        };
    }

    private static byte[] encode(int number) throws Exception {
        var bytes = new ByteArrayOutputStream();
        new GenericDatumWriter<GenericRecord>(ORDER).write(new GenericRecordBuilder(ORDER).set("number", number).build(),
            EncoderFactory.get().directBinaryEncoder(bytes, null));
        return bytes.toByteArray();
    }
}
