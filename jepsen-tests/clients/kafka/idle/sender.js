// The sender of KafkaJS; idle_producers.py describes it.
import { createInterface } from "node:readline";
import kafkajs from "kafkajs";

const { Kafka, Partitioners, logLevel } = kafkajs;
const [bootstrap, topic, mode] = process.argv.slice(2);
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
  // When a send goes to two brokers and one request fails, KafkaJS can repeat the other part under new sequence numbers.
  for (const value of line.split(" ")) {
    await sender.send({ topic, messages: [mode === "keyless" ? { value } : { partition: Number(value) % 2, value }] });
  }
  if (mode === "transactional") await sender.commit();
  console.log("acknowledged");
}
await producer.disconnect();
