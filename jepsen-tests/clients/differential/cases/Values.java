import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.nio.charset.StandardCharsets;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ExecutionException;
import java.util.stream.Collectors;
import java.util.zip.CRC32;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageClientExt;
import org.apache.rocketmq.common.message.MessageDecoder;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** Flattens whatever a client returns into named values: every field, entry and element. */
final class Values {
    private static final int LONGEST_TEXT = 200;
    /** Rates over the last minute, which depend on when the server samples them. */
    private static final Set<String> RATES = Set.of("consumeTps", "topicPutTps", "tps", "avgpt", "spentTimeMills");

    private Values() {
    }

    static void flatten(String name, Object value, Map<String, String> into) {
        if (isScalar(value)) {
            into.put(name, scalar(value));
        } else if (value instanceof Message message) {
            flatten(name, fields(message), into);
        } else if (value instanceof Map<?, ?> map) {
            Map<String, Object> sorted = new TreeMap<>();
            map.forEach((key, entry) -> sorted.put(scalar(key), entry));
            sorted.forEach((key, entry) -> flatten(name + "." + key, entry, into));
            if (map.isEmpty()) {
                into.put(name, "{}");
            }
        } else if (value instanceof Collection<?> items) {
            if (items.stream().allMatch(Values::isScalar)) {
                var texts = items.stream().map(Values::scalar);
                into.put(name, (items instanceof Set ? texts.sorted() : texts).toList().toString());
                return;
            }
            into.put(name + ".size", String.valueOf(items.size()));
            int index = 0;
            for (Object item : items) {
                flatten(name + "." + index++, item, into);
            }
        } else {
            flatten(name, declaredFields(value), into);
        }
    }

    /** Returns a snapshot, because clients change a message after its listener returns. */
    static Map<String, Object> fields(Message message) {
        Map<String, Object> fields = new LinkedHashMap<>();
        fields.put("topic", message.getTopic());
        fields.put("body", message.getBody());
        fields.put("flag", message.getFlag());
        fields.put("transactionId", message.getTransactionId());
        fields.put("property", message.getProperties() == null ? null : new TreeMap<>(message.getProperties()));
        if (message instanceof MessageExt stored) {
            fields.put("msgId", stored.getMsgId());
            fields.put("brokerName", stored.getBrokerName());
            fields.put("queueId", stored.getQueueId());
            fields.put("queueOffset", stored.getQueueOffset());
            fields.put("sysFlag", stored.getSysFlag());
            fields.put("bodyCRC", stored.getBodyCRC());
            fields.put("reconsumeTimes", stored.getReconsumeTimes());
            fields.put("bornTimestamp", stored.getBornTimestamp());
            fields.put("bornHost", String.valueOf(stored.getBornHost()));
            fields.put("storeTimestamp", stored.getStoreTimestamp());
            fields.put("storeHost", String.valueOf(stored.getStoreHost()));
            fields.put("storedAfterBorn", stored.getStoreTimestamp() >= stored.getBornTimestamp());
            // The size includes the cluster's name, and a log position depends on the concurrent cases.
            fields.put("storeSize", stored.getStoreSize() > 0 ? "<size>" : stored.getStoreSize());
            long prepared = stored.getPreparedTransactionOffset();
            fields.put("preparedTransactionOffset", prepared > 0 ? "<position>" : prepared);
            if (stored instanceof MessageClientExt pulled) {
                fields.put("offsetMsgId", pulled.getOffsetMsgId());
                fields.put("commitLogOffset", position(pulled));
            }
        }
        return fields;
    }

    private static String position(MessageClientExt message) {
        try {
            long inId = MessageDecoder.decodeMessageId(message.getOffsetMsgId()).getOffset();
            return inId == message.getCommitLogOffset() ? "<position in offsetMsgId>" : "<other position>";
        } catch (Exception malformed) {
            return scalar(malformed);
        }
    }

    static Map<String, Object> declaredFields(Object value) {
        Map<String, Object> fields = new LinkedHashMap<>();
        for (Class<?> type = value.getClass(); type != Object.class; type = type.getSuperclass()) {
            for (Field field : type.getDeclaredFields()) {
                if (Modifier.isStatic(field.getModifiers()) || !field.trySetAccessible()) {
                    continue;
                }
                try {
                    fields.put(field.getName(), RATES.contains(field.getName()) ? "<rate>" : field.get(value));
                } catch (IllegalAccessException impossible) {
                    throw new IllegalStateException(impossible);
                }
            }
        }
        return fields;
    }

    private static boolean isScalar(Object value) {
        return value == null || value instanceof CharSequence || value instanceof Number || value instanceof Boolean
            || value instanceof Enum || value instanceof byte[] || value instanceof MessageQueue
            || value instanceof Throwable;
    }

    static String scalar(Object value) {
        if (value instanceof Throwable thrown) {
            return exception(thrown);
        }
        if (value instanceof MessageQueue queue) {
            return queue.getTopic() + "/" + queue.getBrokerName() + "/" + queue.getQueueId();
        }
        String text = value instanceof byte[] bytes ? new String(bytes, StandardCharsets.ISO_8859_1) : "" + value;
        if (text.length() > LONGEST_TEXT && (value instanceof byte[] || text.length() > 5 * LONGEST_TEXT)) {
            CRC32 checksum = new CRC32();
            checksum.update(text.getBytes(StandardCharsets.UTF_8));
            return "length " + text.length() + ", CRC " + checksum.getValue();
        }
        return text.isEmpty() ? "\"\"" : text.chars()
            .mapToObj(unit -> unit < ' ' || unit > '~' ? String.format("\\u%04x", unit) : Character.toString(unit))
            .collect(Collectors.joining());
    }

    /** Returns the classes and response codes of an exception and its causes, without the remarks. */
    private static String exception(Throwable thrown) {
        if (thrown instanceof ExecutionException) {
            return exception(thrown.getCause());
        }
        String text = thrown.getClass().getSimpleName();
        if (thrown instanceof MQBrokerException rejected) {
            text += " " + rejected.getResponseCode();
        } else if (thrown instanceof MQClientException failed) {
            text += " " + failed.getResponseCode();
        }
        return thrown.getCause() == null ? text : text + " caused by " + exception(thrown.getCause());
    }
}
