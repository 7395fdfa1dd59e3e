import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.LoggerContext;
import ch.qos.logback.classic.PatternLayout;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import org.apache.logging.log4j.core.config.Configurator;
import org.apache.logging.log4j.core.config.builder.api.ConfigurationBuilderFactory;
import org.apache.rocketmq.logappender.log4j.RocketmqLog4jAppender;
import org.apache.rocketmq.logappender.logback.RocketmqLogbackAppender;
import org.slf4j.LoggerFactory;

/** Logs through RocketMQ's appenders for Log4j, Log4j 2 and Logback, which send one-way messages. */
final class AppendersCheck {
    private static final int EVENTS = 100;
    private static final String TAG = "log";
    private static final LoggerContext LOGBACK = (LoggerContext) LoggerFactory.getILoggerFactory();

    private interface Library {
        Consumer<String> logger(String topic);
    }

    public static void main(String[] arguments) {
        LOGBACK.getLogger("ROOT").setLevel(Level.WARN);
        Check.run(() -> {
            check("log4j", AppendersCheck::log4j);
            check("log4j2", AppendersCheck::log4j2);
            check("logback", AppendersCheck::logback);
        });
    }

    private static void check(String name, Library library) throws Exception {
        String topic = Check.createTopic(name, 2);
        var numbers = IntStream.range(0, EVENTS).boxed().toList();
        numbers.stream().map(String::valueOf).forEach(library.logger(topic));
        Check.until("the events of " + name, () -> Check.committedNumbers(topic).size() >= EVENTS);
        Check.expect("the topic has each event of " + name + " once", Check.committedNumbers(topic), numbers);
        Check.expect("each has its tag", Check.read(topic, "read_committed").stream()
            .allMatch(record -> new String(record.headers().lastHeader("rmq.tag").value()).equals(TAG)), true);
    }

    private static Consumer<String> log4j(String topic) {
        var appender = new RocketmqLog4jAppender();
        appender.setNameServerAddress(Check.NAME_SERVER);
        appender.setProducerGroup(topic);
        appender.setTopic(topic);
        appender.setTag(TAG);
        appender.setLayout(new org.apache.log4j.PatternLayout("%m"));
        appender.activateOptions();
        var logger = org.apache.log4j.Logger.getLogger(topic);
        logger.addAppender(appender);
        return logger::info;
    }

    private static Consumer<String> log4j2(String topic) {
        var builder = ConfigurationBuilderFactory.newConfigurationBuilder();
        builder.add(builder.newAppender(topic, "RocketMQ").addAttribute("nameServerAddress", Check.NAME_SERVER)
            .addAttribute("producerGroup", topic).addAttribute("topic", topic).addAttribute("tag", TAG)
            .add(builder.newLayout("PatternLayout").addAttribute("pattern", "%m")));
        builder.add(builder.newLogger(topic, "info").add(builder.newAppenderRef(topic)));
        builder.add(builder.newRootLogger("off"));
        return Configurator.initialize(builder.build()).getLogger(topic)::info;
    }

    private static Consumer<String> logback(String topic) {
        var layout = new PatternLayout();
        layout.setContext(LOGBACK);
        layout.setPattern("%m");
        layout.start();
        var appender = new RocketmqLogbackAppender();
        appender.setContext(LOGBACK);
        appender.setNameServerAddress(Check.NAME_SERVER);
        appender.setProducerGroup(topic);
        appender.setTopic(topic);
        appender.setTag(TAG);
        appender.setLayout(layout);
        appender.start();
        var logger = LOGBACK.getLogger(topic);
        logger.setLevel(Level.INFO);
        logger.setAdditive(false);
        logger.addAppender(appender);
        return logger::info;
    }
}
