import java.util.List;
import java.util.Set;
import java.util.stream.Stream;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.common.UtilAll;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;

/** DefaultMQPushConsumer: concurrent, orderly and broadcasting consumption, and rebalancing. */
final class Pushes {
    /** Below the 20 s after which a client rebalances without the broker's notification. */
    private static final int NOTIFIED_WITHIN_S = 10;

    private Pushes() {
    }

    static void addTo(Suite suite) {
        concurrent(suite);
        rebalances(suite);
        orderly(suite);
        broadcasting(suite);
    }

    private static void concurrent(Suite suite) {
        suite.waiting("push.fields", c -> {
            c.create(1);
            Inbox inbox = c.push().awaitQueues(1);
            c.send(c.message("hello", "tag", "key"), 0);
            c.see("delivered", inbox.next(Case.SOON_S).fields());
            c.seeCommitted("committed", 1);
        });
        suite.waiting("push.backlog", c -> {
            c.fill(40);
            c.see("bodies", c.push(inbox -> inbox.consumer.setConsumeMessageBatchMaxSize(10)).bodies(40));
            c.seeCommitted("committed", 40);
        });
        for (ConsumeFromWhere from : List.of(ConsumeFromWhere.CONSUME_FROM_LAST_OFFSET,
            ConsumeFromWhere.CONSUME_FROM_TIMESTAMP)) {
            suite.add("push." + from.name().toLowerCase().replace('_', '-'), c -> {
                c.fill(2);
                Inbox inbox = c.push(made -> {
                    made.consumer.setConsumeFromWhere(from);
                    made.consumer.setConsumeTimestamp(UtilAll.timeMillisToHumanString3(4_000_000_000_000L));
                }).awaitQueues(1);
                c.send(c.message("new"), 0);
                c.see("first", inbox.bodies(1));
            });
        }
        suite.waiting("push.restart", c -> {
            c.fill(2);
            Inbox first = c.push();
            first.bodies(2);
            c.seeCommitted("committed", 2);
            first.consumer.shutdown();
            c.store(c.message("new"), 0);
            c.see("second", c.push().bodies(1));
        });
        suite.waiting("push.offset-skips-filtered-messages", c -> {
            c.create(1);
            for (String tag : List.of("b", "a", "b", "b")) {
                c.store(c.message(tag, tag, ""), 0);
            }
            c.see("bodies", c.push(inbox -> inbox.consumer.subscribe(c.topic, "a")).bodies(1));
            // A client commits past filtered messages only after a long poll has found nothing.
            Case.await(45, () -> c.committed(c.group, 0) == 4);
            c.call("committed", () -> c.committed(c.group, 0));
        });
        suite.add("push.sql", c -> {
            c.create(1);
            c.attempt("start", () ->
                c.push(inbox -> inbox.consumer.subscribe(c.topic, MessageSelector.bySql("TAGS = 'a'"))));
        });
        suite.add("push.two-topics", c -> {
            c.fill(1);
            c.create(c.topic + "-b", 1, 1, 6);
            c.store(new Message(c.topic + "-b", Case.bytes("other")), 0);
            Inbox inbox = c.push(made -> made.consumer.subscribe(c.topic + "-b", "*"));
            c.see("bodies", inbox.bodies(2).stream().sorted().toList());
        });
        suite.add("push.namespace", c -> {
            c.create("space%" + c.topic, 1, 1, 6);
            c.store(new Message("space%" + c.topic, Case.bytes("hello")), 0);
            c.see("delivered", c.push(inbox -> {
                inbox.consumer.unsubscribe(c.topic);
                inbox.consumer.setNamespace("space");
                inbox.consumer.subscribe(c.topic, "*");
            }).next(Case.SOON_S).fields());
        });
        suite.add("push.subscription-in-each-pull", c -> {
            c.fill(2);
            c.see("bodies", c.push(inbox -> inbox.consumer.setPostSubscriptionWhenPull(true)).bodies(2));
        });
        suite.waiting("push.starts-before-its-topic", c -> {
            Inbox inbox = c.push();
            c.call("route", () -> c.admin.examineTopicRouteInfo(c.topic));
            c.fill(1);
            c.see("bodies", inbox.bodies(1, 50));
        });
        suite.waiting("push.subscription-changes", c -> {
            c.create(1);
            Inbox inbox = c.push(made -> made.consumer.subscribe(c.topic, "a")).awaitQueues(1);
            inbox.consumer.subscribe(c.topic, "a || b");
            // A long poll that began before the change still has the old filter.
            c.store(c.message("a", "a", ""), 0);
            c.see("before", inbox.bodies(1, 50));
            c.store(c.message("b", "b", ""), 0);
            c.see("after", inbox.bodies(1, 50));
        });
    }

