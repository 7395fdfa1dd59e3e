// An idempotent KafkaJS producer whose sends each go to several brokers stores every acknowledged record once.
//
// Arguments: HOST:PORT,... and a delay in milliseconds for the Produce requests to broker 2. After the first send, the
// program prints `half` and waits for Enter, while the caller moves a leader.
import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import kafkajs from "kafkajs";

// A node forwards for 5 s before it redirects a client.
const SEND_FOR_MS = 8000;
const partitions = [0, 1, 2, 3];
const topic = "spanning";

const PRODUCE = 0;
const [bootstrap, delayMs] = process.argv.slice(2);
let slowPort;

function socketFactory({ host, port, onConnect }) {
  const socket = connect({ host, port }, onConnect);
  const write = socket.write.bind(socket);
  const isSlow = (request) => port === slowPort && request.readInt16BE(4) === PRODUCE;
  socket.write = (request) => (isSlow(request) ? setTimeout(write, Number(delayMs), request) : write(request));
  return socket;
}

const kafka = new kafkajs.Kafka({ brokers: bootstrap.split(","), logLevel: kafkajs.logLevel.ERROR, socketFactory });
const admin = kafka.admin();
await admin.connect();
slowPort = (await admin.describeCluster()).brokers.find(({ nodeId }) => nodeId === 2).port;
await admin.createTopics({ topics: [{ topic, numPartitions: partitions.length }] });
const { topics } = await admin.fetchTopicMetadata({ topics: [topic] });
assert.equal(new Set(topics[0].partitions.map(({ leader }) => leader)).size, 2, "the topic has two leaders");

const producer = kafka.producer({ idempotent: true, createPartitioner: kafkajs.Partitioners.DefaultPartitioner });
await producer.connect();
let acknowledged = 0;
async function send() {
  await producer.send({ topic, messages: partitions.map((partition) => ({ partition, value: `${acknowledged}` })) });
  acknowledged += 1;
}

await send();
console.log("half");
await once(process.stdin, "data");
for (const end = Date.now() + SEND_FOR_MS; Date.now() < end; ) await send();

const stored = (await admin.fetchTopicOffsets(topic)).map(({ high }) => Number(high));
console.log(`${acknowledged} sends were acknowledged, and the partitions have ${stored} records`);
process.exit(stored.every((count) => count === acknowledged) ? 0 : 1);
