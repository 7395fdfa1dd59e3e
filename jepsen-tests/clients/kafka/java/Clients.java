import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;

/** Runs the cases of the Java client concurrently. */
final class Clients {
    public static void main(String[] arguments) throws Exception {
        Map<String, Case.Body> cases = Map.ofEntries(
            Map.entry("records", Basics::records),
            Map.entry("timestamps", Basics::timestamps),
            Map.entry("append-time", Basics::appendTime),
            Map.entry("recreation", Basics::recreation),
            Map.entry("rejections", Basics::rejections),
            Map.entry("invalid-records", Basics::invalidRecords),
            Map.entry("patterns", Basics::patterns),
            Map.entry("group", Basics::group),
            Map.entry("admin", Basics::administration),
            Map.entry("isolation", Transactions::isolation),
            Map.entry("fencing", Transactions::fencing),
            Map.entry("timeout", Transactions::timeout),
            Map.entry("offsets", Transactions::offsets));
        List<Thread> threads = cases.entrySet().stream()
            .map(of -> new Thread(() -> new Case(of.getKey()).run(of.getValue()))).toList();
        var isOver = new AtomicBoolean();
        var members = new Thread(() -> new Case("members").run(test -> Members.run(test, isOver::get)));
        members.start();
        threads.forEach(Thread::start);
        for (Thread thread : threads) {
            thread.join();
        }
        new Case("failover").run(Failover::run);
        isOver.set(true);
        members.join();
        System.exit(0);
    }
}
