import java.io.PrintWriter;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.regex.Pattern;

/**
 * Runs cases against one server and writes a line of case, name and value, separated by tabs, for each observation.
 *
 * <p>Arguments: the name server, the output file, a regular expression for case names, and {@code together} or
 * {@code alone} to select the cases that run concurrently or those that change the whole cluster.
 */
public final class Suite {
    private static final int QUICK_AT_ONCE = 8;
    private static final int WAITING_AT_ONCE = 64;
    private static final int ENDS_WITHIN_MINUTES = 10;

    interface Body {
        void run(Case c) throws Exception;
    }

    private enum Kind { QUICK, WAITING, ALONE }

    private record Entry(String name, Kind kind, Body body) {
    }

    private final List<Entry> entries = new ArrayList<>();

    /** Adds a case that only waits for responses. */
    void add(String name, Body body) {
        entries.add(new Entry(name, Kind.QUICK, body));
    }

    /** Adds a case that spends most of its time waiting for a timer. */
    void waiting(String name, Body body) {
        entries.add(new Entry(name, Kind.WAITING, body));
    }

    /** Adds a case that would disturb the others. */
    void alone(String name, Body body) {
        entries.add(new Entry(name, Kind.ALONE, body));
    }

    public static void main(String[] arguments) {
        run(arguments, suite -> {
            // The longest waits come first.
            Transactions.addTo(suite);
            Retries.addTo(suite);
            Release.addTo(suite);
            Delays.addTo(suite);
            Sends.addTo(suite);
            Messages.addTo(suite);
            Batches.addTo(suite);
            Pulls.addTo(suite);
            LitePulls.addTo(suite);
            Pushes.addTo(suite);
            Offsets.addTo(suite);
            Queries.addTo(suite);
            Topics.addTo(suite);
            Groups.addTo(suite);
            Brokers.addTo(suite);
        });
    }

    /** Runs the cases that {@code cases} adds, and ends the process. */
    static void run(String[] arguments, Consumer<Suite> cases) {
        try (PrintWriter output = new PrintWriter(arguments[1], StandardCharsets.UTF_8)) {
            Suite suite = new Suite();
            cases.accept(suite);
            suite.run(arguments[0], Pattern.compile(arguments[2]), arguments[3].equals("alone"), output);
        } catch (Throwable thrown) {
            thrown.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        Runtime.getRuntime().halt(0);
    }

    private void run(String nameServer, Pattern wanted, boolean alone, PrintWriter output) throws Exception {
        List<Entry> chosen = entries.stream()
            .filter(entry -> wanted.matcher(entry.name).find() && (entry.kind == Kind.ALONE) == alone).toList();
        if (chosen.isEmpty()) {
            return;
        }
        Cluster cluster = new Cluster(nameServer);
        ExecutorService quick = Executors.newFixedThreadPool(alone ? 1 : QUICK_AT_ONCE);
        ExecutorService waiting = Executors.newFixedThreadPool(WAITING_AT_ONCE);
        for (Entry entry : chosen) {
            (entry.kind == Kind.WAITING ? waiting : quick).execute(() -> runOne(cluster, entry, output));
        }
        quick.shutdown();
        waiting.shutdown();
        if (!quick.awaitTermination(ENDS_WITHIN_MINUTES, TimeUnit.MINUTES)
            || !waiting.awaitTermination(ENDS_WITHIN_MINUTES, TimeUnit.MINUTES)) {
            throw new IllegalStateException("some cases did not end");
        }
    }

    private static void runOne(Cluster cluster, Entry entry, PrintWriter output) {
        Case c = new Case(cluster, entry.name);
        long started = System.currentTimeMillis();
        try {
            entry.body.run(c);
        } catch (Throwable thrown) {
            c.see("aborted", thrown);
            System.err.println(entry.name + " aborted at " + List.of(thrown.getStackTrace()));
        }
        synchronized (output) {
            c.observations().forEach((name, value) -> output.println(entry.name + "\t" + name + "\t" + value));
            output.flush();
        }
        c.close();
        System.err.println(entry.name + " took " + (System.currentTimeMillis() - started) + " ms");
    }
}
