import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.AckCallback;
import org.apache.rocketmq.client.consumer.AckResult;
import org.apache.rocketmq.client.consumer.PopCallback;
import org.apache.rocketmq.client.consumer.PopResult;
import org.apache.rocketmq.client.impl.MQClientAPIImpl;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageRequestMode;
import org.apache.rocketmq.remoting.protocol.header.AckMessageRequestHeader;
import org.apache.rocketmq.remoting.protocol.header.ChangeInvisibleTimeRequestHeader;
import org.apache.rocketmq.remoting.protocol.header.PopMessageRequestHeader;

/** POP consumption, through a push consumer and through the client's single requests. */
final class Pops {
    private static final int REDELIVERED_WITHIN_S = 70;
    /** Without a long poll, RocketMQ too may return nothing although messages wait. */
    private static final int POLL_MS = 15_000;

    private Pops() {
    }

    private static void enable(Case c) throws Exception {
        c.createGroup(c.group);
        c.admin.setMessageRequestMode(c.broker, c.topic, c.group, MessageRequestMode.POP, 8, Cluster.TIMEOUT_MS);
    }

    private static Inbox push(Case c, Case.Setup<Inbox> setup) throws Exception {
        enable(c);
        return c.push(inbox -> {
            inbox.consumer.setClientRebalance(false);
            setup.apply(inbox);
        });
    }

    /** Records a delivery. The receipt handle is opaque, apart from the parts that the client parses. */
    private static void see(Case c, String name, Map<String, Object> fields) {
        c.see(name, fields);
        String handle = (String) ((Map<?, ?>) fields.get("property")).get("POP_CK");
        if (handle != null) {
            String[] parts = handle.split(" ");
            parts[0] = "<checkpoint>";
            parts[3] = "<revive queue>";
            c.see(name + ".property.POP_CK", String.join(" ", parts));
        }
    }

    /** The POP requests of one client. */
    private static final class Requests {
        private final Case c;
        private final MQClientAPIImpl api;

        Requests(Case c) throws Exception {
            this.c = c;
            enable(c);
            api = c.producer(producer -> { }).getDefaultMQProducerImpl().getMqClientFactory().getMQClientAPIImpl();
        }

        PopResult pop(Case.Setup<PopMessageRequestHeader> setup) throws Exception {
            PopMessageRequestHeader header = new PopMessageRequestHeader();
            header.setConsumerGroup(c.group);
            header.setTopic(c.topic);
            header.setQueueId(-1);
            header.setMaxMsgNums(32);
            header.setInvisibleTime(60_000);
            header.setBornTime(System.currentTimeMillis());
            header.setExpType("TAG");
            header.setExp("*");
            setup.apply(header);
            CompletableFuture<PopResult> result = new CompletableFuture<>();
            api.popMessageAsync(c.cluster.brokerName, c.broker, header, Cluster.TIMEOUT_MS, new PopCallback() {
                @Override
                public void onSuccess(PopResult popped) {
                    result.complete(popped);
                }

                @Override
                public void onException(Throwable thrown) {
                    result.completeExceptionally(thrown);
                }
            });
            return result.get(Cluster.TIMEOUT_MS, TimeUnit.MILLISECONDS);
        }

        MessageExt first(long invisibleMs) throws Exception {
            return pop(header -> {
                header.setInvisibleTime(invisibleMs);
                header.setPollTime(POLL_MS);
            }).getMsgFoundList().get(0);
        }

        void see(String name, Case.Setup<PopMessageRequestHeader> setup) {
            c.call(name, () -> {
                PopResult result = pop(setup);
                Map<String, Object> fields = Values.declaredFields(result);
                fields.put("msgFoundList", Case.bodies(result.getMsgFoundList()));
                return fields;
            });
        }

        AckResult acknowledge(MessageExt message, long offset) throws Exception {
            AckMessageRequestHeader header = new AckMessageRequestHeader();
            header.setConsumerGroup(c.group);
            header.setTopic(c.topic);
            header.setQueueId(message.getQueueId());
            header.setOffset(offset);
            header.setExtraInfo(message.getProperty("POP_CK"));
            return acknowledged(done -> api.ackMessageAsync(c.broker, Cluster.TIMEOUT_MS, done, header));
        }

