// The lower part of the page: streams, consumers, connections and slow clients. The address names the list in view.

import { offlineServers } from "./overview.js";
import { Table } from "./table.js";
import { NOTHING, badge, bytes, duration, exact, fill, micros, serverBadge, short } from "./text.js";

const STATES = {
  ok: ["good", "ok"],
  degraded: ["warn", "degraded"],
  catching_up: ["warn", "catching up"],
  leaderless: ["bad", "no leader"],
  offline: ["bad", "offline"],
};

const byId = (id) => document.getElementById(id);
const orNothing = (text) => text || NOTHING;
const number = (title, key, show, from) => ({ title, key, show, from, style: "number" });
const detail = (title, key, show) => ({ title, key, show, from: Infinity });
const limit = (value) => (value > 0 ? exact(value) : "unlimited");
const account = (from) => ({ title: "Account", key: "account", show: orNothing, style: "medium quiet", from });

function replicas(_, { server, peers, leader }) {
  // A narrow column cuts off the last ones.
  const rank = ([name, state]) => (name === leader ? 0 : state === "offline" || state === "behind" ? 1 : 2);
  const servers = [...(server ? [[server, "online"]] : []), ...peers];
  servers.sort((one, other) => rank(one) - rank(other) || one[0].localeCompare(other[0]));
  return servers.map((server) => serverBadge(server, leader));
}

function order(queue) {
  if (!queue?.order_by) return NOTHING;
  const blocked = queue.blocked_key === null ? "" : `, key "${queue.blocked_key}" first`;
  return `by ${queue.order_by}; ${exact(queue.parked)} parked${blocked}`;
}

