import java.util.List;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** Delay levels. RocketMQ keeps one queue for each level, so the offset that a send returns depends on other cases. */
final class Delays {
    private Delays() {
    }

    /** Sends a delayed message to queue 1 of 2, and records the result, its arrival and its fields. */
    static void arrives(Case c, Case.Setup<Message> setup, double seconds) throws Exception {
        c.create(2);
        Message message = c.message("later", "tag", "key");
        long started = System.currentTimeMillis();
        setup.apply(message);
        var result = c.send(message, 1);
        c.see("send", List.of(result.getSendStatus(), result.getMessageQueue()));
        c.see("arrived", c.awaitStored(c.queue(1), 1, (int) seconds + Case.SOON_S));
        c.timing("arrival", System.currentTimeMillis() - started, seconds, seconds + 20);
        c.see("pulled", c.read(c.queue(1), 0));
    }

    private static Message delayed(Case c, String body, int level) {
        Message message = c.message(body);
        message.setDelayTimeLevel(level);
        return message;
    }

    static void addTo(Suite suite) {
        int[] seconds = {0, 1, 5, 10, 30};
        for (int level = 4; level >= 0; level--) {
            int chosen = level;
            suite.waiting("delay.level-" + level, c ->
                arrives(c, message -> message.setDelayTimeLevel(chosen), seconds[chosen]));
        }
        suite.add("delay.level-minus-1", c -> arrives(c, message -> message.setDelayTimeLevel(-1), 0));
        suite.waiting("delay.level-above-the-highest", c -> {
            c.create(1);
            c.call("status", () -> c.send(delayed(c, "in two hours", 99), 0).getSendStatus());
            c.send(delayed(c, "in a second", 1), 0);
            c.see("bodies", Case.bodies(c.read(c.queue(0), 1)));
        });
        suite.waiting("delay.order-within-a-level", c -> {
            c.create(1);
            for (int index = 0; index < 10; index++) {
                c.send(delayed(c, "m" + index, 1), 0);
            }
            c.see("bodies", Case.bodies(c.read(c.queue(0), 10)));
        });
        suite.waiting("delay.overtaken", c -> {
            c.create(1);
            c.send(delayed(c, "late", 3), 0);
            c.send(c.message("now"), 0);
            c.see("bodies", Case.bodies(c.read(c.queue(0), 2)));
        });
        suite.waiting("delay.consumed-message-again", c -> {
            c.create(1);
            c.send(delayed(c, "again", 2), 0);
            MessageExt first = c.read(c.queue(0), 1).get(0);
            long started = System.currentTimeMillis();
            c.send(first, 0);
            c.see("bodies", Case.bodies(c.read(c.queue(0), 2)));
            c.timing("second", System.currentTimeMillis() - started, 5, 25);
        });
    }
}
