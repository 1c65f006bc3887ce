#!/usr/bin/env node
// Makes `page.png`: the live page of one of three servers, under the load of an imaginary shop.
//
//     tools/monitoring/screenshot.mjs [LEAT [PICTURE]]
//
// Needs Chromium, npm and `cargo build --release`, and takes 40 seconds. The clients are installed below `target`.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

import { launch } from "../../tests/node/browser.mjs";

const HOST = "127.0.0.1";
/** As long as the shortest axis of the charts. */
const SECONDS = 29;
/** Streams with their messages per second, and their consumers with those that each takes. */
const SHOP = {
  ORDERS: [240, { billing: 400, shipping: 400, "fraud-check": 190 }],
  PAYMENTS: [120, { ledger: 400 }],
  INVENTORY: [160, { "search-index": 400, restock: 140 }],
  AUDIT: [60, { archive: 400 }],
};

const inRepository = (path) => fileURLToPath(new URL(`../../${path}`, import.meta.url));
const [leat = inRepository("target/release/leat"), picture = inRepository("tools/monitoring/page.png")] = process.argv.slice(2);

const clientDir = inRepository("target/screenshot");
mkdirSync(clientDir, { recursive: true });
for (const name of ["package.json", "package-lock.json"]) copyFileSync(inRepository(`tests/node/${name}`), join(clientDir, name));
execFileSync("npm", ["ci", "--no-audit", "--no-fund", "--loglevel=error"], { cwd: clientDir, stdio: "inherit" });
const requireClient = createRequire(join(clientDir, "package.json"));
const { connect } = requireClient("@nats-io/transport-node");
const { jetstream } = requireClient("@nats-io/jetstream");

async function freePorts(count) {
  const probes = Array.from({ length: count }, () => createServer().listen(0, HOST));
  await Promise.all(probes.map((probe) => once(probe, "listening")));
  const ports = probes.map((probe) => probe.address().port);
  await Promise.all(probes.map((probe) => once(probe.close(), "close")));
  return ports;
}

async function awaitHealth(port) {
  for (let attempt = 0; attempt < 300; attempt++, await sleep(100)) {
    if ((await fetch(`http://${HOST}:${port}/healthz`).catch(() => null))?.ok) return;
  }
  throw new Error("the cluster has not become healthy");
}

/** Calls `work` ten times a second with the number of things to do, which swells and ebbs around a rate. */
async function repeat(rate, work) {
  const phase = Math.random() * 2 * Math.PI;
  while (isLoaded) {
    const swell = 1 + 0.3 * Math.sin(performance.now() / 2500 + phase) + 0.1 * Math.sin(performance.now() / 700);
    await Promise.all([sleep(100), work(Math.round((rate / 10) * swell))]);
  }
}

/** Starts the load, and returns what ends with it. */
async function openShop(port) {
  const client = async (name) => clients[clients.push(await connect({ servers: `${HOST}:${port}`, name })) - 1];
  const [loops, payload] = [[], new Uint8Array(400)];
  const manager = await jetstream(await client("admin")).jetstreamManager();
  for (const [name, [rate, consumers]] of Object.entries(SHOP)) {
    await manager.streams.add({ name, num_replicas: 3 });
    const js = jetstream(await client(`${name.toLowerCase()}-api`));
    loops.push(repeat(rate, (count) => Promise.all(Array.from({ length: count }, () => js.publish(name, payload)))));
    for (const [durable, taken] of Object.entries(consumers)) {
      await manager.consumers.add(name, { durable_name: durable, ack_policy: "explicit" });
      const consumer = await jetstream(await client(durable)).consumers.get(name, durable);
      const take = async (count) => {
        for await (const message of await consumer.fetch({ max_messages: count, expires: 1000 })) message.ack();
      };
      loops.push(repeat(taken, take));
    }
  }
  for (const [name, rate] of [["prices", 9000], ["clicks", 5000], ["carts", 2000]]) {
    const service = await client(name);
    service.subscribe(name, { callback: () => {} });
    loops.push(repeat(rate, (count) => Array.from({ length: count }, () => service.publish(name, "x".repeat(64)))));
  }
  return loops;
}

const [folder, ports, clients] = [mkdtempSync(join(tmpdir(), "leat-screenshot-")), await freePorts(9), []];
const routes = ports.slice(6).map((port) => `nats://${HOST}:${port}`);
const servers = routes.map((route, number) => {
  const listeners = ["-a", HOST, "-p", ports[number], "-m", ports[3 + number], "--cluster", route, "--routes", routes.join()];
  const flags = ["-n", `shop-${number + 1}`, "--cluster_name", "shop", "-js", "-sd", join(folder, String(number))];
  return spawn(leat, [...listeners, ...flags], { stdio: "ignore" });
});
let isLoaded = true;
let browser;
try {
  await Promise.all(ports.slice(3, 6).map(awaitHealth));
  browser = await launch(clientDir);
  const page = await browser.newPage({ viewport: { width: 1200, height: 600 } });
  const loops = await openShop(ports[0]);
  await page.goto(`http://${HOST}:${ports[3]}/live`);
  await sleep(SECONDS * 1000);
  await page.screenshot({ path: picture, fullPage: true });
  isLoaded = false;
  await Promise.all(loops);
} finally {
  await Promise.all([browser, ...clients].map((it) => it?.close()));
  await Promise.all(servers.map((server) => server.kill("SIGKILL") && once(server, "exit")));
  rmSync(folder, { recursive: true });
}
