// Starts the Chromium of this machine: the one that `CHROMIUM` names, or that in `PATH`.

import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { delimiter, join } from "node:path";

/** `clientDir` is where the packages of `package.json` are installed. */
export function launch(clientDir) {
  const { chromium } = createRequire(join(clientDir, "package.json"))("playwright-core");
  const inPath = process.env.PATH.split(delimiter).map((folder) => join(folder, "chromium"));
  const executablePath = process.env.CHROMIUM ?? inPath.find(existsSync);
  if (!executablePath) throw new Error("the live page is tested in Chromium: install chromium, or set CHROMIUM");
  const args = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-sync"];
  return chromium.launch({ executablePath, args, chromiumSandbox: process.getuid() !== 0 });
}
