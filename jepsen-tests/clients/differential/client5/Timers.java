import org.apache.rocketmq.common.message.Message;

/** Messages with a delivery time, and their recall. RocketMQ's timer has a precision of one second. */
final class Timers {
    private static final long DAY_MS = 24 * 3600 * 1000L;

    private Timers() {
    }

    private static Message due(Case c, String body, long inMs) {
        Message message = c.message(body);
        message.setDeliverTimeMs(System.currentTimeMillis() + inMs);
        return message;
    }

    static void addTo(Suite suite) {
        suite.waiting("timer.delay-in-seconds", c -> Delays.arrives(c, message -> message.setDelayTimeSec(8), 6));
        suite.waiting("timer.delay-in-milliseconds", c ->
            Delays.arrives(c, message -> message.setDelayTimeMs(8000), 6));
        suite.waiting("timer.delivery-time", c ->
            Delays.arrives(c, message -> message.setDeliverTimeMs(System.currentTimeMillis() + 15_000), 13));
        suite.add("timer.delivery-time-in-the-past", c -> c.roundTrip(c.cluster.producer, due(c, "late", -60_000)));
        suite.waiting("timer.level-and-time", c -> Delays.arrives(c, message -> {
            message.setDelayTimeLevel(1);
            message.setDelayTimeSec(600);
        }, 1));
        suite.add("timer.longest-delay", c -> {
            c.create(1);
            for (int days : new int[] {2, 4, 400}) {
                c.call(days + "days", () -> c.send(due(c, "later", days * DAY_MS), 0).getSendStatus());
            }
        });
        suite.add("timer.malformed-time", c -> {
            c.create(1);
            Message message = c.message("when");
            message.getProperties().put("TIMER_DELIVER_MS", "soon");
            c.call("send", () -> c.send(message, 0).getSendStatus());
        });
        suite.waiting("timer.recall", c -> {
            c.create(1);
            String handle = c.send(due(c, "recalled", 15_000), 0).getRecallHandle();
            c.see("hasHandle", handle != null);
            c.call("recall", () -> c.cluster.producer.recallMessage(c.topic, handle));
            c.send(due(c, "marker", 17_000), 0);
            c.awaitStored(c.queue(0), 1, 45);
            c.see("first", Case.bodies(c.read(c.queue(0), 1)).get(0));
            c.call("tooLate", () -> c.cluster.producer.recallMessage(c.topic, handle));
        });
    }
}