        AckResult changeInvisibleTime(MessageExt message, long milliseconds) throws Exception {
            ChangeInvisibleTimeRequestHeader header = new ChangeInvisibleTimeRequestHeader();
            header.setConsumerGroup(c.group);
            header.setTopic(c.topic);
            header.setQueueId(message.getQueueId());
            header.setOffset(message.getQueueOffset());
            header.setExtraInfo(message.getProperty("POP_CK"));
            header.setInvisibleTime(milliseconds);
            return acknowledged(done ->
                api.changeInvisibleTimeAsync(c.cluster.brokerName, c.broker, header, Cluster.TIMEOUT_MS, done));
        }

        /** Returns the bodies and attempts of the next messages that become visible. */
        List<String> redelivered() throws Exception {
            long deadline = System.currentTimeMillis() + REDELIVERED_WITHIN_S * 1000L;
            while (System.currentTimeMillis() < deadline) {
                List<MessageExt> found = pop(header -> header.setPollTime(2000)).getMsgFoundList();
                if (found != null && !found.isEmpty()) {
                    return found.stream().map(one -> Case.body(one) + " " + one.getReconsumeTimes()).toList();
                }
            }
            return List.of();
        }
    }

    private static AckResult acknowledged(Case.Setup<AckCallback> request) throws Exception {
        CompletableFuture<AckResult> result = new CompletableFuture<>();
        request.apply(new AckCallback() {
            @Override
            public void onSuccess(AckResult acknowledged) {
                result.complete(acknowledged);
            }

            @Override
            public void onException(Throwable thrown) {
                result.completeExceptionally(thrown);
            }
        });
        return result.get(Cluster.TIMEOUT_MS, TimeUnit.MILLISECONDS);
    }

    static void addTo(Suite suite) {
        consumers(suite);
        requests(suite);
        queuesAndOrder(suite);
    }

