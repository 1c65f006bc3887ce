// The lower part of the page: streams, consumers, connections and slow clients. The address names the list in view.

import { Table } from "./table.js";
import { NOTHING, badge, bytes, duration, exact, fill, serverBadge, short } from "./text.js";

const STATES = {
  ok: ["good", "ok"],
  degraded: ["warn", "degraded"],
  catching_up: ["warn", "catching up"],
  leaderless: ["bad", "no leader"],
};

const byId = (id) => document.getElementById(id);
const orNothing = (text) => text || NOTHING;
const number = (title, key, show, from) => ({ title, key, show, from, style: "number" });
const account = (from) => ({ title: "Account", key: "account", show: orNothing, style: "medium quiet", from });

let serverName = "";

function replicas(_, { peers, leader }) {
  // A narrow column cuts off the last ones.
  const rank = ([name, state]) => (name === leader ? 0 : state === "offline" || state === "behind" ? 1 : 2);
  const servers = [[serverName, "online"], ...peers];
  servers.sort((one, other) => rank(one) - rank(other) || one[0].localeCompare(other[0]));
  return servers.map((server) => serverBadge(server, leader));
}

function connectionName(name, { kind }) {
  return kind === "Client" ? orNothing(name) : [badge("", kind === "Router" ? "route" : kind.toLowerCase()), ` ${name}`];
}

function slowState(_, { reason, seconds }) {
  return reason ? badge("bad", `cut off ${duration(seconds)} ago`) : badge("warn", "behind");
}

const name = { title: "Name", key: "name", show: connectionName, style: "title" };
const address = { title: "Address", key: "address", style: "medium quiet", from: 760 };
const connection = {
  id: (row) => row.cid,
  searched: ["cid", "kind", "name", "address", "account", "library"],
};

/** `rates` names the counters of the rows from which another field is made, per second. */
const lists = {
  streams: {
    id: (row) => `${row.name} ${row.account}`,
    searched: ["name", "account", "leader", "state", "storage"],
    rates: { rate: "last_seq" },
    order: { key: "trouble", sign: -1 },
    columns: [
      { title: "Stream", key: "name", style: "title" },
      account(1240),
      { title: "Storage", key: "storage", style: "narrow quiet", from: 1360 },
      number("Messages", "messages", exact),
      number("Size", "bytes", bytes, 520),
      number("Stored/s", "rate", short, 640),
      number("Consumers", "consumers", exact, 1040),
      { title: "Replicas (★ leader)", key: "leader", show: replicas, style: "wide", from: 860 },
      { title: "State", key: "trouble", show: (_, row) => badge(...STATES[row.state]), style: "state" },
    ],
    empty: "No stream has a replica on this server.",
    scope: "Streams with a replica on this server",
  },
  consumers: {
    id: (row) => `${row.stream} ${row.name} ${row.account}`,
    searched: ["name", "stream", "account"],
    rates: { rate: "delivered" },
    order: { key: "pending", sign: -1 },
    columns: [
      { title: "Consumer", key: "name", style: "title" },
      { title: "Stream", key: "stream", from: 480 },
      account(1100),
      number("Lag", "pending", exact),
      number("Unacked", "unacknowledged", exact),
      number("Redelivered", "redelivered", exact, 800),
      number("Waiting pulls", "waiting", exact, 940),
      number("Delivered/s", "rate", short, 680),
    ],
    empty: "No stream that this server leads has a consumer.",
    scope: "Consumers of the streams that this server leads; other leaders show theirs",
  },
  connections: {
    ...connection,
    rates: { in_rate: "in_msgs", out_rate: "out_msgs" },
    order: { key: "cid", sign: -1 },
    columns: [
      name,
      { title: "Id", key: "cid", style: "narrow quiet", from: 880 },
      address,
      account(1160),
      { title: "Library", key: "library", show: (parts) => orNothing(parts.join(" ").trim()), from: Infinity },
      number("Core", "core", exact, Infinity),
      number("Open for", "seconds", duration, 1000),
      number("Subscriptions", "subscriptions", exact, 620),
      number("Queued", "queued", bytes, 500),
      number("In/s", "in_rate", short),
      number("Out/s", "out_rate", short),
    ],
    empty: "Nobody is connected.",
    scope: "Clients and other servers",
  },
  slow: {
    ...connection,
    rates: {},
    order: { key: "seconds_ago", sign: 1 },
    columns: [
      name,
      { title: "Id", key: "cid", style: "narrow quiet", from: 880 },
      address,
      account(1160),
      number("Queued", "queued", bytes, 500),
      { title: "Reason", key: "reason", show: orNothing, style: "wide quiet", from: 1000 },
      { title: "State", key: "seconds_ago", show: slowState, style: "long-state" },
    ],
    empty: "Every client keeps up.",
    scope: "Connections that are behind with reading, and the last that were cut off for it",
  },
};
for (const list of Object.values(lists)) Object.assign(list, { rows: [], total: null, uptime_ms: Infinity });

