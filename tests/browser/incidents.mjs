// Five incidents on three real members. The first page must name each cause: run.sh incidents QUORATE

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { connect } from "node:http2";
import { join } from "node:path";
import { promisify } from "node:util";
import { DESKTOP, PHONE, check, finish, launch, newPage, screenshot } from "./browser.mjs";
import { Cluster, base64, eventually } from "./dashboard/cluster.mjs";

const MARKUP = "<img src=x onerror=window.ran=1><marquee>";

const [binary = "target/debug/quorate"] = process.argv.slice(2);
const cluster = new Cluster(binary, ["n1", "n2", "n3"], "--quota-backend-bytes=6000000").startAll();
const [n1, n2, n3] = cluster.members;
const browser = await launch();
const page = await newPage(browser);
page.on("console", (message) => /Content Security|Trusted/.test(message.text()) && page.errors.push(message.text()));

const open = (view) => page.goto(`${n1.url}/dashboard/#/${view}`);
const see = (text, within = "body") => page.locator(within).getByText(text).filter({ visible: true }).first().waitFor();
const press = (name, within = "body") => page.locator(within).locator("a, button").filter({ hasText: name }).first().click();
const seeEvent = async (text) => {
  const [more, event] = [page.locator(".events").getByText("Show all"), page.locator(".events li", { hasText: text })];
  await more.or(event).first().waitFor();
  if (await more.isVisible()) await more.click();
  await more.or(event).first().waitFor();
  if ((await event.count()) === 0) await seeEvent(text);
};
const ctl = async (...words) =>
  (await promisify(execFile)(binary, ["ctl", `--endpoints=${n1.url}`, "--command-timeout=60s", ...words])).stdout;

/** Checks that the view fits both screens, and takes its pictures. */
async function look(name) {
  for (const [device, size] of Object.entries({ phone: PHONE, desktop: DESKTOP })) {
    await page.setViewportSize(size);
    const fits = () => page.evaluate(() => document.documentElement.scrollWidth <= innerWidth);
    await eventually(async () => assert.ok(await fits(), `${name} is wider than a ${device}`));
    await screenshot(page, `incident-${name}-${device}`);
  }
}

/** A field of protobuf with fewer than 128 bytes. */
const field = (number, text) => Buffer.concat([Buffer.from([number * 8 + 2, text.length]), Buffer.from(text)]);

/** Opens a gRPC call, and sends one short message. */
function grpc(session, method, ...fields) {
  const message = Buffer.concat(fields);
  const stream = session.request({ ":method": "POST", ":path": `/etcdserverpb.${method}`, "content-type": "application/grpc" });
  stream.on("error", () => {}).write(Buffer.concat([Buffer.from([0, 0, 0, 0, message.length]), message]));
  return stream;
}

/** Runs `body` with a connection to a member, and the address of that connection. */
async function asClient(member, body) {
  const session = connect(member.url).on("error", () => {});
  try {
    await new Promise((resolve) => session.once("connect", resolve));
    await body(session, `${session.socket.localAddress}:${session.socket.localPort}`);
  } finally {
    session.destroy();
  }
}

for (const member of cluster.members) await eventually(() => cluster.call("kv/range", { key: "AA==" }, member));
for (const [kind, size] of Object.entries({ pods: 9000, secrets: 4000, configmaps: 2500, leases: 300, [MARKUP]: 5000 })) {
  const put = (_, n) => ({
    request_put: { key: base64(`/registry/${kind}/${n % 3 ? "shop" : "default"}/web-${n}`), value: base64("x".repeat(size)) },
  });
  await cluster.call("kv/txn", { success: Array.from({ length: 24 }, put) });
}

await check("a quiet cluster is well, and shows the age of its last backup", async () => {
  await open("health");
  await see("The cluster is healthy");
  await see("none", ".figure:has-text('Last backup')");
  await ctl("snapshot", "save", join(cluster.directory, "backup.db"));
  await see(/\d+ s ago/, ".figure:has-text('Last backup')");
  await seeEvent('member "n1" sent a snapshot backup');
  await look("well");
});

await check("a client that floods another member is named, with its prefix", () =>
  asClient(n2, async (session, address) => {
    // 300 calls a second, on any machine: more would fill the quota.
    const began = Date.now();
    let sent = 0;
    const timer = setInterval(() => {
      for (; sent < 0.3 * (Date.now() - began) && !session.destroyed; sent += 1)
        grpc(session, "KV/Put", field(1, `${MARKUP}/${sent % 50}/state`), field(2, "1")).end().resume();
    }, 50);
    session.on("close", () => clearInterval(timer));
    const notice = `load on member "n2": ${address} is sending \\d+ writes per second.*under the prefix ${MARKUP}/`;
    await see(new RegExp(notice), ".verdict");
    await look("flood");
    const busiest = new RegExp(`WRITES/S.*CLIENT.*\\n.* n2 +${address} +${MARKUP}/`);
    await eventually(async () => assert.match(await ctl("top"), busiest));
    await press("View client activity");
    await see(address, "[aria-label='Busiest writers']");
    await see(MARKUP, "[aria-label='Busiest prefixes']");
    await look("clients");
    assert.equal(await page.locator("main img, marquee").count(), 0);
  }));

