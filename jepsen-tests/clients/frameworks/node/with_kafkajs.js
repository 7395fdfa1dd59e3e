// Runs the scenario of the README with KafkaJS.
import kafkajs from "kafkajs";

const { CompressionTypes, Kafka, Partitioners, logLevel } = kafkajs;
const PER_MEMBER = 20;
const TIME = Number(process.env.KAFKA_TIME);
const topic = `${process.env.KAFKA_PREFIX}numbers`;
const kafka = new Kafka({
  brokers: process.env.KAFKA_BOOTSTRAP.split(","),
  logLevel: logLevel.ERROR,
  // The default logger writes to the standard output.
  logCreator: () => (entry) => console.error(entry.log),
});

async function produce(member) {
  const producer = kafka.producer({ idempotent: true, createPartitioner: Partitioners.DefaultPartitioner });
  const messages = Array.from({ length: PER_MEMBER }, (_, index) => member * PER_MEMBER + index).map((number) => ({
    partition: number % 2,
    timestamp: TIME + number,
    key: `key-${number}`,
    value: `value-${number}`,
    headers: { name: `header-${number}` },
  }));
  await producer.connect();
  await producer.send({ topic, messages, compression: CompressionTypes.GZIP });
  await producer.disconnect();
}

async function consume(member) {
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 500 });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await new Promise((resolve, reject) => {
    let count = 0;
    const eachMessage = async ({ partition, message: { offset, timestamp, key, value, headers } }) => {
      const content = `${key} ${value} ${headers.name}`;
      console.log(`member ${member} read ${partition}@${offset} time ${timestamp - TIME} ${content}`);
      count += 1;
    };
    consumer.on(consumer.events.END_BATCH_PROCESS, () => count >= PER_MEMBER && resolve());
    consumer.on(consumer.events.CRASH, ({ payload }) => payload.restart || reject(payload.error));
    consumer.run({ eachMessage, autoCommitThreshold: 1 }).catch(reject);
  });
  await consumer.disconnect();
}

const admin = kafka.admin();
await admin.connect();
await admin.createTopics({ topics: [{ topic, numPartitions: 2, replicationFactor: 3 }] });
for (const member of [0, 1]) {
  await produce(member);
  await consume(member);
}
const [{ partitions }] = await admin.fetchOffsets({ groupId: topic, topics: [topic] });
console.log("committed", ...partitions.map(({ offset }) => offset));
const found = await admin.fetchTopicOffsetsByTimestamp(topic, TIME + 11);
console.log("offset at time 11:", found.find(({ partition }) => partition === 0).offset);
await admin.deleteTopics({ topics: [topic] });
while ((await admin.listTopics()).includes(topic));
console.log("deleted");
await admin.disconnect();
