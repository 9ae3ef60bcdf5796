// The admin page in Chromium, against real nodes. The tests of a cluster run in order, and end with its failure.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { after, afterEach, before, describe, test } from "node:test";
import { audit, openPage, pressByKeyboard, shell, startBrowser, startCluster, tabTo } from "./harness.mjs";

const HEALTH_ATTEMPTS_MAX = 10;

let browser;
before(async () => (browser = await startBrowser()));
after(() => browser.close());

describe("three nodes", () => {
  let cluster, page;
  const button = (name) => page.getByRole("button", { name, exact: true });
  const link = (name) => page.getByRole("link", { name, exact: true });
  const shows = (text) => page.getByText(text).first().waitFor();
  const visit = (route) => page.evaluate((route) => void (location.hash = route), `#/${route}`);

  before(async () => {
    cluster = await startCluster(3);
    await cluster.run("graph sample");
    await cluster.run(`kv put user:1 Ada && clusterkit kv put base64:/wA= binary && clusterkit kv put .. '<img src=x onerror=alert(1)>'`);
    await cluster.run(`queue set emails --max-retries 0 && clusterkit queue enqueue emails '{"id":12345678901234567890}'`);
    const [job] = JSON.parse(await cluster.run("queue lease emails --json")).jobs;
    await cluster.run(`queue nack ${job.id} ${job.lease_id} --reason 'no such address' && clusterkit queue enqueue emails hello`);
    page = await openPage(browser, `${cluster.nodes[0].url}/ui`);
    await page.locator("#health").waitFor();
  });
  after(() => cluster.stop());

  /** The three sentences are read one after the other, so a node that is briefly suspect needs another attempt. */
  async function assertSameHealth(sentence) {
    let stated;
    for (let attempt = 0; attempt < HEALTH_ATTEMPTS_MAX; attempt++) {
      await shows(sentence);
      stated = [
        await page.locator("#health").textContent(),
        (await (await fetch(`${cluster.nodes[0].url}/v1/status`)).json()).health.sentence,
        (await cluster.run("status")).split("\n")[0],
      ];
      if (new Set(stated).size === 1) return;
    }
    assert.fail(stated.join("\n"));
  }

  test("the page, the command line and the API state the same health", async () => {
    await assertSameHealth("healthy: 3 nodes, 64 partitions, all led and in sync");
  });

  test("the page follows a change of its address that comes before the first frame", async () => {
    const other = await openPage(browser, "about:blank");
    await other.addInitScript(() => {
      // Without timers, the effects that wait for a frame never run.
      const { setTimeout } = window;
      window.setTimeout = () => 0;
      addEventListener("DOMContentLoaded", () => (location.hash = "#/nodes"));
      addEventListener("hashchange", () => (window.setTimeout = setTimeout));
    });
    await other.goto(`${cluster.nodes[0].url}/ui#/settings`);
    await other.getByRole("heading", { name: "Nodes", level: 1 }).waitFor();
    await other.close();
  });

  test("browsers get the page at / and /cluster, and programs get JSON at /cluster", async () => {
    for (const path of ["/", "/cluster"]) {
      const other = await openPage(browser, cluster.nodes[1].url + path);
      await other.getByText("seen by node-2").waitFor();
      await other.close();
    }
    assert.equal((await (await fetch(`${cluster.nodes[1].url}/cluster`)).json()).cluster.name, "demo");
  });

  test("only the pages of members may use a node from another origin", async () => {
    const allowed = async (origin) => {
      const response = await fetch(`${cluster.nodes[1].url}/v1/kv/origin?ns=other`, { method: "PUT", headers: { origin } });
      return [response.status, response.headers.get("access-control-allow-origin")];
    };
    assert.deepEqual(await allowed(cluster.nodes[0].url), [200, cluster.nodes[0].url]);
    assert.deepEqual(await allowed("http://127.0.0.1:1"), [403, null]);
  });

  test("keys are added, changed and deleted by keyboard", async () => {
    await pressByKeyboard(page, link("Keys"));
    await shows("base64:/wA=");
    await tabTo(page, page.getByLabel("Key", { exact: true }));
    await page.keyboard.type("-a b");
    await page.keyboard.press("Tab");
    await page.keyboard.type("it's\n");
    await shows("-a b is set.");
    assert.equal((await cluster.run("kv get -- '-a b'")).trim(), "it's");

    await pressByKeyboard(page, button("Open .. in namespace default"));
    const value = page.getByRole("dialog").getByRole("textbox");
    assert.equal(await value.inputValue(), "<img src=x onerror=alert(1)>");
    await audit(page, "key");
    await tabTo(page, value);
    await page.keyboard.press("Control+A");
    await page.keyboard.type("changed");
    await pressByKeyboard(page, button("Save"));
    await shows(".. is set.");
    await page.keyboard.press("Escape");
    assert.equal((await cluster.run("kv get ..")).trim(), "changed");

    await pressByKeyboard(page, button("Delete base64:/wA= from namespace default"));
    await pressByKeyboard(page, button("Delete the key"));
    await button("Delete base64:/wA= from namespace default").waitFor({ state: "detached" });
    assert.doesNotMatch(await cluster.run("kv scan"), /base64/);
  });

  test("the command that an action shows has the same effect", async () => {
    await page.getByLabel("Key", { exact: true }).fill("-$HOME");
    await page.getByLabel("Value").fill(`it's "quoted"`);
    await shell(await page.locator("code", { hasText: "quoted" }).textContent());
    assert.equal((await cluster.run("kv get -- '-$HOME'")).trim(), `it's "quoted"`);
  });

  test("a link can't smuggle shell code into a command", async () => {
    await visit(`keys?prefix=${encodeURIComponent("\\';date;#")}`);
    // Backslashes and quotes are outside of the quotes, where fish and sh agree.
    await shows("clusterkit kv scan ''\\\\''\\'';date;#'");
    await visit(`keys?prefix=${encodeURIComponent("\x1b[201~date\n")}`);
    await page.getByText("clusterkit kv scan").waitFor({ state: "detached" });
  });

  test("jobs are shown, published and retried by keyboard", async () => {
    await pressByKeyboard(page, link("Queues"));
    await pressByKeyboard(page, link("emails"));
    await shows("no such address");
    await shows('{"id":12345678901234567890}');
    await audit(page, "queue");
    await tabTo(page, page.getByLabel("Payload"));
    await page.keyboard.type('{"to":"ann"}\n');
    await shows("is added to emails.");
    await pressByKeyboard(page, button("Retry the dead jobs of emails in namespace default"));
    const replay = page.waitForRequest(/dlq\/replay/);
    await pressByKeyboard(page, button("Retry all"));
    assert.match((await replay).url(), /timeout=60s/, "many dead jobs take longer than the default timeout");
    await shows("1 job will be tried again.");
    await page.keyboard.press("Escape");
    const { ready, dlq } = JSON.parse(await cluster.run("queue stats emails --json"));
    assert.deepEqual({ ready, dlq }, { ready: 3, dlq: 0 });
  });

  test("a text that begins with base64: isn't shown like a binary payload", async () => {
    await cluster.run("queue enqueue texts base64:/wA=");
    await pressByKeyboard(page, link("Queues"));
    await pressByKeyboard(page, link("texts"));
    await shows("base64:YmFzZTY0Oi93QT0=");
    await cluster.run("queue delete texts --yes");
  });

  test("a partition is found by its key, shows its lag, and is moved by keyboard", async () => {
    const { partition, leader } = JSON.parse(await cluster.run("partition who user:1 --json"));
    await pressByKeyboard(page, link("Partitions"));
    await tabTo(page, page.getByLabel("Key", { exact: true }));
    await page.keyboard.type("user:1\n");
    await shows(`user:1 is in partition-${partition}, led by ${leader.id}`);
    await pressByKeyboard(page, link(`partition-${partition}`));
    const lags = page.getByRole("table", { name: "Replicas" }).locator("td:last-child", { hasText: /^0$/ });
    await lags.nth(2).waitFor();
    await pressByKeyboard(page, button("Move"));
    await page.getByRole("cell", { name: "handover" }).first().waitFor();
    await audit(page, "partition");
  });

  test("the stop check and the plan of a drain open by keyboard", async () => {
    await pressByKeyboard(page, link("Nodes"));
    await pressByKeyboard(page, button("Stop check of node-3"));
    await shows("yes: node-3 can be stopped now");
    await page.keyboard.press("Escape");
    await pressByKeyboard(page, button("Drain node-3"));
    await shows("64 partitions would have one replica less");
    await audit(page, "drain");
    await page.keyboard.press("Escape");
  });

  test("a graph whose partitions don't respond is not called empty", async () => {
    const json = { nodes: [], edges: [], complete: false, missing_partitions: [3] };
    await page.route("**/v1/graph/query*", (route) => route.fulfill({ json }));
    await visit("graph");
    await shows("Some partitions did not respond");
    await shows("the search is incomplete");
    await page.unroute("**/v1/graph/query*");
  });

  // These tests have their own tab and namespace, so that their routes, console errors and data affect no other test.
  describe("an action does what the page shows", () => {
    let tab;
    const button = (name) => tab.getByRole("button", { name, exact: true });
    const field = (name) => tab.getByLabel(name, { exact: true });
    const shows = (text) => tab.getByText(text).first().waitFor();
    const open = (route) => tab.evaluate((route) => void (location.hash = route), `#/${route}`);
    const read = async (path) => (await fetch(cluster.nodes[0].url + path)).json();

    before(async () => {
      await cluster.run("queue enqueue emails hello --ns shop && clusterkit kv put cfg one --ns shop && clusterkit kv put base64:/wA= x --ns shop");
      tab = await openPage(browser, `${cluster.nodes[0].url}/ui#/settings`);
    });
    afterEach(async () => {
      await tab.unrouteAll({ behavior: "ignoreErrors" });
      await open("settings");
      await shows("Key hash");
    });
    after(() => tab.close());

    test("the namespace field follows the address", async () => {
      await open("queues?ns=shop");
      await field("Namespace").fill("unlisted");
      await tab.getByRole("link", { name: "emails" }).click();
      await shows("Next jobs of emails");
      assert.equal(await field("Namespace").inputValue(), "shop");
      await tab.getByRole("link", { name: "Queues" }).click();
      await tab.locator('a[href*="ns=default"]').waitFor();
      assert.equal(await field("Namespace").inputValue(), "default");
      await shows("Publish a job in namespace default");
    });

    test("actions on keys name their namespace while the field has another", async () => {
      await open("keys?ns=shop");
      await field("Namespace").fill("unlisted");
      assert.equal(await tab.getByRole("heading", { name: "Add a key" }).textContent(), "Add a key to namespace shop");
      await button("Delete cfg from namespace shop").waitFor();
    });

    test("a move keeps the chosen node when it dies, and is refused", async () => {
      const [status, partition, moves] = [await read("/v1/status"), await read("/v1/partitions/0"), []];
      const chosen = status.nodes.findLast((node) => node.id !== partition.leader);
      status.nodes.forEach((node) => (node.status = "alive"));
      await tab.route("**/v1/partitions/0", (route) => route.fulfill({ json: partition }));
      await tab.route("**/v1/partitions/0/move", (route) => moves.push(route.request().postData()) && route.fulfill({ json: {} }));
      await tab.route("**/v1/status", (route) => route.fulfill({ json: status }));
      await open("partitions?id=0");
      await field("New leader").selectOption(chosen.id);
      [chosen.status, status.cluster.name] = ["dead", "renamed"];
      await shows("renamed");
      assert.equal(await field("New leader").inputValue(), chosen.id);
      await button("Move").click();
      await shows(`${chosen.id} is not alive; choose another node`);
      assert.deepEqual(moves, []);
    });

    test("a value that someone else sets right after Save is shown", async () => {
      await open("keys?ns=shop");
      await button(/^Open cfg/).click();
      const value = tab.getByRole("dialog").getByRole("textbox");
      await value.fill("mine");
      const version = tab.getByRole("definition").first();
      const opened = await version.textContent();
      await tab.route("**/v1/kv/batch*", async (route) => {
        if (route.request().postDataJSON().operations[0].op === "get") await cluster.run("kv put cfg theirs --ns shop");
        await route.continue();
      });
      await button("Save").click();
      await version.filter({ hasNotText: new RegExp(`^${opened}$`) }).waitFor();
      assert.equal(await value.inputValue(), "theirs");
    });

    test("a double click or a held Enter on Pause doesn't resume the queue", async () => {
      await open("queues?ns=shop&queue=emails");
      await button("Pause the queue").click();
      await button("Resume the queue").waitFor();
      await tab.evaluate(() => addEventListener("submit", () => (window.isSubmitted = true)));
      await button("Resume the queue").hover();
      await tab.mouse.down({ clickCount: 2 });
      await tab.mouse.up({ clickCount: 2 });
      assert.ok(!(await tab.evaluate(() => window.isSubmitted)), "double click");
      await shows("Paused emails in namespace shop.");

      await tab.keyboard.down("Enter");
      await button("Pause the queue").waitFor();
      await shows("Resumed emails in namespace shop.");
      await tab.evaluate(() => (window.isSubmitted = false));
      await tab.keyboard.down("Enter");
      await tab.keyboard.up("Enter");
      assert.ok(!(await tab.evaluate(() => window.isSubmitted)), "held Enter");
    });

    test("a key in base64 has the same partition as on the command line", async () => {
      const { partition } = JSON.parse(await cluster.run("partition who base64:/wA= --json"));
      await open("partitions");
      await field("Key").fill("base64:/wA=");
      await button("Find").click();
      assert.match(await tab.getByText("is in partition").textContent(), new RegExp(`partition-${partition},`));
    });

    test("a prefix in base64 lists the keys that begin with its bytes", async () => {
      await open("keys?ns=shop&prefix=base64:_w");
      await tab.getByRole("table").or(tab.getByText("There are no keys")).waitFor();
      assert.deepEqual(await tab.getByRole("rowheader").allTextContents(), ["base64:/wA="]);
      await field("Prefix").fill("base64:?");
      await button("List").click();
      await shows("invalid base64");
    });

    test("a change that times out in a proxy may have taken effect", async () => {
      await open("keys?ns=shop");
      await button(/^Open cfg/).click();
      await tab.getByRole("dialog").getByRole("textbox").fill("late");
      for (const status of [408, 504]) {
        await tab.route("**/v1/kv/batch*", (route) => route.fulfill({ status, body: "<html>" }));
        await button("Save").click();
        await shows(`responded with status ${status}; a change may have taken effect`);
      }
    });

    test("a graph query that times out in a proxy is not called a change", async () => {
      await tab.route("**/v1/graph/query*", (route) => route.fulfill({ status: 504, body: "<html>" }));
      await open("graph?start=ann");
      await shows("responded with status 504; check its log");
    });

    test("Draw repeats a failed graph query", async () => {
      await tab.route("**/v1/graph/query*", (route) => route.abort());
      await open("graph?ns=default&start=ann&depth=2");
      await shows("did not respond");
      await tab.unroute("**/v1/graph/query*");
      await button("Draw").click();
      await shows("Neighbourhood of ann");
    });

    test("a read of a key that times out in a proxy is not called a change", async () => {
      await tab.route("**/v1/kv/batch*", (route) => route.fulfill({ status: 504, body: "<html>" }));
      await open("keys?ns=shop");
      await button(/^Open cfg/).click();
      await shows("responded with status 504; check its log");
    });

    test("a key that was deleted after the listing opens as missing", async () => {
      await cluster.run("kv put brief x --ns shop");
      await open("keys?ns=shop");
      await button(/^Open brief/).waitFor();
      await cluster.run("kv del brief --ns shop");
      await button(/^Open brief/).click();
      await shows("The key no longer exists.");
    });

    test("the stop check withdraws its verdict when the tab has been hidden", async () => {
      await open("nodes");
      await button("Stop check of node-3").click();
      await shows("yes: node-3");
      await tab.route("**/stop-check", () => {});
      await tab.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
      await tab.evaluate(() => new Promise(requestAnimationFrame));
      assert.equal(await tab.getByRole("dialog").getByRole("status").textContent(), "");
    });

    test("the rates are requested again soon if a node doesn't respond", async () => {
      await tab.evaluate(() => {
        const timeout = AbortSignal.timeout;
        AbortSignal.timeout = (ms) => Object.assign(timeout(ms), { ms });
      });
      const timeouts = await tab.evaluate(() => {
        const [{ fetch }, found, { promise, resolve }] = [window, {}, Promise.withResolvers()];
        window.fetch = (url, options) => {
          found[new URL(url).pathname] = options.signal.ms;
          if (found["/v1/status"] && found["/v1/activity"]) resolve(found);
          return fetch(url, options);
        };
        return promise.finally(() => (window.fetch = fetch));
      });
      assert.equal(timeouts["/v1/activity"], timeouts["/v1/status"]);
    });

    test("the stop check withdraws its verdict when a request fails", async () => {
      await open("nodes");
      await button("Stop check of node-3").click();
      await shows("yes: node-3");
      await tab.route("**/stop-check", (route) => route.abort());
      await shows("did not respond");
      assert.equal(await tab.getByRole("dialog").getByRole("status").textContent(), "");
    });
  });

  test("every page passes axe in both colour schemes, and fits a narrow window", async () => {
    const views = {
      overview: "highest p99",
      nodes: "Stop check",
      partitions: "partition-63",
      moves: "leadership",
      keys: "user:1",
      queues: "emails",
      "graph?start=ann": "Neighbourhood of ann",
      events: "leader elected",
      settings: "crc16-slots",
    };
    for (const [route, text] of Object.entries(views)) {
      await visit(route);
      await shows(text);
      await audit(page, route.split("?")[0]);
      await page.setViewportSize({ width: 320, height: 900 });
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), route);
      await page.setViewportSize({ width: 1280, height: 900 });
    }
  });

  test("the health, the map and the events follow the death of a node", async (context) => {
    await visit("overview");
    await shows("all led and in sync");
    const map = page.locator("canvas.map");
    const drawn = await map.evaluate((canvas) => canvas.toDataURL());
    const killedAt = performance.now();
    await cluster.kill(cluster.nodes[2]);
    await page.locator("#health", { hasText: "node-3 is dead" }).waitFor();
    await page.locator("#events li", { hasText: "node failed node-3" }).waitFor();
    await page.waitForFunction(([canvas, drawn]) => canvas.ariaLabel.includes("node-3 leads 0,") && canvas.toDataURL() !== drawn, [await map.elementHandle(), drawn]);
    const delayMs = Math.round(performance.now() - killedAt);
    context.diagnostic(`the page showed the death of a node after ${delayMs} ms`);
    // CI doesn't depend on the speed of the machine; `cargo xtask ui test` sets the limit.
    assert.ok(delayMs <= Number(process.env.DELAY_MAX_MS ?? Infinity), `${delayMs} ms`);

    await assertSameHealth("degraded: 64 partitions have fewer than 3 in-sync replicas; node-3 is dead");
    await page.getByRole("img", { name: /, [1-9]\d* failovers?$/ }).waitFor();
    await audit(page, "degraded");
    await link("Show the affected partitions").click();
    await shows("2 of 3");
  });

  test("the console has no error", () => assert.deepEqual(page.errors, []));
});

