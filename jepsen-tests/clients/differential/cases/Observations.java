import java.util.Comparator;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.regex.Pattern;

/** The named values of one case. Names, ids, addresses and clock readings are replaced by placeholders. */
class Observations {
    private static final Pattern ID = Pattern.compile("\\b[0-9A-F]{32,}\\b");
    private static final Pattern ADDRESS = Pattern.compile("/?\\b\\d{1,3}(\\.\\d{1,3}){3}:\\d+");
    private static final Pattern CLIENT = Pattern.compile("[0-9a-f.:]+@instance-\\w+-\\d+");
    private static final Pattern TIME = Pattern.compile("\\b[12]\\d{12}\\b");
    /** A shorter text would also occur by chance, so it is recorded as it is. */
    private static final int SHORTEST_ALIASED = 4;

    interface Action {
        void run() throws Exception;
    }

    private final String caseName;
    private final Map<String, String> values = new LinkedHashMap<>();
    private final Map<String, String> placeholders = new HashMap<>();

    Observations(String caseName) {
        this.caseName = caseName;
    }

    /** Records every field of a value. */
    synchronized void see(String name, Object value) {
        if (value instanceof Throwable thrown) {
            // Remarks are not compared, but they explain a difference.
            System.err.println(caseName + " " + name + ": " + thrown.toString().replace('\n', ' ') + " / "
                + String.valueOf(thrown.getCause()).replace('\n', ' '));
        }
        Values.flatten(name, value, values);
    }

    /** Records the result of a call or its exception. Returns the result, or null after an exception. */
    <T> T call(String name, Callable<T> call) {
        try {
            T result = call.call();
            see(name, result);
            return result;
        } catch (Exception thrown) {
            see(name, thrown);
            return null;
        }
    }

    /** Records whether an action succeeds, and returns that. */
    boolean attempt(String name, Action action) {
        return call(name, () -> {
            action.run();
            return "ok";
        }) != null;
    }

    /** Records on which side of a range, in seconds, a duration falls. */
    void timing(String name, long milliseconds, double from, double to) {
        String range = (from + " s to " + to + " s").replace(".0 ", " ");
        see(name, milliseconds < from * 1000 ? "before " + range
            : milliseconds > to * 1000 ? "after " + range : "within " + range);
    }

    /** Shows every occurrence of a text as a placeholder, which keeps equality visible. The first name given stays. */
    synchronized void alias(String text, String placeholder) {
        if (text != null && text.length() >= SHORTEST_ALIASED) {
            placeholders.putIfAbsent(text, "<" + placeholder + ">");
        }
    }

    synchronized Map<String, String> observations() {
        Map<String, String> normalized = new LinkedHashMap<>();
        var longestFirst = placeholders.keySet().stream().sorted(Comparator.comparing(text -> -text.length())).toList();
        values.forEach((name, value) -> {
            String line = CLIENT.matcher(name + "\t" + value).replaceAll("<client>");
            for (String text : longestFirst) {
                line = line.replace(text, placeholders.get(text));
            }
            line = ID.matcher(line).replaceAll("<other id>");
            line = ADDRESS.matcher(line).replaceAll("<address>");
            String[] parts = TIME.matcher(line).replaceAll("<time>").split("\t", 2);
            normalized.merge(parts[0], parts[1], (first, second) -> first + " and " + second);
        });
        return normalized;
    }
}
