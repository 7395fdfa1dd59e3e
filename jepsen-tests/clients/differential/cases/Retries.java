import java.util.List;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** Messages that a consumer fails: retry topics, their waits, and dead letters. */
final class Retries {
    /** A new group finds its retry topic only with a rebalance, which is due every 20 s. */
    private static final int RETRIED_WITHIN_S = 60;

    private Retries() {
    }

    static List<MessageExt> deadLetters(Case c) throws Exception {
        String topic = "%DLQ%" + c.group;
        c.awaitStored(c.queue(topic, 0), 1, RETRIED_WITHIN_S);
        Case.await(5, () -> c.admin.examineTopicRouteInfo(topic) != null);
        return c.read(c.queue(topic, 0), 0);
    }

    private static void storeOne(Case c) throws Exception {
        c.create(2);
        Message message = c.message("hello", "tag", "key");
        message.putUserProperty("own", "value");
        message.setFlag(9);
        c.store(message, 1);
    }

    static void addTo(Suite suite) {
        suite.waiting("retry.default-waits", c -> {
            storeOne(c);
            Inbox inbox = c.push(made -> made.fails = message -> message.getReconsumeTimes() < 2);
            Inbox.Delivery first = inbox.next(Case.SOON_S);
            Inbox.Delivery second = inbox.next(RETRIED_WITHIN_S);
            c.see("second", second.fields());
            c.timing("firstWait", second.at() - first.at(), 10, RETRIED_WITHIN_S);
            Inbox.Delivery third = inbox.next(RETRIED_WITHIN_S);
            c.see("third", third.fields());
            c.timing("secondWait", third.at() - second.at(), 30, 50);
        });
        suite.waiting("retry.until-dead-letter", c -> {
            storeOne(c);
            Inbox inbox = c.push(made -> {
                made.fails = message -> true;
                made.retryLevel = 1;
                made.consumer.setMaxReconsumeTimes(2);
            });
            c.see("attempts", inbox.take(3, RETRIED_WITHIN_S).stream().map(Inbox.Delivery::reconsumeTimes).toList());
            c.call("deadLetters", () -> deadLetters(c));
            c.call("retryTopic", () -> c.admin.examineTopicStats("%RETRY%" + c.group));
        });
        suite.waiting("retry.does-not-block-the-queue", c -> {
            c.fill(3);
            Inbox inbox = c.push(made -> {
                made.fails = message -> Case.body(message).equals("m0") && message.getReconsumeTimes() == 0;
                made.retryLevel = 2;
            });
            c.see("bodies", inbox.bodies(4, RETRIED_WITHIN_S));
            c.seeCommitted("committed", 3);
        });
        suite.waiting("retry.compressed", c -> {
            c.create(1);
            c.store(c.message("text ".repeat(4000)), 0);
            Inbox inbox = c.push(made -> {
                made.fails = message -> message.getReconsumeTimes() == 0;
                made.retryLevel = 1;
            });
            inbox.next(Case.SOON_S);
            c.see("second", inbox.next(RETRIED_WITHIN_S).fields());
        });
        suite.waiting("retry.orderly-until-dead-letter", c -> {
            c.fill(2);
            c.see("bodies", c.push(made -> {
                made.orderly();
                made.fails = message -> Case.body(message).equals("m0");
                made.consumer.setMaxReconsumeTimes(1);
            }).bodies(3));
            c.call("deadLetters", () -> deadLetters(c));
        });
        suite.add("retry.dead-letter-at-once", c -> {
            storeOne(c);
            c.push(made -> {
                made.fails = message -> true;
                made.retryLevel = -1;
            });
            c.call("deadLetters", () -> deadLetters(c));
            c.call("queues", () -> c.admin.examineTopicRouteInfo("%DLQ%" + c.group).getQueueDatas());
        });
        suite.add("retry.no-retries-allowed", c -> {
            storeOne(c);
            c.push(made -> {
                made.fails = message -> true;
                made.consumer.setMaxReconsumeTimes(0);
            });
            List<MessageExt> dead = deadLetters(c);
            c.see("reconsumeTimes", dead.stream().map(MessageExt::getReconsumeTimes).toList());
            Queries.seeFound(c, "byKeyInDeadLetters", "%DLQ%" + c.group, "key", 1);
            Queries.seeFound(c, "byKeyInTopic", c.topic, "key", 1);
            c.call("byId", () -> c.admin.viewMessage("%DLQ%" + c.group, dead.get(0).getMsgId()).getTopic());
        });
        suite.waiting("retry.dead-letters-are-consumed", c -> {
            storeOne(c);
            c.push(made -> {
                made.fails = message -> true;
                made.retryLevel = -1;
            });
            deadLetters(c);
            c.see("bodies", c.push(made -> {
                made.consumer.setConsumerGroup(c.group + "-b");
                made.consumer.unsubscribe(c.topic);
                made.consumer.subscribe("%DLQ%" + c.group, "*");
            }).bodies(1));
        });
        suite.waiting("retry.sent-back-by-a-pull-consumer", c -> {
            storeOne(c);
            var consumer = c.pullConsumer();
            MessageExt message = consumer.pull(c.queue(1), "*", 0, 1).getMsgFoundList().get(0);
            c.attempt("sendBack", () -> consumer.sendMessageBack(message, 1));
            c.call("retries", () -> c.read(c.queue("%RETRY%" + c.group, 0), 1));
        });
        suite.add("retry.topics-of-a-new-group", c -> {
            c.create(1);
            c.push().awaitQueues(1);
            Case.await(10, () -> c.admin.examineTopicRouteInfo("%RETRY%" + c.group) != null);
            c.call("retry", () -> c.admin.examineTopicRouteInfo("%RETRY%" + c.group).getQueueDatas());
            c.call("deadLetters", () -> c.admin.examineTopicRouteInfo("%DLQ%" + c.group).getQueueDatas());
        });
    }
}
