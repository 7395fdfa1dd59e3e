import apache.rocketmq.v2.Endpoints;
import apache.rocketmq.v2.Status;
import com.google.protobuf.ByteString;
import com.google.protobuf.Descriptors;
import com.google.protobuf.Duration;
import com.google.protobuf.Message;
import com.google.protobuf.Timestamp;
import com.google.protobuf.util.Durations;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;

/** Turns a protobuf message into the maps and lists that {@link Values} flattens: every field that is present. */
final class Protobufs {
    /** Clients pass these on without reading them. */
    private static final Set<String> OPAQUE = Set.of("receipt_handle", "recall_handle", "transaction_id", "store_host");

    private Protobufs() {
    }

    static Object plain(Object value) {
        if (value instanceof Status status) {
            return status.getCode();
        } else if (value instanceof Timestamp) {
            return "<time>";
        } else if (value instanceof Endpoints) {
            return "<address>";
        } else if (value instanceof Duration duration) {
            return Durations.toString(duration);
        } else if (value instanceof ByteString bytes) {
            return bytes.toByteArray();
        } else if (value instanceof Descriptors.EnumValueDescriptor constant) {
            return constant.getName();
        } else if (value instanceof List<?> items) {
            return items.stream().map(Protobufs::plain).toList();
        } else if (value instanceof Message message) {
            return fields(message);
        }
        return value;
    }

    private static Map<String, Object> fields(Message message) {
        Map<String, Object> fields = new TreeMap<>();
        message.getAllFields().forEach((field, value) -> {
            if (field.isMapField()) {
                for (Object item : (List<?>) value) {
                    var entry = (com.google.protobuf.MapEntry<?, ?>) item;
                    fields.put(field.getName() + "." + entry.getKey(), plain(entry.getValue()));
                }
            } else {
                fields.put(field.getName(), OPAQUE.contains(field.getName()) ? "<opaque>" : plain(value));
            }
        });
        return fields;
    }
}