await check("a watcher that has stalled is named, with its keys", () =>
  asClient(n3, async (session, address) => {
    const create = Buffer.concat([field(1, "/registry/pods/"), field(2, "/registry/pods0")]);
    const stream = grpc(session, "Watch/Watch", field(1, create));
    await new Promise((resolve) => stream.once("readable", resolve));
    for (let n = 0; n < 10; n += 1) await cluster.put("/registry/pods/shop/web-1", "x".repeat(50_000));
    await press("Health");
    await see(`A watcher for /registry/pods/* on member "n3" has stalled: client ${address}`, ".verdict");
    await look("watcher");
    stream.resume();
    await see("none lagging", ".figures");
  }));

await check("the prefix that fills the quota is named once, with its history, and can be opened", async () => {
  await ctl("compaction", String(await cluster.put("tick", "1")), "--physical");
  const fill = async () => {
    for (let n = 0; n < 100; n += 1) await cluster.put(`/registry/events/shop/e${n % 10}`, "x".repeat(200_000));
  };
  await assert.rejects(fill, /space exceeded/);
  await see("An active alarm is blocking writes");
  await see(
    /^\/registry\/events\/shop\/ accounts for \d\d% of the stored data: 2.0 MB of current data in 10 keys, and [\d.]+ MB of revision history/,
    ".verdict",
  );
  await see(/\d\d% of the database is revision history/, ".verdict");
  assert.equal(await page.locator(".verdict .finding", { hasText: /NOSPACE|storage limit/ }).count(), 1);
  await look("quota");
  await seeEvent("has an active NOSPACE alarm");
  await press("View space usage");
  await see("shop/", ".treemap");
  await press("registry/", ".crumbs");
  await see(MARKUP, ".prefixes");
  await see("key index", ".resources");
  await look("space");
  assert.equal(await page.locator("main img, marquee").count(), 0);
  await press("events/shop/", ".treemap");
  await see("e0", ".prefixes");
  await press("Clients", "nav");
  await see("database space exceeded", "[aria-label='Failed requests']");
  await look("failed");
  assert.match(await ctl("du", "/registry/"), /NAME\n.* 10 +\d+ +\/registry\/events\/shop\/\*\n/);
  const { total, revision } = JSON.parse(await ctl("du", "-w", "json"));
  assert.ok(total.historyBytes > 2e6);
  await ctl("compaction", String(revision));
  await press("Health");
  await see("The cluster is healthy");
});

await check("a frozen member is named, and the others still report", async () => {
  process.kill(n3.pid, "SIGSTOP");
  try {
    await see(/^Member "n3" is unreachable/, ".verdict");
    await look("frozen");
    await eventually(async () => {
      const { members, missing } = JSON.parse(await ctl("top", "-w", "json"));
      assert.deepEqual([members.length, missing.map(({ name }) => name)], [2, ["n3"]]);
    });
  } finally {
    process.kill(n3.pid, "SIGCONT");
  }
  await see("Available voting members: 3 of 3");
});

// strace delays the syncs of a running process. Some systems allow that only to root.
const delay = ["-f", "-o/dev/null", "-etrace=fsync,fdatasync", "-einject=fsync,fdatasync:delay_enter=120s"];
const strace = spawn("strace", [...delay, `-p${n2.pid}`], { stdio: ["ignore", "ignore", "pipe"] });
const isAttached = await new Promise((resolve) => {
  strace.stderr.on("data", (text) => /attached/.test(text) && resolve(true));
  strace.on("error", () => resolve(false)).on("exit", () => resolve(false));
});
if (isAttached) {
  const writes = setInterval(() => cluster.put("tick", "1").catch(() => {}), 300);
  await check("a disk that hangs is named", async () => {
    await see(/^Member "n2" has a hung disk/, ".verdict");
    await look("disk");
  });
  clearInterval(writes);
  strace.kill("SIGKILL");
} else {
  console.log("skip  a disk that hangs: strace is missing, or cannot attach");
}

await check("events and plots stay when all members are killed, and come back with them", async () => {
  cluster.members.forEach((member) => cluster.kill(member));
  await see("The dashboard cannot reach any member");
  assert.equal(await page.locator(".plots canvas").count(), 9);
  await page.locator(".events li").first().waitFor();
  cluster.startAll();
  await see("Available voting members: 3 of 3");
  await page.reload();
  const events = ['"n2" exited without a clean shutdown', "has an active NOSPACE alarm", "One client accounts for"];
  for (const text of events) await seeEvent(text);
  await see(/ ago/, ".figure:has-text('Last backup')");
  await press("1 day", ".choice:has-text('3 h')");
  await look("restarted");
});

await check("what several members have seen is one event, and tiles fill the picture", async () => {
  const [times, areas] = await page.evaluate(async () => {
    const down = (time) => ({ time, kind: "trouble", member: "3", detail: "down" });
    const reports = [
      { id: "1", skew: 0, events: [down(100), down(112)] },
      { id: "2", skew: -600, events: [down(701), down(900)] },
    ];
    const tiles = (await import("./space.js")).squarify([6, 3, 2, 1], 3);
    return [(await import("./events.js")).mergeEvents(reports).map(({ time }) => time), tiles.map(({ w, h }) => (w * h).toFixed(2))];
  });
  assert.deepEqual(times, [300, 112, 100]);
  assert.deepEqual(areas, ["1.50", "0.75", "0.50", "0.25"]);
});

await check("the page threw no exception and broke no rule of its policy", () => assert.deepEqual(page.errors, []));

await browser.close();
finish();
