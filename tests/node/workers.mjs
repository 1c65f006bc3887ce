// Workers for `tests/cluster/replication/queue_clients.rs`, which says what they do and print: `workers.mjs CASE URLS`.
// They never end.

import { createRequire } from "node:module";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";

const requireClient = createRequire(join(process.env.CLIENT_DIR, "package.json"));
const { connect } = requireClient("@nats-io/transport-node");
const { jetstream } = requireClient("@nats-io/jetstream");

const WORKERS = 5;
const servers = process.argv[3].split(",");

async function work(job) {
  const plan = job.string().split(" ");
  const { streamSequence, deliverySequence, deliveryCount } = job.info;
  console.log(`took ${streamSequence} ${deliverySequence}`);
  await setTimeout(5);
  const step = plan[Math.min(deliveryCount, plan.length) - 1];
  console.log(`${step} ${streamSequence} ${deliverySequence}`);
  if (step !== "drop") {
    job[step]();
  }
}

async function worker() {
  const connection = await connect({ servers, maxReconnectAttempts: -1, reconnectTimeWait: 20 });
  const js = jetstream(connection);
  let consumer;
  while (!consumer) {
    // A server may be killed while this one starts.
    consumer = await js.consumers.get("JOBS", "workers").catch(() => setTimeout(10));
  }
  for await (const job of await consumer.consume({ max_messages: 4, expires: 1000 })) {
    work(job);
  }
  throw new Error("the client has stopped consuming");
}

await Promise.all(Array.from({ length: WORKERS }, worker));
