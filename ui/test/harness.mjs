// Starts real nodes and a real browser. CLUSTERKIT names the binary, and SCREENSHOTS the directory for pictures.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { delimiter, dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

/** Maximum time to wait for any condition. */
const DEADLINE_MS = 60_000;
const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");
const binary = process.env.CLUSTERKIT;
const environment = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("CK_")));

/** Runs a shell command with `clusterkit` on its path. Returns the output, whatever the exit code is. */
export async function shell(line, variables = {}) {
  const env = { ...environment, PATH: dirname(binary) + delimiter + environment.PATH, ...variables };
  const { stdout, stderr } = await promisify(execFile)("sh", ["-c", line], { env, timeout: 2 * DEADLINE_MS }).catch((error) => error);
  return stdout + stderr;
}

/** Returns unused addresses. Their ports are below those of outgoing connections, so they stay free until the nodes start. */
async function freeAddresses(count) {
  const addresses = [];
  for (let port = 20_000 + (process.pid % 10_000); addresses.length < count; port++) {
    const server = createServer().listen(port, "127.0.0.1");
    if (await once(server, "listening").catch(() => false)) addresses.push(`127.0.0.1:${port}`);
    await new Promise((resolve) => server.close(resolve));
  }
  return addresses;
}

/** Starts `count` nodes, and waits until they are healthy. With `founding`, every request needs a token. */
export async function startCluster(count, founding) {
  const home = mkdtempSync(join(tmpdir(), "clusterkit-page-"));
  const variables = { XDG_CONFIG_HOME: home, ...(founding && { CK_TOKEN: founding }) };
  const [nodes, seeds] = [[], await freeAddresses(count)];
  for (let number = 1; number <= count; number++) {
    const id = `node-${number}`;
    const options = [
      ["serve", "--parent-pipe", "--node-id", id, "--cluster-name", "demo", "--data-dir", join(home, id)],
      ["--listen", seeds[number - 1], "--http-addr", "127.0.0.1:0", "--expect", `${count}`, "--seeds", seeds.join()],
      ["--segment-size", "8MiB"],
      // A pause of the machine must not cause a failover. A killed node is still noticed at once.
      ["--dead-after", "10s"],
      founding ? ["--trust-local=false"] : [],
    ];
    const env = { ...environment, ...(founding && { CK_JOIN_TOKEN: founding }) };
    const child = spawn(binary, options.flat(), { env, stdio: ["pipe", "pipe", "inherit"] });
    const started = await new Promise((resolve, reject) => {
      createInterface(child.stdout).on("line", (line) => line.includes('"starting"') && resolve(JSON.parse(line)));
      child.once("exit", () => reject(new Error(`${id} has ended`)));
    });
    nodes.push({ id, child, url: `http://${started.http_local}` });
  }
  const cluster = {
    nodes,
    /** Runs a command line of `clusterkit` against a node. */
    run: (line, node = nodes[0]) => shell(`clusterkit ${line}`, { ...variables, CK_URL: node.url }),
    async kill({ child }) {
      if (child.kill("SIGKILL")) await once(child, "exit");
    },
    async stop() {
      await Promise.all(nodes.map(cluster.kill));
      rmSync(home, { recursive: true });
    },
  };
  assert.match(await cluster.run("status --wait healthy"), /^healthy/);
  return cluster;
}

export function startBrowser() {
  const executablePath = process.env.PATH.split(delimiter).map((dir) => join(dir, "chromium")).find(existsSync);
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic", "--no-proxy-server"] });
}

/** Opens a tab. `page.errors` collects everything that the console reports as an error. */
export async function openPage(browser, url, options = {}) {
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 }, ...options });
  page.setDefaultTimeout(DEADLINE_MS);
  page.errors = [];
  page.on("console", (message) => message.type() === "error" && page.errors.push(`${message.text()} ${message.location().url}`));
  page.on("pageerror", (error) => page.errors.push(error.stack));
  await page.addInitScript(AXE);
  await page.goto(url);
  return page;
}

/** Checks the current view with all rules of axe, in both colour schemes, and keeps a picture of each. */
export async function audit(page, name) {
  for (const colorScheme of ["dark", "light"]) {
    await page.emulateMedia({ colorScheme });
    const violations = await page.evaluate(async () => {
      const { violations } = await axe.run({ rules: { "target-size": { enabled: true } }, resultTypes: ["violations"] });
      return violations.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
    });
    await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}-${colorScheme}.png`) });
    assert.deepEqual(violations, [], `${name}, ${colorScheme}`);
  }
}

/** Presses Tab until the element has the focus, and then Enter. */
export async function pressByKeyboard(page, locator) {
  await tabTo(page, locator);
  await page.keyboard.press("Enter");
}

export async function tabTo(page, locator) {
  const element = await locator.elementHandle();
  for (let presses = 0; presses < 200; presses++) {
    if (await element.evaluate((element) => element === document.activeElement)) return;
    await page.keyboard.press("Tab");
  }
  assert.fail(`the keyboard doesn't reach ${locator}`);
}
