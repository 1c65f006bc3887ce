// `mqtt.mjs CASE URL`: MQTT.js sends itself messages at QoS 2 through a persistent session. In the case `failover` it asks for the
// leader to be killed halfway.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { join } from "node:path";

import { ask, numbers, pass, within } from "./common.mjs";

const COUNT = 400;
const [caseName, url] = process.argv.slice(2);
const mqtt = createRequire(join(process.env.CLIENT_DIR, "package.json"))("mqtt");

const client = await within("CONNACK", mqtt.connectAsync(url, { clientId: "node", clean: false, reconnectPeriod: 0 }));
const received = [];
const all = new Promise((resolve) => {
  client.on("message", (_, payload) => received.push(Number(payload)) === COUNT && resolve());
});
await within("SUBACK", client.subscribeAsync("a/#", { qos: 2 }));
const publish = (some) => Promise.all(some.map((number) => client.publishAsync("a", String(number), { qos: 2 })));
const firstHalf = publish(numbers(COUNT).slice(0, COUNT / 2));
if (caseName === "failover") {
  await ask("kill the leader");
}
await within("all messages", Promise.all([firstHalf, publish(numbers(COUNT).slice(COUNT / 2)), all]));
assert.deepEqual(received, numbers(COUNT));
await within("the end", client.endAsync());
pass(caseName);
