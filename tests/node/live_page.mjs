// Cases for the live page in Chromium: `live_page.mjs CASE URL EXPECTED`, where the last is JSON. In each of them the
// page must load nothing from elsewhere, and cause no error and no violation of its policy.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";

import { launch } from "./browser.mjs";
import { PATIENCE, ask, pass } from "./common.mjs";

const [caseName, url, argument] = process.argv.slice(2);
const expected = JSON.parse(argument);

const cases = {
  async cluster() {
    const { leader, clients, state, consumer } = expected;
    await page.goto(url);
    await shows("#name", leader);
    await shows("#health", "Healthy");
    await shows("#clients strong", String(clients));
    const replicas = `★ ${leader}${["n0", "n1", "n2"].filter((name) => name !== leader).join("")}`;
    const size = `${Number((state.bytes / 1024).toPrecision(3))} KiB`;
    await lists({ Stream: "ORDERS", Account: "A", Messages: String(state.messages), Size: size, State: "ok" });
    await lists({ Consumers: String(state.consumer_count), "Replicas (★ leader)": replicas });
    await open("Consumers");
    await lists({ Consumer: "billing", Lag: String(consumer.num_pending), Unacked: String(consumer.num_ack_pending) });

    await open("Connections");
    for (const name of ["n0", "n1", "n2"].filter((it) => it !== leader)) await shows("td.title", `route ${name}`);

    await open("Streams");
    await ask("kill a follower");
    await lists({ State: "degraded" });
    await shows("#list .bad", /^n\d offline$/);
    await ask("kill a follower");
    await lists({ State: "no leader" });
    await shows("#health", "Unhealthy");
    await shows("#problem", /^JetStream has not established contact with a meta leader/);
  },

  async elsewhere() {
    await page.goto(url);
    await lists({ Stream: "FAR", Messages: "2", "Replicas (★ leader)": "★ n2", State: "ok" });
    await open("Consumers");
    for (const [name, state] of Object.entries(expected)) {
      await page.locator("#filter").fill(name);
      await lists({ Consumer: name, State: state });
    }
    await page.locator("tbody tr[tabindex]").press("Enter");
    await shows('dialog[open] dt:text-is("ack_wait") + dd', "600 s");
    await page.keyboard.press("Escape");
    await open("Streams");
    await shows("#silent", "");
    await shows('a[href="#streams"] b', "1");
    await ask("kill");
    await shows("#health", "Degraded");
    assert.equal(await page.textContent('a[href="#consumers"] b'), "0", "consumers go with their server");
    await lists({ Stream: "FAR", "Replicas (★ leader)": "n2 offline", State: "offline" });
    await shows("#silent", /waiting for n2\.$/);
  },

  async merging() {
    /** `leaders` has the listed streams. The server leads `total`, and each listed one of those has a consumer. */
    function listsOf(server, total, leaders) {
      const rows = Object.entries(leaders).map(([name, leader]) => ["A", name, leader === server ? 1 : null, "ok", leader, []]);
      const consumers = rows.filter(([, , count]) => count).map(([account, stream]) => [account, stream, `on ${server}`, "ok"]);
      return {
        server,
        streams: { columns: "account name consumers state leader peers", rows, total },
        consumers: { columns: "account stream name state", rows: consumers, total: consumers.length },
      };
    }
    async function counts(streams, consumers) {
      await shows('a[href="#streams"] b', String(streams));
      await shows('a[href="#consumers"] b', String(consumers));
    }
    const data = { servers: [listsOf("a", 1, { S1: "a", S2: "b", S3: "b" })], silent: ["b", "removed"], leaderless: [] };
    const overview = await (await fetch(`${url}/server.json`)).json();
    overview.data.meta = { leader: "a", peers: [["b", "online"]] };
    await page.route("**/server.json", (route) => route.fulfill({ json: overview }));
    await page.route("**/streams.json", (route) => route.fulfill({ json: { interval_ms: 1000, next_ms: 0, data } }));
    await page.goto(url);
    await counts(3, 1);
    await shows("#silent:visible", /waiting for b\.$/);

    // b has left out S3, which a lists, and two more.
    Object.assign(data, { servers: [data.servers[0], listsOf("b", 4, { S2: "b" })], silent: [] });
    await counts(5, 2);
    await shows("#silent", "");

    // Both lists are cut.
    data.servers[0] = listsOf("a", 3, { S1: "a", S2: "b" });
    await counts(7, 2);

    // Since b's answer, S1 has moved to a, and S4 has lost its leader.
    data.servers = [listsOf("a", 1, { S1: "a" }), listsOf("b", 2, { S1: "b", S4: "b" })];
    data.leaderless = [["A", "S4", [["b", false]]]];
    await counts(2, 1);
  },

  async names() {
    await page.goto(url);
    await page.getByRole("link", { name: "Live Page" }).click();
    await lists({ Stream: expected.stream });
    await open("Consumers");
    await lists({ Consumer: expected.stream, Lag: "0" });
    await open("Slow clients");
    await lists({ Name: expected.client, State: "behind" });
    await page.locator("tbody tr[tabindex]").press("Enter");
    await shows("dialog[open] dd >> nth=0", expected.client);
    assert.deepEqual([await page.locator("img").count(), await page.locator("h1").count()], [1, 1]);
    await page.keyboard.press("Escape");

    await shows("#throughput .legend", /^core 0.+core 1.+$/);
    await ask("store");
    await until("a flush is drawn", async () => /^M\d/.test(await page.locator("#flushes .line").first().getAttribute("d")));
    await open("Consumers");
    await lists({ Lag: "20" });

    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor.match(/\d+/)[0]);
    assert.ok((await background()) > 200);
    await page.emulateMedia({ colorScheme: "dark" });
    assert.ok((await background()) < 50);

    await ask("kill");
    await shows("#health", "Unreachable");
    await ask("start");
    await shows("#health", "Healthy");
    await shows("#clients strong", "0");
  },

  async many() {
    await page.setViewportSize({ width: 360, height: 740 });
    await page.goto(`${url}#consumers`);
    await shows('nav a[aria-current] b', "10,000");
    await lists({ Consumer: "C0", Lag: "1" });
    const overflow = () => [document.documentElement, document.getElementById("list")].map((it) => it.scrollWidth - it.clientWidth);
    assert.deepEqual(await page.evaluate(overflow), [0, 0], "nothing is wider than the screen");

    await page.getByRole("button", { name: "Consumer" }).click();
    await page.locator("#list").evaluate((list) => list.scrollTo(0, list.scrollHeight));
    await shows('tr[aria-rowindex="10001"] td >> nth=0', "C499");
    assert.ok((await rows()).length < 60, "only the rows in sight are elements");
    await page.locator('tr[aria-rowindex="10001"]').click();
    await shows("dialog[open] dd >> nth=1", "S19");
    await page.getByRole("button", { name: "Close" }).click();

    await page.getByRole("searchbox").fill("c123");
    await shows("#scope", /20 of them match/);
    assert.deepEqual((await rows()).map((row) => row.Consumer), Array(20).fill("C123"));
  },
};