    private static void rebalances(Suite suite) {
        suite.waiting("rebalance.join-and-leave", c -> {
            c.create(4);
            Inbox first = c.push().awaitQueues(4);
            Inbox second = c.push();
            c.see("sharedPromptly", Case.await(NOTIFIED_WITHIN_S, () -> first.queues().size() == 2));
            c.see("queues", List.of(first.queues(), second.awaitQueues(2).queues()));
            second.consumer.shutdown();
            c.see("returnedPromptly", Case.await(NOTIFIED_WITHIN_S, () -> first.queues().size() == 4));
        });
        suite.waiting("rebalance.connection-closes", c -> {
            c.create(2);
            Inbox first = c.push().awaitQueues(2);
            Inbox second = c.push().awaitQueues(1);
            first.awaitQueues(1);
            // Closes the connections without unregistering, as the end of a process does.
            var instance = second.consumer.getDefaultMQPushConsumerImpl().getmQClientFactory();
            instance.getMQClientAPIImpl().shutdown();
            c.see("returnedPromptly", Case.await(NOTIFIED_WITHIN_S, () -> first.queues().size() == 2));
        });
        suite.waiting("rebalance.more-queues", c -> {
            c.create(1);
            Inbox inbox = c.push().awaitQueues(1);
            c.create(2);
            c.send(c.message("in the new queue"), 1);
            c.see("bodies", inbox.bodies(1, 50));
        });
    }

    private static void orderly(Suite suite) {
        suite.waiting("orderly.order", c -> {
            c.fill(20);
            Inbox inbox = c.push(Inbox::orderly);
            c.see("first", inbox.next(Case.SOON_S).fields());
            c.see("others", inbox.bodies(19));
            c.seeCommitted("committed", 20);
        });
        suite.add("orderly.failure-blocks-the-queue", c -> {
            c.fill(2);
            c.see("bodies", c.push(inbox -> {
                inbox.orderly();
                inbox.fails = message -> message.getQueueOffset() == 0 && message.getReconsumeTimes() < 2;
            }).bodies(4));
        });
        suite.waiting("orderly.handover", c -> {
            c.fill(2);
            Inbox first = c.push(Inbox::orderly);
            first.bodies(2);
            c.seeCommitted("committed", 2);
            first.consumer.shutdown();
            c.store(c.message("new"), 0);
            c.see("second", c.push(Inbox::orderly).bodies(1));
        });
        suite.add("orderly.locks", c -> {
            c.create(2);
            var api = c.pullConsumer().getDefaultMQPullConsumerImpl().getRebalanceImpl().getmQClientFactory()
                .getMQClientAPIImpl();
            int step = 0;
            for (String action : List.of("a locks 0", "a locks 0", "b locks 0 1", "b unlocks 0", "b locks 0",
                "a unlocks 0", "b locks 0", "a locks 7")) {
                String[] words = action.split(" ");
                var queues = Set.copyOf(Stream.of(words).skip(2).map(id -> c.queue(Integer.parseInt(id))).toList());
                String name = "step" + ++step + " " + action;
                if (words[1].equals("locks")) {
                    var request = Release.lockRequest();
                    request.setConsumerGroup(c.group);
                    request.setClientId(words[0]);
                    request.setMqSet(queues);
                    c.call(name, () -> api.lockBatchMQ(c.broker, request, Cluster.TIMEOUT_MS));
                } else {
                    var request = Release.unlockRequest();
                    request.setConsumerGroup(c.group);
                    request.setClientId(words[0]);
                    request.setMqSet(queues);
                    c.attempt(name, () -> api.unlockBatchMQ(c.broker, request, Cluster.TIMEOUT_MS, false));
                }
            }
        });
    }

    private static void broadcasting(Suite suite) {
        suite.add("broadcast.every-member", c -> {
            c.fill(2);
            Inbox first = c.push(inbox -> Release.broadcast(inbox.consumer));
            c.see("first", first.bodies(2));
            c.seeConnection();
            c.see("second", c.push(inbox -> Release.broadcast(inbox.consumer)).bodies(2));
            c.call("committed", () -> c.committed(c.group, 0));
        });
        suite.add("broadcast.from-last-offset", c -> {
            c.fill(2);
            Inbox inbox = c.push(made -> {
                Release.broadcast(made.consumer);
                made.consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_LAST_OFFSET);
            }).awaitQueues(1);
            c.send(c.message("new"), 0);
            c.see("first", inbox.bodies(1));
        });
        suite.add("broadcast.orderly", c -> {
            c.fill(5);
            c.see("bodies", c.push(inbox -> {
                Release.broadcast(inbox.consumer);
                inbox.orderly();
            }).bodies(5));
        });
    }
}
