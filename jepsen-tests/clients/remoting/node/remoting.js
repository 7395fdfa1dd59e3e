// What users of ali-ons do, a client of RocketMQ 4 for Node. Its argument is the list of name servers; what it prints
// is read by sdk_cases.rs.

import { once } from 'node:events';
import { setTimeout as pause } from 'node:timers/promises';

import ons from 'ali-ons';

const { Consumer, Message, Producer } = ons;

const TOPIC = 'remoting-node';
const PATIENCE_MS = 90_000;
const nameSrv = process.argv[2].split(';');
// It wants one, for an address that serves lists of name servers, and asks for none here.
const httpclient = {};
// It logs to the home of whoever runs this otherwise.
const logger = { info() {}, debug() {}, warn: console.error, error: console.error };

/** Whether it becomes true in time. */
async function comes(what) {
  for (const ends = Date.now() + PATIENCE_MS; !what(); await pause(50)) {
    if (Date.now() > ends) {
      return false;
    }
  }
  return true;
}

function message(body) {
  const made = new Message(TOPIC, 'paid', body);
  made.keys = ['order-1'];
  made.properties.amount = '5';
  return made;
}

const { LEDGERMQ_ACCESS_KEY: accessKeyId, LEDGERMQ_SECRET_KEY: accessKeySecret } = process.env;
const common = { nameSrv, httpclient, logger, accessKeyId, accessKeySecret };
const producer = new Producer({ ...common, producerGroup: 'remoting-node-writers' });
const seen = new Map();
const faults = [];

function missing(expected) {
  return expected.filter((body) => !seen.has(body)).map((body) => body.slice(0, 20));
}

async function everyKind() {
  await producer.ready();
  const expected = ['first', 'long '.repeat(2000), 'failing'];
  for (const body of expected) {
    const result = await producer.send(message(body));
    if (result.sendStatus !== 'SEND_OK') {
      return `${body.slice(0, 20)}: ${JSON.stringify(result)}`;
    }
  }
  const delayed = message('delayed');
  delayed.delayTimeLevel = 1;
  await producer.send(delayed);
  expected.push('delayed');

  const consumer = new Consumer({
    ...common,
    consumerGroup: 'remoting-node-readers',
    consumeFromWhere: 'CONSUME_FROM_FIRST_OFFSET',
  });
  consumer.subscribe(TOPIC, 'paid || refunded', async (taken) => {
    const body = taken.body.toString();
    if (taken.tags !== 'paid' || taken.keys !== 'order-1' || taken.properties.amount !== '5') {
      faults.push(`${body} has ${JSON.stringify(taken.properties)}`);
    }
    if (body === 'failing' && taken.reconsumeTimes === 0) {
      throw new Error('to come again');
    }
    seen.set(body, taken.reconsumeTimes);
  });
  await consumer.ready();
  if (!(await comes(() => missing(expected).length === 0))) {
    return `missing: ${missing(expected)}`;
  }
  return seen.get('failing') === 1 ? faults[0] : `what failed came as attempt ${seen.get('failing')}`;
}

/** The client repeats a send by itself, at once and three times, so what fails is sent again here. */
async function sendsThrough() {
  console.log('ready');
  await once(process.stdin, 'data');
  let isOver = false;
  once(process.stdin, 'data').then(() => {
    isOver = true;
  });
  console.log('half');
  const expected = [];
  while (!isOver) {
    const body = `through-${expected.length}`;
    try {
      await producer.send(message(body));
      expected.push(body);
    } catch (thrown) {
      console.error(thrown.message);
      await pause(200);
    }
    await pause(5);
  }
  if (expected.length === 0) {
    return 'nothing was sent meanwhile';
  }
  return (await comes(() => missing(expected).length === 0)) ? faults[0] : `missing: ${missing(expected)}`;
}

async function run(name, body) {
  let fault;
  try {
    fault = await body();
  } catch (thrown) {
    fault = thrown.stack;
  }
  console.log(JSON.stringify({ case: name, fault: fault ?? null }));
}

producer.on('error', (thrown) => console.error(thrown.message));
await run('messages of every kind are sent and read', everyKind);
await run('nothing is lost while a leader dies', sendsThrough);
process.exit(0);
