import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.client.producer.TransactionSendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** Half messages, their outcomes and their checks. RocketMQ 4 looks for open transactions once a minute. */
final class Transactions {
    private static final int CHECKED_WITHIN_S = 90;
    private static final LocalTransactionState COMMIT = LocalTransactionState.COMMIT_MESSAGE;
    private static final LocalTransactionState ROLLBACK = LocalTransactionState.ROLLBACK_MESSAGE;
    private static final LocalTransactionState UNKNOWN = LocalTransactionState.UNKNOW;

    private Transactions() {
    }

    /** A producer that gives the same answer to every check. */
    private static final class Sender implements TransactionListener {
        final BlockingQueue<Map<String, Object>> checks = new LinkedBlockingQueue<>();
        final TransactionMQProducer producer;
        private final Case c;
        private final LocalTransactionState answer;
        private Callable<LocalTransactionState> local;

        Sender(Case c, LocalTransactionState answer) throws Exception {
            this.c = c;
            this.answer = answer;
            producer = c.start(new TransactionMQProducer("p-" + c.topic), made -> made.setTransactionListener(this));
        }

        TransactionSendResult send(Message message, Callable<LocalTransactionState> transaction) throws Exception {
            local = transaction;
            return c.sent(() -> producer.sendMessageInTransaction(message, null));
        }

        Map<String, Object> nextCheck() throws InterruptedException {
            return checks.poll(CHECKED_WITHIN_S, TimeUnit.SECONDS);
        }

        @Override
        public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
            try {
                return local.call();
            } catch (Exception thrown) {
                throw new IllegalStateException(thrown);
            }
        }