function deadLetters(queue) {
  if (!queue?.dead_letter) return NOTHING;
  const error = queue.dead_letter_error ? `: ${queue.dead_letter_error}` : "";
  return `to ${queue.dead_letter}; ${exact(queue.dead_letters_pending)} pending${error}`;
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
    empty: "There are no streams.",
    scope: "Streams, as their leaders see them",
  },
  consumers: {
    id: (row) => `${row.stream} ${row.name} ${row.account}`,
    searched: ["name", "stream", "account", "state"],
    rates: { rate: "delivered" },
    order: { key: "pending", sign: -1 },
    columns: [
      { title: "Consumer", key: "name", style: "title" },
      { title: "Stream", key: "stream", from: 480 },
      account(1300),
      number("Lag", "pending", exact),
      number("Unacked", "unacknowledged", exact),
      number("Redelivered", "redelivered", exact, 1000),
      number("Waiting pulls", "waiting", exact, 1140),
      number("Delivered/s", "rate", short, 880),
      { title: "State", key: "state", show: (state) => badge(state === "ok" ? "good" : "warn", state), style: "long-state", from: 680 },
      detail("Leader", "server"),
      detail("Delivery", "deliver_subject", (subject) => (subject ? `push to ${subject}` : "pull")),
      detail("Filters", "filters", (all, { more_filters: more }) => orNothing(all.join(" ")) + (more ? ` and ${more} more` : "")),
      detail("ack_policy", "ack_policy"),
      detail("ack_wait", "ack_wait_ms", (ms) => (ms > 0 ? micros(1000 * ms) : NOTHING)),
      detail("max_ack_pending", "max_ack_pending", limit),
      detail("max_deliver", "max_deliver", limit),
      detail("Order", "queue", order),
      detail("Dead letters", "queue", deadLetters),
    ],
    empty: "There are no consumers.",
    scope: "Consumers of the streams that have a leader; a click shows the settings",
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
for (const list of Object.values(lists)) Object.assign(list, { rows: [], total: null, silent: [] });

const table = new Table(byId("list"), byId("details"));
const tab = (key) => document.querySelector(`nav a[href="#${key}"]`);
const offered = () => Object.keys(lists).filter((key) => !tab(key).hidden);
const inView = () => offered().find((key) => `#${key}` === location.hash) ?? offered()[0];

/** The names of the cluster's other servers, and of those among them that are offline. */
let members = [];
let offline = [];
/** The last arguments of `showStreams`. */
let lastStreams = null;

/** The lists of JetStream are offered only where there is one. */
export function setServer(server) {
  const hasChanged = tab("streams").hidden === Boolean(server.jetstream);
  tab("streams").hidden = tab("consumers").hidden = !server.jetstream;
  if (hasChanged) draw();
  const before = JSON.stringify([members, offline]);
  members = server.meta?.peers.map(([name]) => name) ?? [];
  offline = offlineServers(server);
  // The next lists may be minutes away.
  if (lastStreams && before !== JSON.stringify([members, offline])) showStreams(...lastStreams);
}

/** The rows of one table of a server, each with the server and the time of its sample. */
function rowsOf({ server, uptime_ms, ...tables }, key) {
  const fields = tables[key].columns.split(" ");
  return tables[key].rows.map((values) => {
    const row = { server, uptime_ms };
    fields.forEach((field, at) => (row[field] = values[at]));
    return row;
  });
}

const leftOut = (servers, key) => servers.reduce((sum, it) => sum + it[key].total - it[key].rows.length, 0);
/** Only the leader of a stream counts its consumers. */
const isFromLeader = (row) => Number.isFinite(row.consumers);
/** Of rows with the same id the last counts. */
const unique = (key, rows) => [...new Map(rows.map((row) => [lists[key].id(row), row])).values()];

export function showStreams(data, interval_ms) {
  lastStreams = [data, interval_ms];
  const servers = data.servers.filter(({ server }) => !offline.includes(server));
  // Removed servers are still asked, but not missed.
  const asked = [...data.silent, ...data.servers.map(({ server }) => server)];
  const isMissed = (name) => asked.includes(name) && !servers.some(({ server }) => server === name);
  lists.streams.silent = lists.consumers.silent = members.filter(isMissed);
  const unled = data.leaderless.map(([account, name, replicas]) => {
    const peers = replicas.map(([server, isOnline]) => [server, isOnline ? "online" : "offline"]);
    const state = replicas.some(([, isOnline]) => isOnline) ? "leaderless" : "offline";
    return { account, name, storage: NOTHING, leader: "", peers, state };
  });
  // A leader knows more than a follower here, unless it has ceased to lead since its answer.
  const listed = servers.map((server) => rowsOf(server, "streams"));
  const [own, ...others] = listed;
  const outdated = new Set([...unled, ...own.filter(isFromLeader)].map(lists.streams.id));
  const isCurrent = (account, name) => !outdated.has(lists.streams.id({ account, name }));
  const streams = unique("streams", [...unled, ...own, ...others.flat().filter((row) => isCurrent(row.account, row.name))]);
  streams.forEach((row) => (row.trouble = Object.keys(STATES).indexOf(row.state)));
  // A stream that its leader has left out may be listed all the same, by its follower here.
  const followed = streams.filter((row) => !isFromLeader(row));
  const more = servers.reduce((sum, { server, streams: { total } }, at) => {
    const shown = listed[at].filter(isFromLeader).length + followed.filter((row) => row.leader === server).length;
    return sum + Math.max(total - shown, 0);
  }, 0);
  show("streams", streams, more, interval_ms);
  const [here, ...elsewhere] = servers.map((server) => rowsOf(server, "consumers"));
  const consumers = [...here, ...elsewhere.flat().filter((row) => isCurrent(row.account, row.stream))];
  consumers.forEach((row) => (row.trouble = Number(row.state !== "ok")));
  show("consumers", consumers, leftOut(servers, "consumers"), interval_ms);
}

export function showConnections(server, interval_ms) {
  show("connections", rowsOf(server, "connections"), leftOut([server], "connections"), interval_ms);
  const slow = rowsOf(server, "slow");
  slow.forEach((row) => Object.assign(row, { trouble: 1, seconds_ago: row.reason ? row.seconds : -1, reason: row.reason ?? "" }));
  show("slow", slow, leftOut([server], "slow"), interval_ms);
}

/** `more` rows have been left out. */
function show(key, rows, more, interval_ms) {
  const list = lists[key];
  const earlier = new Map(list.rows.map((row) => [row.id, row]));
  for (const row of rows) {
    row.id = list.id(row);
    const before = earlier.get(row.id);
    // The time goes back when the server has started again.
    const seconds = before && before.server === row.server ? (row.uptime_ms - before.uptime_ms) / 1000 : NaN;
    for (const [rate, counter] of Object.entries(list.rates)) {
      const growth = seconds > 0 ? row[counter] - before[counter] : NaN;
      row[rate] = seconds === 0 ? before[rate] : growth >= 0 ? growth / seconds : null;
    }
  }
  list.rows = unique(key, rows);
  Object.assign(list, { total: list.rows.length + more, interval_ms });
  tab(key).querySelector("b").className = `badge ${list.rows.some((row) => row.trouble > 0) ? "warn" : ""}`;
  fill(tab(key).querySelector("b"), exact(list.total));
  if (inView() === key) draw();
}

function draw() {
  const key = inView();
  const list = lists[key];
  for (const other of Object.keys(lists)) tab(other).ariaCurrent = other === key ? "true" : null;
  const count = table.show(list, byId("filter").value);
  const isComplete = list.silent.length === 0;
  const empty = isComplete ? list.empty : "None on the servers that have answered.";
  byId("silent").hidden = isComplete;
  fill(byId("silent"), isComplete ? "" : `This list may be incomplete: waiting for ${list.silent.join(", ")}.`);
  byId("empty").hidden = count > 0;
  fill(byId("empty"), list.total === null ? "Loading…" : list.total === 0 ? empty : "Nothing matches the filter.");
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
