// The sender of KafkaJS; idle_producers.py describes it.
import { createInterface } from "node:readline";
import kafkajs from "kafkajs";

const { Kafka, Partitioners, logLevel } = kafkajs;
const [bootstrap, topic, mode] = process.argv.slice(2);
const isKeyless = mode === "keyless";
const kafka = new Kafka({
  brokers: bootstrap.split(","),
  logLevel: logLevel.ERROR,
  // The default logger writes to the standard output.
  logCreator: () => (entry) => console.error(entry.log.message),
});
const producer = kafka.producer({
  idempotent: true,
  transactionalId: mode === "transactional" ? topic : undefined,
  createPartitioner: Partitioners.DefaultPartitioner,
});

await producer.connect();
for await (const line of createInterface({ input: process.stdin })) {
  const sender = mode === "transactional" ? await producer.transaction() : producer;
  const messages = line.split(" ").map((value) => (isKeyless ? { value } : { partition: Number(value) % 2, value }));
  const sends = [];
  while (messages.length > 0) {
    sends.push(sender.send({ topic, messages: messages.splice(0, isKeyless ? 1 : 2) }));
    if (mode !== "concurrent") await sends.at(-1);
  }
  await Promise.all(sends);
  if (mode === "transactional") await sender.commit();
  console.log("acknowledged");
}
await producer.disconnect();
