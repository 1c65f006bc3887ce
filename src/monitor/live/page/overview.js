// The upper part of the page, from the document about the server: health, totals, charts, memory and cluster.

import { Chart } from "./chart.js";
import { bytes, colored, duration, element, exact, fill, legendItem, micros, percent, serverBadge, short } from "./text.js";

/** Samples further apart than this, as after a pause, make a gap in the charts. */
const GAP_SECONDS = 15;

const byId = (id) => document.getElementById(id);
const sum = (numbers) => numbers.reduce((all, number) => all + number, 0);

const charts = {
  throughput: new Chart(byId("throughput"), short, 10),
  load: new Chart(byId("load"), percent, 10),
  flushes: new Chart(byId("flushes"), micros, 1000),
};

let last = null;

/** `problem` is a sentence, or null. */
export function showHealth(state, problem, tone = problem ? "bad" : "good") {
  byId("health").className = `badge ${tone}`;
  byId("problem").className = `notice ${tone}`;
  fill(byId("health"), state);
  byId("problem").hidden = !problem;
  fill(byId("problem"), problem ?? "");
}

export function offlineServers({ meta }) {
  return meta?.peers.filter(([, state]) => state === "offline").map(([name]) => name) ?? [];
}

export function showServer(server) {
  document.title = `${server.name} · Leat`;
  fill(byId("name"), server.name);
  const about = [`Leat ${server.version}`, `up ${duration(server.uptime_ms / 1000)}`];
  fill(byId("about"), [...about, ...(server.cluster ? [`cluster ${server.cluster}`] : [])].join(" · "));
  const offline = offlineServers(server);
  if (server.problem || offline.length === 0) showHealth(server.problem ? "Unhealthy" : "Healthy", server.problem);
  else showHealth("Degraded", `This server is healthy. Offline in its cluster: ${offline.join(", ")}.`, "warn");
  tile("clients", exact(server.clients), "", `${exact(server.subscriptions)} subscriptions`);
  byId("stored").hidden = !server.jetstream;
  if (server.jetstream) {
    const { storage, max_storage: limit, memory } = server.jetstream;
    const details = [limit >= 0 && `of ${bytes(limit)}`, memory > 0 && `${bytes(memory)} more in memory`];
    tile("stored", bytes(storage), "", details.filter(Boolean).join(" · "));
  }
  byId("flushes").hidden = !server.flushes;
  showMemory(server);
  showCluster(server);

  const seconds = last?.id === server.id ? (server.uptime_ms - last.uptime_ms) / 1000 : Infinity;
  if (seconds > GAP_SECONDS) {
    if (last) Object.values(charts).forEach((chart) => chart.add(new Map()));
  } else if (seconds > 0) {
    showRates(last, server, seconds);
  }
  last = server;
}

function tile(id, value, unit, detail) {
  fill(byId(id).querySelector("strong"), value, element("small", "", unit));
  fill(byId(id).querySelector("p"), detail);
}

function showRates(before, after, seconds) {
  const earlier = new Map(before.cores.map((core) => [core.core, core]));
  const cores = after.cores.filter((core) => earlier.has(core.core));
  const rate = (core, count) => (count(core) - count(earlier.get(core.core))) / seconds;
  const total = (field) => sum(cores.map((core) => rate(core, (it) => it.flow[field])));
  tile("received", short(total("in_msgs")), "msg/s", `${bytes(total("in_bytes"))}/s`);
  tile("sent", short(total("out_msgs")), "msg/s", `${bytes(total("out_bytes"))}/s`);
  const ofEach = (count, most) => new Map(cores.map((core) => [`core ${core.core}`, Math.min(rate(core, count), most)]));
  charts.throughput.add(ofEach(({ flow }) => flow.in_msgs + flow.out_msgs, Infinity));
  charts.load.add(ofEach((core) => 100 * core.cpu_seconds, 100));
  if (!after.flushes) return;
  // The flushes are a sum over the cores, which says nothing if one is missing.
  const isComparable = cores.length === before.cores.length && cores.length === after.cores.length;
  const counts = after.flushes.counts.map((count, at) => (isComparable ? count - before.flushes.counts[at] : NaN));
  const mean = (1e6 * (after.flushes.seconds - before.flushes.seconds)) / sum(counts);
  charts.flushes.add(new Map([["mean", mean], ["p99", quantile(0.99, after.flushes.bounds_us, counts)]]));
}

/** Takes the values of a bucket to be spread evenly, as Prometheus does. NaN if there are none at all. */
function quantile(share, bounds, counts) {
  let rank = share * sum(counts);
  for (const [at, count] of counts.entries()) {
    if (count > 0 && rank <= count) {
      const lower = bounds[at - 1] ?? 0;
      return lower + (((bounds[at] ?? lower) - lower) * rank) / count;
    }
    rank -= count;
  }
  return NaN;
}

function showMemory({ memory, resident_bytes: resident, memory_limit: limit }) {
  const card = byId("memory");
  fill(card.querySelector("small"), `${bytes(resident)} resident${limit ? ` of ${bytes(limit)}` : ""}`);
  const whole = Math.max(limit ?? 0, sum(memory.map(([, used]) => used)));
  const parts = memory.map(([, used], index) => {
    const part = colored(element("span"), index);
    part.style.width = `${(100 * used) / whole}%`;
    return part;
  });
  fill(card.querySelector(".bar"), ...parts);
  fill(card.querySelector(".legend"), ...memory.map(([purpose, used], index) => legendItem(index, purpose, bytes(used))));
}

function showCluster({ name, meta }) {
  const card = byId("cluster");
  card.hidden = !meta;
  if (!meta) return;
  fill(card.querySelector("small"), meta.leader ? "★ meta leader" : "no meta leader");
  const servers = [[name, "online"], ...meta.peers].sort(([one], [other]) => one.localeCompare(other));
  fill(card.querySelector(".servers"), ...servers.map((server) => serverBadge(server, meta.leader)));
}
