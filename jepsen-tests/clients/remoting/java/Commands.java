import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import org.apache.rocketmq.tools.command.MQAdminStartup;

/**
 * Runs commands of {@code mqadmin} in one virtual machine. Each is a line, with tabs between its arguments; a line
 * {@code done} ends what it prints.
 */
public final class Commands {
    private Commands() {
    }

    public static void main(String[] arguments) throws IOException {
        System.setErr(System.out);
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = commands.readLine(); line != null; line = commands.readLine()) {
            MQAdminStartup.main0(line.split("\t"), null);
            System.out.println("\ndone");
        }
    }
}
