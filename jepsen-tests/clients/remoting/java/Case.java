import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.remoting.RPCHook;

/** One JSON line per case, as sdk_cases.rs reads it. */
final class Case {
    private Case() {
    }

    /** Signs what a client asks. */
    static RPCHook signed() {
        return new AclClientRPCHook(
            new SessionCredentials(System.getenv("LEDGERMQ_ACCESS_KEY"), System.getenv("LEDGERMQ_SECRET_KEY")));
    }

    /** Waits for the other programs. What it returns is done when the fault is over. */
    static Future<String> fault() throws IOException {
        BufferedReader harness = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        System.out.println("ready");
        harness.readLine();
        FutureTask<String> over = new FutureTask<>(harness::readLine);
        new Thread(over).start();
        System.out.println("half");
        return over;
    }

    /** Runs it and says what it returned: what is wrong, or null. */
    static void run(String name, Callable<String> body) {
        String fault;
        try {
            fault = body.call();
        } catch (Exception thrown) {
            fault = thrown.toString();
        }
        String text = fault == null ? "null" : '"' + fault.replaceAll("[\"\\\\\\p{Cntrl}]", " ") + '"';
        System.out.println("{\"case\":\"" + name + "\",\"fault\":" + text + "}");
    }
}