const table = new Table(byId("list"), byId("details"));
const tab = (key) => document.querySelector(`nav a[href="#${key}"]`);
const offered = () => Object.keys(lists).filter((key) => !tab(key).hidden);
const inView = () => offered().find((key) => `#${key}` === location.hash) ?? offered()[0];

/** The lists of JetStream are offered only where there is one. */
export function setServer(server) {
  const hasChanged = serverName !== server.name || tab("streams").hidden === Boolean(server.jetstream);
  serverName = server.name;
  tab("streams").hidden = tab("consumers").hidden = !server.jetstream;
  if (hasChanged) draw();
}

/** Takes the tables of a document. */
export function showLists({ uptime_ms, ...tables }, interval_ms) {
  for (const [key, { columns, rows, total }] of Object.entries(tables)) {
    const list = lists[key];
    const fields = columns.split(" ");
    const seconds = (uptime_ms - list.uptime_ms) / 1000;
    if (seconds === 0) continue;
    // The time goes back when the server has started again.
    const earlier = new Map(seconds > 0 ? list.rows.map((row) => [row.id, row]) : []);
    list.rows = rows.map((values) => {
      const row = {};
      fields.forEach((field, at) => (row[field] = values[at]));
      row.id = list.id(row);
      if (key === "streams") row.trouble = Object.keys(STATES).indexOf(row.state);
      if (key === "slow") Object.assign(row, { seconds_ago: row.reason ? row.seconds : -1, reason: row.reason ?? "" });
      for (const [rate, counter] of Object.entries(list.rates)) {
        const growth = row[counter] - earlier.get(row.id)?.[counter];
        row[rate] = growth >= 0 ? growth / seconds : null;
      }
      return row;
    });
    Object.assign(list, { total, uptime_ms, interval_ms });
    const needsAttention = key === "slow" ? total > 0 : list.rows.some((row) => row.trouble > 0);
    tab(key).querySelector("b").className = `badge ${needsAttention ? "warn" : ""}`;
    fill(tab(key).querySelector("b"), exact(total));
  }
  if (inView() in tables) draw();
}

function draw() {
  const key = inView();
  const list = lists[key];
  for (const other of Object.keys(lists)) tab(other).ariaCurrent = other === key ? "true" : null;
  const count = table.show(list, byId("filter").value);
  byId("empty").hidden = count > 0;
  fill(byId("empty"), list.total === null ? "Loading…" : list.total === 0 ? list.empty : "Nothing matches the filter.");
  const notes = [list.scope];
  if (list.rows.length < list.total) notes.push(`only the ${exact(list.rows.length)} that most need attention`);
  if (count < list.rows.length) notes.push(`${exact(count)} of them match`);
  if (list.total !== null) notes.push(`renewed every ${duration(list.interval_ms / 1000)}`);
  fill(byId("scope"), notes.join(" · "));
}

window.addEventListener("hashchange", () => {
  byId("filter").value = "";
  draw();
});
byId("filter").addEventListener("input", draw);
draw();