describe("three nodes that need tokens", () => {
  let cluster, page, founding;
  const shows = (text) => page.getByText(text).first().waitFor();
  const signIn = async (token) => {
    await page.getByLabel("Token").fill(token.trim());
    await page.keyboard.press("Enter");
  };

  before(async () => {
    founding = (await shell("clusterkit token create --founding 2>/dev/null")).trim();
    cluster = await startCluster(3, founding);
    // The origin differs from the address that the node advertises.
    page = await openPage(browser, cluster.nodes[0].url.replace("127.0.0.1", "localhost"));
  });
  after(() => cluster.stop());

  test("a reader signs in, can't change anything, and is signed out by a revocation", async () => {
    await signIn("wrong");
    await shows("the token is unknown, expired or revoked");
    await audit(page, "sign-in");
    await cluster.run("user set ann --role reader");
    const { info, token } = JSON.parse(await cluster.run("token create --user ann --json"));
    await signIn(token);
    await page.getByRole("link", { name: "Keys" }).click();
    await page.getByLabel("Key", { exact: true }).fill("k");
    await page.keyboard.press("Enter");
    await page.getByRole("alert").getByText("kv:default:write").waitFor();
    await cluster.run(`token revoke ${info.id}`);
    await shows("This cluster needs a token");
    // A node that can't rule out a new token in time responds with 503, and the page asks again.
    page.errors = page.errors.filter((error) => !error.includes("status of 503"));
  });

  test("a page behind a tunnel sends its token to no other address", async () => {
    const sockets = [];
    const tunnel = createServer((socket) => {
      const node = connect(new URL(cluster.nodes[1].url).port, "127.0.0.1");
      sockets.push(...[socket, node].map((end) => end.on("error", () => {})));
      socket.pipe(node).pipe(socket);
    });
    await once(tunnel.listen(0, "127.0.0.1"), "listening");
    const origin = `http://127.0.0.1:${tunnel.address().port}`;
    const [behind, asked] = [await openPage(browser, origin), new Set()];
    behind.on("request", (request) => asked.add(new URL(request.url()).origin));
    await behind.getByLabel("Token").fill(founding);
    await behind.keyboard.press("Enter");
    await behind.getByText("seen by node-2").waitFor();
    tunnel.close();
    sockets.forEach((socket) => socket.destroy());
    await behind.getByText("This data is stale").waitFor();
    await behind.close();
    assert.deepEqual([...asked], [origin]);
  });

  test("the page leaves a node that lags", async () => {
    const lagging = cluster.nodes[1].url;
    const tab = await openPage(browser, lagging);
    await tab.route(`${lagging}/v1/status`, async (route) => {
      const status = await (await route.fetch()).json();
      status.health.reasons.push({ code: "node_lags", message: "" });
      await route.fulfill({ json: status });
    });
    await tab.getByLabel("Token").fill(founding);
    await tab.keyboard.press("Enter");
    await tab.getByText(/seen by node-[13]/).waitFor();
    await tab.unrouteAll({ behavior: "ignoreErrors" });
    await tab.close();
  });

  test("the page leaves a node that has no controller, and its stop check leaves a node that hangs", async () => {
    const [cutOff, hanging] = [cluster.nodes[1].url, cluster.nodes[0].url];
    const tab = await openPage(browser, cutOff);
    const withoutController = async (route) => {
      const status = await (await route.fetch()).json();
      status.health.reasons.push({ code: "no_controller", message: "" });
      await route.fulfill({ json: status });
    };
    await tab.route(`${cutOff}/v1/status`, withoutController);
    await tab.route(`${cluster.nodes[2].url}/**`, (route) => route.abort());
    await tab.route(`${hanging}/**`, (route) => route.abort());
    await tab.getByLabel("Token").fill(founding);
    await tab.keyboard.press("Enter");
    await tab.getByText("? / 3").waitFor();
    await tab.unroute(`${hanging}/**`);
    await tab.getByText("seen by node-1").waitFor();

    await tab.getByRole("link", { name: "Nodes", exact: true }).click();
    await tab.getByRole("button", { name: "Stop check of node-3" }).click();
    await tab.getByText("yes: node-3").waitFor();
    await tab.route(`${cutOff}/**/stop-check`, () => {});
    await tab.route(`${hanging}/**`, () => {});
    await tab.getByText("seen by node-2").waitFor();
    assert.equal(await tab.getByRole("dialog").getByRole("status").textContent(), "");
    await tab.unrouteAll({ behavior: "ignoreErrors" });
    await tab.close();
  });

  test("the page continues at another node when its own node dies", async () => {
    await signIn(founding);
    await shows("seen by node-1");
    await cluster.kill(cluster.nodes[0]);
    await shows(/seen by node-[23]/);
    await cluster.run("status --wait degraded", cluster.nodes[1]);
    await page.getByLabel("Key", { exact: true }).fill("after");
    await page.keyboard.press("Enter");
    await shows("after is set.");
    await page.getByRole("link", { name: "Nodes" }).click();
    await page.getByRole("button", { name: "Drain node-1" }).click();
    await page.getByRole("button", { name: "Start the drain" }).click();
    await shows(/node-1 (is leaving|has left)/);
    await page.keyboard.press("Escape");
  });

  test("the page says that its data is stale when no node responds", async () => {
    await Promise.all(cluster.nodes.map(cluster.kill));
    await shows("This data is stale");
    await audit(page, "stale");
  });

  test("the console reports only refused and failed requests", () => {
    assert.deepEqual(page.errors.filter((error) => !/^Failed to load resource: .*(status of 40[13]|net::ERR_)/.test(error)), []);
  });
});
