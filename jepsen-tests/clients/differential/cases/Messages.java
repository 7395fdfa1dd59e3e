import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.stream.IntStream;
import org.apache.rocketmq.common.compression.CompressionType;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageExt;

/** What a message may contain, and what a consumer gets of it. */
final class Messages {
    private static final int MIB = 1024 * 1024;

    private Messages() {
    }

    static byte[] incompressible(int length) {
        byte[] bytes = new byte[length];
        new Random(length).nextBytes(bytes);
        return bytes;
    }

    static void addTo(Suite suite) {
        fields(suite);
        properties(suite);
        bodies(suite);
    }

    private static void add(Suite suite, String name, Case.Setup<Message> setup) {
        suite.add("message." + name, c -> {
            Message message = c.message("hello");
            setup.apply(message);
            c.roundTrip(c.cluster.producer, message);
        });
    }

    private static void fields(Suite suite) {
        add(suite, "flag", message -> message.setFlag(-123_456));
        add(suite, "no-wait-for-store", message -> message.setWaitStoreMsgOK(false));
        add(suite, "several-keys", message -> message.setKeys(List.of("a", "b", "a", "c")));
        add(suite, "keys-with-extra-spaces", message -> message.setKeys(" a  b "));
        add(suite, "300-keys", message -> message.setKeys(IntStream.range(0, 300).mapToObj(n -> "key" + n).toList()));
        add(suite, "long-key", message -> message.setKeys("k".repeat(5000)));
        add(suite, "empty-tag-and-keys", message -> {
            message.setTags("");
            message.setKeys("");
        });
        add(suite, "tag-with-bar", message -> message.setTags("a|b"));
        add(suite, "blank-tag", message -> message.setTags(" "));
        add(suite, "long-tag", message -> message.setTags("t".repeat(2000)));
        add(suite, "unicode", message -> {
            message.setTags("\u6807\u7b7e");
            message.setKeys("\u952e");
            message.putUserProperty("\u540d", "\u503c\ud83d\ude00");
        });
        add(suite, "buyer-and-instance-id", message -> {
            message.setBuyerId("buyer");
            message.setInstanceId("instance");
        });
        add(suite, "transaction-id-without-transaction", message -> message.setTransactionId("mine"));
    }

    private static void properties(Suite suite) {
        add(suite, "user-properties", message -> Map.of("a", "1", "with space", " x ", "equals", "a=b;c",
            "line", "one\ntwo\t", "__underscored", "y").forEach(message::putUserProperty));
        add(suite, "empty-property-value", message -> MessageAccessor.putProperty(message, "empty", ""));
        add(suite, "separator-in-property", message -> message.putUserProperty("name", "a\u0001b\u0002c"));
        add(suite, "own-unique-key", message -> MessageAccessor.putProperty(message, "UNIQ_KEY", "order-17"));
        add(suite, "long-unique-key", message -> MessageAccessor.putProperty(message, "UNIQ_KEY", "u".repeat(1500)));
        add(suite, "sharding-key", message -> MessageAccessor.putProperty(message, "__SHARDINGKEY", "shard"));
        add(suite, "trace-context", message -> MessageAccessor.putProperty(message, "TRACE_CONTEXT", "00-ab-cd-01"));
        add(suite, "system-properties-from-producer", message -> Map.of("ORIGIN_MESSAGE_ID", "origin",
            "RECONSUME_TIME", "3", "MAX_RECONSUME_TIMES", "5", "REAL_TOPIC", "other", "REAL_QID", "7",
            "MSG_REGION", "north", "TRACE_ON", "false", "CLUSTER", "mine", "RETRY_TOPIC", "earlier")
            .forEach((name, value) -> MessageAccessor.putProperty(message, name, value)));
        add(suite, "transaction-flag-false", message -> MessageAccessor.putProperty(message, "TRAN_MSG", "false"));
        for (int length : new int[] {20_000, 32_500, 33_000}) {
            add(suite, "property-of-" + length + "-bytes", message -> message.putUserProperty("p", "v".repeat(length)));
        }
        suite.add("message.1000-properties", c -> {
            c.create(1);
            Message message = c.message("hello");
            IntStream.range(0, 1000).forEach(n -> message.putUserProperty("p" + n, "v" + n));
            c.store(message, 0);
            MessageExt read = c.read(c.queue(0), 1).get(0);
            c.see("intact", IntStream.range(0, 1000).filter(n -> ("v" + n).equals(read.getProperty("p" + n))).count());
        });
    }

    private static void bodies(Suite suite) {
        add(suite, "binary-body", message -> message.setBody(new byte[] {0, 1, 2, -1, -128, 10}));
        add(suite, "body-of-4-mib-compressible", message -> message.setBody(new byte[4 * MIB]));
        add(suite, "body-just-under-4-mib", message -> message.setBody(incompressible(4 * MIB - 8192)));
        for (CompressionType type : List.of(CompressionType.ZLIB, CompressionType.LZ4, CompressionType.ZSTD)) {
            suite.add("message.compressed-with-" + type.name().toLowerCase(), c -> c.roundTrip(
                c.producer(producer -> Release.compress(producer, type)), c.message("text ".repeat(4000))));
        }
        suite.add("message.body-of-10-mib-that-compresses", c -> c.roundTrip(
            c.producer(producer -> producer.setMaxMessageSize(16 * MIB)), new Message(c.topic, new byte[10 * MIB])));
        for (int over : new int[] {0, 1}) {
            suite.add("message.uncompressed-body-" + (over == 0 ? "at" : "over") + "-4-mib", c ->
                c.roundTrip(c.producer(producer -> {
                    producer.setMaxMessageSize(16 * MIB);
                    producer.setCompressMsgBodyOverHowmuch(16 * MIB);
                }), new Message(c.topic, new byte[4 * MIB + over])));
        }
    }
}