        @Override
        public LocalTransactionState checkLocalTransaction(MessageExt message) {
            Map<String, Object> fields = Values.fields(message);
            fields.put("queueOffset", halfOffset(message.getQueueOffset()));
            checks.add(fields);
            return answer;
        }
    }

    /** All half messages of a broker share one queue, so their offsets depend on the concurrent cases. */
    private static Object halfOffset(long offset) {
        return offset >= 0 ? "<half offset>" : offset;
    }

    private static void seeResult(Case c, TransactionSendResult result) {
        c.see("send", result);
        c.see("send.queueOffset", halfOffset(result.getQueueOffset()));
    }

    static void addTo(Suite suite) {
        checks(suite);
        outcomes(suite);
    }

    private static void checks(Suite suite) {
        suite.waiting("transaction.checked-and-committed", c -> {
            c.create(1);
            Sender sender = new Sender(c, COMMIT);
            long started = System.currentTimeMillis();
            Message message = c.message("half", "tag", "key");
            message.putUserProperty("own", "value");
            seeResult(c, sender.send(message, () -> UNKNOWN));
            c.see("visibleBeforeCheck", c.admin.maxOffset(c.queue(0)));
            c.see("check", sender.nextCheck());
            c.timing("firstCheck", System.currentTimeMillis() - started, 6, CHECKED_WITHIN_S);
            c.see("pulled", c.read(c.queue(0), 1));
        });
        suite.waiting("transaction.checked-twice", c -> {
            c.create(1);
            Sender sender = new Sender(c, UNKNOWN);
            sender.send(c.message("half"), () -> UNKNOWN);
            sender.nextCheck();
            long first = System.currentTimeMillis();
            c.see("secondCheck", sender.nextCheck());
            c.timing("interval", System.currentTimeMillis() - first, 15, CHECKED_WITHIN_S);
            c.see("maxOffset", c.admin.maxOffset(c.queue(0)));
        });
        suite.waiting("transaction.checked-and-rolled-back", c -> {
            c.create(1);
            Sender sender = new Sender(c, ROLLBACK);
            sender.send(c.message("half"), () -> UNKNOWN);
            c.see("checked", sender.nextCheck() != null);
            sender.send(c.message("marker"), () -> COMMIT);
            c.see("bodies", Case.bodies(c.read(c.queue(0), 1)));
        });
        suite.waiting("transaction.checked-at-another-producer", c -> {
            c.create(1);
            Sender first = new Sender(c, COMMIT);
            first.send(c.message("half"), () -> UNKNOWN);
            first.producer.shutdown();
            Sender second = new Sender(c, COMMIT);
            second.send(c.message("marker"), () -> COMMIT);
            c.see("checked", second.nextCheck() != null);
            c.see("bodies", Case.bodies(c.read(c.queue(0), 2)).stream().sorted().toList());
        });
        suite.waiting("transaction.immunity-time", c -> {
            c.create(1);
            Sender sender = new Sender(c, COMMIT);
            Message message = c.message("half");
            message.putUserProperty("CHECK_IMMUNITY_TIME_IN_SECONDS", "12");
            long started = System.currentTimeMillis();
            sender.send(message, () -> UNKNOWN);
            c.see("checked", sender.checks.poll(2 * CHECKED_WITHIN_S, TimeUnit.SECONDS) != null);
            c.timing("firstCheck", System.currentTimeMillis() - started, 12, 2 * CHECKED_WITHIN_S);
            c.see("immunity", c.read(c.queue(0), 1).get(0).getProperty("CHECK_IMMUNITY_TIME_IN_SECONDS"));
        });
        suite.waiting("transaction.local-transaction-throws", c -> {
            c.create(1);
            Sender sender = new Sender(c, COMMIT);
            c.see("state", sender.send(c.message("half"), () -> {
                throw new IllegalStateException("the database is down");
            }).getLocalTransactionState());
            c.see("checked", sender.nextCheck() != null);
            c.see("bodies", Case.bodies(c.read(c.queue(0), 1)));
        });
        suite.waiting("transaction.local-transaction-of-9-seconds", c -> {
            c.create(1);
            Sender sender = new Sender(c, ROLLBACK);
            sender.send(c.message("slow"), () -> {
                Thread.sleep(9000);
                return COMMIT;
            });
            c.see("bodies", Case.bodies(c.read(c.queue(0), 1)));
            c.see("checks", sender.checks.size());
        });
    }

    private static void outcomes(Suite suite) {
        suite.add("transaction.committed", c -> {
            c.create(1);
            Message message = c.message("half", "tag", "key");
            message.setFlag(5);
            seeResult(c, new Sender(c, UNKNOWN).send(message, () -> COMMIT));
            c.see("transactionId", message.getTransactionId());
            c.see("pulled", c.read(c.queue(0), 1));
        });
        suite.add("transaction.rolled-back", c -> {
            c.create(1);
            Sender sender = new Sender(c, UNKNOWN);
            seeResult(c, sender.send(c.message("half"), () -> ROLLBACK));
            sender.send(c.message("marker"), () -> COMMIT);
            c.see("bodies", Case.bodies(c.read(c.queue(0), 1)));
        });
        suite.add("transaction.offset-is-assigned-at-commit", c -> {
            c.create(1);
            new Sender(c, UNKNOWN).send(c.message("half"), () -> {
                c.store(c.message("plain"), 0);
                return COMMIT;
            });
            c.see("bodies", Case.bodies(c.read(c.queue(0), 2)));
        });
        suite.add("transaction.object-reused", c -> {
            c.create(1);
            Sender sender = new Sender(c, UNKNOWN);
            Message message = c.message("same");
            for (LocalTransactionState outcome : List.of(ROLLBACK, COMMIT, COMMIT)) {
                sender.send(message, () -> outcome);
            }
            c.see("bodies", Case.bodies(c.read(c.queue(0), 2)));
        });
        suite.add("transaction.compressed", c -> {
            c.create(1);
            new Sender(c, UNKNOWN).send(c.message("text ".repeat(4000)), () -> COMMIT);
            c.see("pulled", c.read(c.queue(0), 1));
        });
        suite.add("transaction.with-delay-level", c -> {
            c.create(1);
            Message message = c.message("half");
            message.setDelayTimeLevel(5);
            Sender sender = new Sender(c, UNKNOWN);
            if (c.attempt("send", () -> sender.send(message, () -> COMMIT))) {
                c.see("bodies", Case.bodies(c.read(c.queue(0), 1)));
            }
        });
        suite.add("transaction.creates-topic", c -> {
            c.see("status", new Sender(c, UNKNOWN).send(c.message("half"), () -> COMMIT).getSendStatus());
            Case.await(Case.SOON_S, () -> c.admin.examineTopicRouteInfo(c.topic) != null);
            c.call("queues", () -> c.admin.examineTopicRouteInfo(c.topic).getQueueDatas());
        });
        suite.add("transaction.consumed-message-again", c -> {
            c.create(1);
            new Sender(c, UNKNOWN).send(c.message("half"), () -> COMMIT);
            MessageExt consumed = c.read(c.queue(0), 1).get(0);
            c.call("status", () -> c.send(consumed, 0).getSendStatus());
            c.store(c.message("marker"), 0);
            c.see("bodies", Case.bodies(c.read(c.queue(0), 2)));
        });
        suite.add("transaction.found-by-key", c -> {
            c.create(1);
            var result = new Sender(c, UNKNOWN).send(c.message("half", "tag", "key"), () -> COMMIT);
            c.read(c.queue(0), 1);
            Queries.seeFound(c, "byKey", c.topic, "key", 1);
            c.call("byId", () -> Case.body(c.admin.viewMessage(c.topic, result.getMsgId())));
        });
    }
}
