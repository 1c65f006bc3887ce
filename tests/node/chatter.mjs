// `chatter.mjs NAME URL`: the client in Node of `tests/cluster/rolling`, which says what it does.

import { createRequire } from "node:module";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

const { connect } = createRequire(join(process.env.CLIENT_DIR, "package.json"))("@nats-io/transport-node");

const [name, servers] = process.argv.slice(2);
const connection = await connect({ servers, name, maxReconnectAttempts: -1, reconnectTimeWait: 20 });
connection.subscribe("chatter.*", { callback: (_, message) => console.log(message.subject, message.string()) });
for (let number = 1; ; number += 1) {
  connection.publish(`chatter.${name}`, `${number}`);
  if (number % 5 === 0) {
    await sleep(10);
  }
}