    private static void consumers(Suite suite) {
        suite.waiting("pop.retry", c -> {
            c.fill(1);
            Inbox inbox = push(c, made -> made.fails = message -> message.getReconsumeTimes() == 0);
            Inbox.Delivery first = inbox.next(Case.SOON_S);
            Inbox.Delivery second = inbox.next(REDELIVERED_WITHIN_S);
            see(c, "second", second.fields());
            c.timing("wait", second.at() - first.at(), 9, REDELIVERED_WITHIN_S);
        });
        suite.waiting("pop.fields", c -> {
            c.create(1);
            c.store(c.message("hello", "tag", "key"), 0);
            see(c, "delivered", push(c, inbox -> { }).next(Case.SOON_S).fields());
            c.seeCommitted("committed", 1);
        });
        suite.waiting("pop.from-last-offset", c -> {
            c.fill(2);
            Inbox inbox = push(c, made -> made.consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_LAST_OFFSET));
            c.see("backlog", inbox.bodies(2, 15));
        });
        suite.add("pop.server-assigns-queues-to-pull", c -> {
            c.fill(2);
            c.see("bodies", c.push(inbox -> inbox.consumer.setClientRebalance(false)).bodies(2));
        });
        suite.add("pop.ignored-by-client-rebalance", c -> {
            c.fill(2);
            enable(c);
            c.see("bodies", c.push().bodies(2));
        });
    }

    private static void requests(Suite suite) {
        suite.add("pop.count-and-rest", c -> {
            c.fill(5);
            Requests requests = new Requests(c);
            requests.see("first", header -> {
                header.setMaxMsgNums(2);
                header.setPollTime(POLL_MS);
            });
            requests.see("second", header -> header.setPollTime(POLL_MS));
            requests.see("third", header -> { });
        });
        suite.add("pop.tag", c -> {
            c.create(1);
            for (String tag : List.of("a", "b", "a")) {
                c.store(c.message(tag, tag, ""), 0);
            }
            new Requests(c).see("popped", header -> {
                header.setExp("a");
                header.setPollTime(POLL_MS);
            });
        });
        suite.add("pop.rejected-requests", c -> {
            c.fill(1);
            Requests requests = new Requests(c);
            requests.see("tooMany", header -> header.setMaxMsgNums(33));
            requests.see("unknownTopic", header -> header.setTopic(c.topic + "-unknown"));
            requests.see("unknownQueue", header -> header.setQueueId(5));
        });
        suite.waiting("pop.long-poll-expires", c -> {
            c.create(1);
            Requests requests = new Requests(c);
            long started = System.currentTimeMillis();
            requests.see("popped", header -> header.setPollTime(5000));
            c.timing("held", System.currentTimeMillis() - started, 4, 20);
        });
        suite.waiting("pop.unacknowledged-message-returns", c -> {
            c.fill(2);
            Requests requests = new Requests(c);
            long started = System.currentTimeMillis();
            MessageExt first = requests.first(10_000);
            c.call("acknowledge", () -> requests.acknowledge(first, 0));
            c.call("acknowledgeAgain", () -> requests.acknowledge(first, 0));
            c.call("acknowledgeBeyondTheEnd", () -> requests.acknowledge(first, 99));
            c.see("redelivered", requests.redelivered());
            c.timing("invisible", System.currentTimeMillis() - started, 10, REDELIVERED_WITHIN_S);
        });
        suite.waiting("pop.invisible-time-changes", c -> {
            c.fill(1);
            Requests requests = new Requests(c);
            MessageExt message = requests.first(600_000);
            c.call("change", () -> requests.changeInvisibleTime(message, 3000).getStatus());
            c.see("redelivered", requests.redelivered());
        });
        suite.waiting("pop.group-deleted-with-its-offsets", c -> {
            c.fill(2);
            Inbox inbox = push(c, made -> { });
            inbox.bodies(2);
            c.seeCommitted("committed", 2);
            c.attempt("delete", () -> c.admin.deleteSubscriptionGroup(c.broker, c.group, true));
            c.send(c.message("new"), 0);
            c.see("next", inbox.bodies(3, 25).stream().sorted().toList());
        });
        suite.add("pop.forbidden-topic", c -> {
            c.fill(1);
            Requests requests = new Requests(c);
            c.admin.updateAndGetGroupReadForbidden(c.broker, c.group, c.topic, false);
            requests.see("popped", header -> header.setPollTime(POLL_MS));
        });
    }

    private static void queuesAndOrder(Suite suite) {
        suite.add("pop.named-queue", c -> {
            c.create(3);
            for (int index = 0; index < 6; index++) {
                c.store(c.message("m" + index), index % 2);
            }
            Requests requests = new Requests(c);
            requests.see("empty", header -> header.setQueueId(2));
            for (int queue : new int[] {1, 0}) {
                requests.see("queue" + queue, header -> {
                    header.setQueueId(queue);
                    header.setMaxMsgNums(2);
                    header.setPollTime(POLL_MS);
                });
            }
        });
        suite.waiting("pop.in-order", c -> {
            c.fill(3);
            Requests requests = new Requests(c);
            Case.Setup<PopMessageRequestHeader> inOrder = header -> {
                header.setOrder(true);
                header.setMaxMsgNums(1);
                header.setInvisibleTime(15_000);
                header.setPollTime(POLL_MS);
            };
            MessageExt first = requests.pop(inOrder).getMsgFoundList().get(0);
            see(c, "first", Values.fields(first));
            requests.see("blocked", header -> header.setOrder(true));
            c.call("acknowledge", () -> requests.acknowledge(first, 0).getStatus());
            requests.see("second", inOrder);
            MessageExt[] again = new MessageExt[1];
            Case.await(REDELIVERED_WITHIN_S, () -> (again[0] = requests.pop(inOrder).getMsgFoundList().get(0)) != null);
            see(c, "again", Values.fields(again[0]));
        });
    }
}
