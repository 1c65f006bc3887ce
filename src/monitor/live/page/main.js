// Asks the server for its documents, as often as each says, and not while the page is hidden or paused.

import { setServer, showConnections, showStreams } from "./lists.js";
import { showHealth, showServer } from "./overview.js";

const RETRY_MS = 2000;
const TIMEOUT_MS = 15_000;
/** With several viewers the next version may be due at once. */
const WAIT_MS_MIN = 250;

const pause = document.getElementById("pause");
const waiting = [];
let isPaused = false;

function resume() {
  waiting.splice(0).forEach((wake) => wake());
}

/** `show` gets the data of each version and the time between two; `fail` gets what has gone wrong. */
async function follow(name, show, fail) {
  for (;;) {
    while (isPaused || document.hidden) await new Promise((wake) => waiting.push(wake));
    let answer = null;
    try {
      const response = await fetch(new URL(name, import.meta.url), { signal: AbortSignal.timeout(TIMEOUT_MS) });
      if (response.ok) answer = await response.json();
      else fail(`The server answers with status ${response.status}.`);
    } catch {
      fail("The server does not answer.");
    }
    if (answer && !isPaused) show(answer.data, answer.interval_ms);
    await new Promise((wake) => setTimeout(wake, answer ? Math.max(answer.next_ms, WAIT_MS_MIN) : RETRY_MS));
  }
}

function listFailed() {
  document.getElementById("scope").textContent = "The list could not be renewed. Trying again…";
}

pause.addEventListener("click", () => {
  isPaused = !isPaused;
  pause.textContent = isPaused ? "Resume" : "Pause";
  resume();
});
document.addEventListener("visibilitychange", resume);

follow(
  "server.json",
  (server) => {
    document.body.classList.remove("stale");
    showServer(server);
    setServer(server);
  },
  (problem) => {
    document.body.classList.add("stale");
    showHealth("Unreachable", `${problem} The numbers below are the last that it gave.`);
  },
);
follow("streams.json", showStreams, listFailed);
follow("connections.json", showConnections, listFailed);