async function until(what, holds) {
  for (const deadline = performance.now() + PATIENCE; !(await holds()); await sleep(50)) {
    if (performance.now() > deadline) assert.fail(`waited in vain until ${what}:\n${await page.innerText("body")}`);
  }
}

function shows(selector, text) {
  const fits = (found) => (text instanceof RegExp ? text.test(found) : found === text);
  return until(`${selector} shows ${text}`, async () => (await page.locator(selector).allTextContents()).some(fits));
}

function open(list) {
  return page.getByRole("link", { name: list }).click();
}

/** The rows that are elements, as texts by the titles of the columns. */
function rows() {
  return page.evaluate(() => {
    const titles = [...document.querySelectorAll("th")].map((heading) => heading.textContent);
    const cells = (row) => Object.fromEntries([...row.cells].map((cell, at) => [titles[at], cell.textContent]));
    return [...document.querySelectorAll("tbody tr[tabindex]")].map(cells);
  });
}

/** Waits until the first row has these cells. */
function lists(cells) {
  const fits = ([first]) => first && isDeepStrictEqual(first, { ...first, ...cells });
  return until(`the list has ${JSON.stringify(cells)}`, async () => fits(await rows()));
}

const browser = await launch(process.env.CLIENT_DIR);
// The first page has the browser read its files, which is not to count against a case.
const first = await browser.newPage();
await first.goto(url, { timeout: 0 });
await first.close();
const page = await browser.newPage({ viewport: { width: 1440, height: 900 } });
const problems = [];
page.setDefaultTimeout(PATIENCE);
page.on("pageerror", (error) => problems.push(error));
page.on("dialog", (dialog) => problems.push(dialog.message()));
// The browser tells of a server that is down, and of the icon that `/` lacks.
page.on("console", (line) => line.text().startsWith("Failed to load resource") || problems.push(line.text()));
page.on("request", (request) => new URL(request.url()).origin === new URL(url).origin || problems.push(request.url()));
try {
  await cases[caseName]();
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
}
pass(caseName);
