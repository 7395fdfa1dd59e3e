// What users of the unmodified Node SDK saw go wrong, each as a case that ends with what is wrong or nothing.
// node sdk.js ENDPOINTS ENDPOINT LIVES-ON; the lines are those of sdk_cases.rs, the topics and consumer groups
// those of official_sdks.rs. The SDK takes one access point only.
import { Buffer } from 'node:buffer';
import console from 'node:console';
import process from 'node:process';
import { setTimeout as sleep } from 'node:timers/promises';
import rocketmq from 'rocketmq-client-nodejs';

const {
  ConsumeResult, FilterExpression, LitePushConsumerBuilder, OffsetOption, Producer, PushConsumer, SimpleConsumer,
} = rocketmq;
/** Its name is not exported. */
const SQL = 2;
const ignore = () => {};
const logger = { debug: ignore, info: ignore, warn: ignore, error: ignore };
const { LEDGERMQ_ACCESS_KEY: accessKey, LEDGERMQ_SECRET_KEY: accessSecret } = process.env;
const common = {
  endpoints: process.argv[3],
  sessionCredentials: { accessKey, accessSecret },
  namespace: '',
  logger,
  awaitDuration: 2000,
  // In place of 3 s: this machine may be busy with other tests.
  requestTimeout: 10_000,
};

async function started(client) {
  await client.startup();
  return client;
}

const producer = topic => started(new Producer({ ...common, topic, checker: { check: async () => 1 } }));

async function until(isDone, withinMs) {
  for (const end = Date.now() + withinMs; !isDone() && Date.now() < end;) await sleep(50);
}

/** Deliveries to a push consumer that never likes `bad`: body and attempt, and the waits before them. */
async function deliveries(topic, consumerGroup, bodies, count) {
  const got = [];
  const at = [];
  const consume = async message => {
    got.push(`${message.body}${message.deliveryAttempt}`);
    at.push(Date.now());
    return message.body.toString() === 'bad' ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
  };
  const subscriptions = new Map([[topic, '*']]);
  await started(new PushConsumer({ ...common, consumerGroup, subscriptions, messageListener: { consume } }));
  const sender = await producer(topic);
  const messageGroup = topic.endsWith('fifo') ? 'account' : undefined;
  for (const body of bodies) await sender.send({ topic, messageGroup, body: Buffer.from(body) });
  await until(() => got.length >= count, 20_000);
  const waits = at.slice(1).map((time, index) => time - at[index]);
  return { got: got.join(' '), waits };
}

/** Starts a simple consumer; its result receives until one poll more than expected has brought nothing. */
async function receiver(topic, consumerGroup, filter) {
  const subscriptions = new Map([[topic, filter]]);
  const consumer = await started(new SimpleConsumer({ ...common, awaitDuration: 1000, consumerGroup, subscriptions }));
  return async expected => {
    const bodies = [];
    for (let i = 0; i < 12; i++) {
      const messages = await consumer.receive(1, 15_000);
      if (!messages.length && bodies.length >= expected) break;
      for (const message of messages) {
        bodies.push(message.body.toString());
        await consumer.ack(message);
      }
    }
    return bodies.join(' ');
  };
}

