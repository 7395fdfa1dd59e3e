// mqtt.js over WebSocket. Usage: node websocket.js URL. It exits with an error at the first wrong result.
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { on } from "node:events";
import process from "node:process";

import mqtt from "mqtt";

const url = process.argv[2];

async function connect(options) {
  const client = mqtt.connect(url, { reconnectPeriod: 0, rejectUnauthorized: false, ...options });
  const messages = on(client, "message");
  const connack = await new Promise((resolve, reject) => client.once("connect", resolve).once("error", reject));
  return { client, connack, next: async () => (await messages.next()).value[2] };
}

async function everyQosAndLargePayloads(protocolVersion) {
  const { client, next } = await connect({ protocolVersion });
  const topic = `websocket/sizes/${protocolVersion}`;
  await client.subscribeAsync(topic, { qos: 2 });
  for (const qos of [0, 1, 2]) {
    // The three encodings of a frame's length.
    for (const bytes of qos === 1 ? [0, 200, 70_000] : [0, 200]) {
      const payload = Buffer.alloc(bytes, `${qos}abc`);
      await client.publishAsync(topic, payload, { qos });
      const packet = await next();
      assert.equal(packet.qos, qos);
      assert.ok(payload.equals(packet.payload), `a payload of ${bytes} bytes changed`);
    }
  }
  await client.endAsync();
}

async function aBurstWithAliasesKeepsItsOrder() {
  const subscriber = await connect({ protocolVersion: 5, properties: { topicAliasMaximum: 2 } });
  const publisher = await connect({ protocolVersion: 5, autoAssignTopicAlias: true });
  await subscriber.client.subscribeAsync("websocket/aliases/+", { qos: 1 });
  const sent = Array.from({ length: 500 }, (_, number) => [`websocket/aliases/${number % 3}`, `${number}`]);
  await Promise.all(sent.map(([topic, payload]) => publisher.client.publishAsync(topic, payload, { qos: 1 })));
  const aliases = new Map();
  for (const expected of sent) {
    const { topic, payload, properties } = await subscriber.next();
    if (topic && properties?.topicAlias) aliases.set(properties.topicAlias, topic);
    assert.deepEqual([topic || aliases.get(properties.topicAlias), payload.toString()], expected);
  }
  await Promise.all([subscriber.client.endAsync(), publisher.client.endAsync()]);
}

async function aBrokenConnectionPublishesItsWillAndResumes() {
  const watcher = await connect({});
  await watcher.client.subscribeAsync("websocket/will", { qos: 1 });
  const session = { clientId: `websocket-${process.pid}`, clean: false };
  const first = await connect({ ...session, will: { topic: "websocket/will", payload: "gone", qos: 1 } });
  await first.client.subscribeAsync("websocket/commands", { qos: 1 });
  first.client.end(true);
  assert.equal((await watcher.next()).payload.toString(), "gone");
  await watcher.client.publishAsync("websocket/commands", "on", { qos: 1 });
  const second = await connect(session);
  assert.ok(second.connack.sessionPresent);
  assert.equal((await second.next()).payload.toString(), "on");
  await Promise.all([watcher.client.endAsync(), second.client.endAsync()]);
}

await everyQosAndLargePayloads(4);
await everyQosAndLargePayloads(5);
await aBurstWithAliasesKeepsItsOrder();
await aBrokenConnectionPublishesItsWillAndResumes();
