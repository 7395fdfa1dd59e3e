import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.common.message.MessageExt;

/** Looks whether messages {@code key:number} come in the order of each key, and to one consumer at a time. */
final class Order {
    private final Map<Integer, Integer> last = new ConcurrentHashMap<>();
    private final Set<Integer> busy = ConcurrentHashMap.newKeySet();
    private final List<String> faults = new ArrayList<>();

    /** Some may come again; none may be left out. */
    void consume(String consumer, MessageExt message) {
        String body = new String(message.getBody(), StandardCharsets.UTF_8);
        String[] parts = body.split(":");
        int key = Integer.parseInt(parts[0]);
        int number = Integer.parseInt(parts[1]);
        boolean isAlone = busy.add(key);
        int expected = last.getOrDefault(key, -1) + 1;
        if (!isAlone || number > expected) {
            synchronized (faults) {
                faults.add(consumer + " got " + body + " for " + expected + (isAlone ? "" : ", not alone"));
            }
        }
        last.merge(key, number, Math::max);
        busy.remove(key);
    }

    /** Whether each key has come up to the number before {@code next}. */
    boolean hasAll(int keys, int next) {
        return last.size() == keys && last.values().stream().allMatch(number -> number == next - 1);
    }

    String fault() {
        synchronized (faults) {
            return faults.isEmpty() ? null : faults.size() + " times: " + faults.get(0);
        }
    }

    @Override
    public String toString() {
        return last.toString();
    }
}