const cases = {
  async 'filters by tag and by SQL92'() {
    const topic = 'sdk-normal';
    const byTag = await receiver(topic, 'sdk-node-tag', 'none||node');
    const sql = new FilterExpression("colour = 'blue' AND TAGS = 'no-node'", SQL);
    const bySql = await receiver(topic, 'sdk-node-sql', sql);
    const sender = await producer(topic);
    for (const [body, tag, colour] of [['1', 'node', 'red'], ['2', 'no-node', 'red'], ['3', 'no-node', 'blue']]) {
      await sender.send({ topic, tag, properties: new Map([['colour', colour]]), body: Buffer.from(body) });
    }
    const got = [await byTag(1), await bySql(1)];
    return got.join(', ') === '1, 3' || { got };
  },
  async 'delay and recall'() {
    const topic = 'sdk-delay';
    const receive = await receiver(topic, 'sdk-node-delay', 'node');
    const sender = await producer(topic);
    const due = Date.now() + 3000;
    const recalled = due + 7000;
    const message = { topic, tag: 'node' };
    await sender.send({ ...message, deliveryTimestamp: new Date(due), body: Buffer.from('late') });
    const { recallHandle } = await sender.send({ ...message, deliveryTimestamp: new Date(recalled), body: Buffer.from('recalled') });
    await sender.recallMessage(topic, recallHandle);
    const got = await receive(1);
    const early = due - Date.now();
    await sleep(Math.max(0, recalled - Date.now()));
    const after = await receive(0);
    return early <= 0 && got === 'late' && after === '' || { early, got, after };
  },
  async transactions() {
    const topic = 'sdk-node-transaction';
    const receive = await receiver(topic, 'sdk-node-transaction', 'node');
    const sender = await producer(topic);
    const half = async body => {
      const transaction = sender.beginTransaction();
      await sender.send({ topic, tag: 'node', body: Buffer.from(body) }, transaction);
      return transaction;
    };
    await (await half('committed')).commit();
    await (await half('rolled-back')).rollback();
    await half('asked-about');
    const got = await receive(2);
    return got === 'committed asked-about' || { got };
  },
  async priorities() {
    const topic = 'sdk-priority';
    const receive = await receiver(topic, 'sdk-node-priority', 'node');
    const sender = await producer(topic);
    for (const priority of [1, 3, 2]) {
      await sender.send({ topic, tag: 'node', priority, body: Buffer.from(`${priority}`) });
    }
    const got = await receive(3);
    return got === '3 2 1' || { got };
  },
  async 'a failed message comes again after the waits of its consumer group'() {
    const { got, waits } = await deliveries('sdk-retry', 'sdk-retry', ['bad'], 3);
    return got === 'bad1 bad2 bad3' && waits.every(wait => wait >= 1900) || { got, waits };
  },
  async 'with order, too, and the next messages wait for it'() {
    const { got, waits } = await deliveries('sdk-node-fifo', 'sdk-node-fifo', ['one', 'bad', 'two'], 5);
    return got === 'one1 bad1 bad2 bad3 two1' && waits[1] >= 1900 && waits[2] >= 1900 || { got, waits };
  },
  async 'a client of several topics starts'() {
    const topics = ['sdk-normal', 'sdk-retry', 'sdk-node-fifo', 'sdk-delay', 'sdk-transaction'];
    const starts = Array.from({ length: 5 }, () => started(new Producer({ ...common, topics })));
    return Promise.race([Promise.all(starts).then(() => true), sleep(10_000, 'startup() has not returned after 10 s')]);
  },
  async 'the first lite topic is read at once'() {
    const got = [];
    const consume = async message => {
      got.push(`${message.liteTopic}${message.body}`);
      return ConsumeResult.SUCCESS;
    };
    const builder = new LitePushConsumerBuilder().setClientConfiguration(common).setConsumerGroup('sdk-node-lite');
    const consumer = await builder.bindTopic('sdk-lite').setMessageListener({ consume }).build();
    for (const liteTopic of ['a', 'b']) await consumer.subscribeLite(liteTopic, OffsetOption.MIN_OFFSET);
    const sender = await producer('sdk-lite');
    for (const liteTopic of ['a', 'b', 'c']) {
      await sender.send({ topic: 'sdk-lite', liteTopic, body: Buffer.from('1') });
    }
    await until(() => got.length >= 2, 15_000);
    return got.sort().join(' ') === 'a1 b1' || { got };
  },
  async 'receipts and messages say what RocketMQ says'() {
    const round = async (topic, more, inTransaction) => {
      const sender = await producer(topic);
      const tag = 'receipts';
      const subscriptions = new Map([[topic, tag]]);
      const consumer = await started(new SimpleConsumer({ ...common, consumerGroup: `${topic}-node`, subscriptions }));
      const transaction = inTransaction ? sender.beginTransaction() : undefined;
      const receipt = await sender.send({ topic, tag, body: Buffer.from('x'), ...more }, transaction);
      await transaction?.commit();
      const messages = [];
      for (let i = 0; i < 5 && !messages.length; i++) messages.push(...await consumer.receive(1, 15_000));
      await consumer.ack(messages[0]);
      return { receipt, properties: messages[0].properties };
    };
    const normal = await round('sdk-normal', {});
    const ordered = await round('sdk-fifo', { messageGroup: 'account' });
    const committed = await round('sdk-transaction', {}, true);
    const seen = {
      transactionOfNormal: normal.receipt.transactionId === normal.receipt.messageId,
      messageGroup: ordered.properties.get('__SHARDINGKEY') === 'account',
      transaction: committed.properties.get('__transactionId__') === committed.receipt.transactionId,
    };
    return Object.values(seen).every(Boolean) || seen;
  },
};

/** Messages are sent and received one after another while a leader dies and all brokers are restarted. */
async function throughAKill() {
  const topic = 'sdk-node-killed';
  const subscriptions = new Map([[topic, '*']]);
  const livesOn = { ...common, endpoints: process.argv[4] };
  const consumer = await started(new SimpleConsumer({ ...livesOn, consumerGroup: topic, subscriptions }));
  const sender = await started(new Producer({ ...livesOn, topic }));
  const sent = new Set();
  const received = new Set();
  const twice = [];
  const receive = async () => {
    for (const message of await consumer.receive(16, 10_000)) {
      if (received.has(message.messageId) && message.deliveryAttempt === 1) twice.push(message.messageId);
      received.add(message.messageId);
      await consumer.ack(message);
    }
  };
  const rounds = async count => {
    for (let i = 0; i < count; i++) {
      sent.add((await sender.send({ topic, body: Buffer.from('x') })).messageId);
      await receive();
      await sleep(50);
    }
  };
  let isOver = false;
  process.stdin.once('data', () => {
    isOver = true;
  });
  await rounds(20);
  console.log('half');
  while (!isOver) await rounds(1);
  await rounds(20);
  for (const end = Date.now() + 30_000; received.size < sent.size && Date.now() < end;) await receive();
  return received.size === sent.size && !twice.length || { sent: sent.size, received: received.size, twice };
}

async function report(name, run) {
  const seen = await run().catch(error => ({ error: String(error.cause ?? error) }));
  console.log(JSON.stringify({ case: name, fault: seen === true ? null : seen }));
}

await Promise.all(Object.entries(cases).map(([name, run]) => report(name, run)));
await report('a leader that dies and a rolling restart go unnoticed', throughAKill);
process.exit(0);
