// The dashboard in Chromium, against three real members: run.sh dashboard QUORATE

import assert from "node:assert/strict";
import { DESKTOP, PHONE, check, finish, launch, newPage, screenshot } from "./browser.mjs";
import { Cluster, base64, eventually } from "./dashboard/cluster.mjs";
import { POD, checkUnits } from "./dashboard/units.mjs";

const MARKUP = "<img src=x onerror=window.ran=1><marquee>";
const CONFIG = '{"host":"db-1.internal","pool":10,"id":9007199254740993,"tls":true}';

const [binary = "target/debug/quorate"] = process.argv.slice(2);
const cluster = new Cluster(binary, ["n1", "n2", "<u>n3"]).startAll();
const browser = await launch();
const page = await newPage(browser);
page.on("console", (message) => /Content Security|Trusted/.test(message.text()) && page.errors.push(message.text()));

const open = (view, member = cluster.members[0]) => page.goto(`${member.url}/dashboard/#/${view}`);
const see = (text, within = "body") => page.locator(within).getByText(text).filter({ visible: true }).first().waitFor();
const press = (name, within = "body") =>
  page.locator(within).locator("a, button").filter({ hasText: name }).first().click();
const has = (key, value) => eventually(async () => assert.equal(await cluster.get(key), value));

async function answer(fields = {}) {
  for (const [name, value] of Object.entries(fields)) await page.fill(`dialog [name=${name}]`, value);
  await page.click("dialog :is(.primary, .danger)");
  await page.waitForSelector("dialog", { state: "detached" });
}

async function logIn(name, password) {
  await page.fill(".login [name=name]", name);
  await page.fill(".login [name=password]", password);
  await page.keyboard.press("Enter");
}

/** Checks that the view fits both screens, and takes its pictures. */
async function look(name) {
  for (const [device, size] of Object.entries({ phone: PHONE, desktop: DESKTOP })) {
    await page.setViewportSize(size);
    await eventually(async () =>
      assert.ok(
        await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
        `${name} is wider than a ${device}`,
      ),
    );
    for (const colorScheme of process.env.SCREENSHOTS ? ["dark", "light"] : []) {
      await page.emulateMedia({ colorScheme });
      await screenshot(page, `dashboard-${name}-${device}-${colorScheme}`);
    }
  }
}

for (const member of cluster.members) await eventually(() => cluster.call("kv/range", { key: "AA==" }, member));
await cluster.put("config/db", CONFIG);
await cluster.put("/registry/pods/default/web-0", POD);
for (let batch = 0; batch < 20; batch += 1) {
  const put = (_, n) => ({ request_put: { key: base64(`jobs/${1000 + batch * 100 + n}`), value: base64("queued") } });
  await cluster.call("kv/txn", { success: Array.from({ length: 100 }, put) });
}

await check("the client port shows health in words, every member's disk, and plots", async () => {
  await page.goto(cluster.members[0].url);
  await see("It can tolerate 1 member failure.");
  await page.locator(".members td", { hasText: / ms$/ }).nth(2).waitFor();
  assert.equal(await page.locator("canvas").count(), 9);
});

await checkUnits(page);

await check("keys are folders with pages, and are found by name and by value", async () => {
  await press("Keys");
  await see("jobs/");
  await look("keys");
  await press("jobs/");
  await press("Next page");
  await see("1199", ".entries");
  for (const [text, within, found] of [
    ["2999", "names", "jobs/2999"],
    ["DB-1", "values", "config/db"],
    ["jobs/27", "start", "jobs/2700"],
  ]) {
    await open("keys");
    await see("jobs/");
    await page.selectOption("select", within);
    await page.fill("[type=search]", text);
    await page.keyboard.press("Enter");
    await see(found, ".entries");
  }
});

await check("values are shown as a Kubernetes object, hex, exact JSON and text", async () => {
  await open("key?name=/registry/pods/default/web-0");
  await see("containerPort: 80", ".current");
  await look("pod");
  await press("Hex");
  await see("6b 38 73 00");
  await open("key?name=config/db");
  await see('"id": 9007199254740993', ".current");
  await press("Text");
  await see(CONFIG);
});

await check("a key is edited, deleted and undone, and its history shows it", async () => {
  const edited = CONFIG.replace("10", "50");
  await press("Edit");
  await page.fill("textarea", edited);
  await press("Save");
  await see('"pool": 10', ".history .removed");
  await press("Delete");
  await answer();
  await see("deleted", ".history");
  await has("config/db", null);
  await press("Undo…", ".history");
  await press("Apply 1 change");
  await has("config/db", edited);
  await see("changed", ".history");
  await look("key");
});

await check("an edit keeps its text, and does not overwrite another client's", async () => {
  await press("Edit");
  await page.fill("textarea", "mine");
  await cluster.put("config/db", "theirs");
  await see("theirs", ".history");
  await press("Save");
  await see("Another client modified this key");
  assert.equal(await page.inputValue("textarea"), "mine");
  await has("config/db", "theirs");
});

await check("a deleted folder comes back in one transaction, but not over a newer write", async () => {
  await open("keys?prefix=jobs/");
  await press("Delete prefix");
  await see("2,000 keys");
  await answer();
  await press("Undo…", ".notice");
  await see("2,000 to restore");
  const revision = await cluster.put("jobs/2999", "newer");
  await press("Apply 2,000 changes");
  await see("this transaction was not applied");
  await has("jobs/1000", null);
  await press("Preview");
  await see("1,999 to restore, 1 to revert");
  await press("Apply 2,000 changes");
  await has("jobs/2999", "queued");
  const { header, count } = await cluster.call("kv/range", {
    key: base64("jobs/"),
    range_end: base64("jobs0"),
    count_only: true,
  });
  assert.deepEqual([Number(header.revision), count], [revision + 1, "2000"]);
  await see("1000", ".entries");
});

await check("a lease shows its keys; after its end they come back only on request", async () => {
  const { ID } = await cluster.call("lease/grant", { TTL: 600, ID: "9007199254740993" });
  const revision = await cluster.put("config/lock", "host-a", ID);
  await cluster.put("config/db", CONFIG);
  await open("leases");
  await see("config/lock", ".lease");
  await look("leases");
  await press("Revoke");
  await answer();
  await open(`undo?prefix=config/&to=${revision}`);
  await see("0 to restore, 1 to revert");
  await page.click("[name=detach]");
  await see("1 to restore, 1 to revert");
  await look("undo");
  await press("Apply 2 changes");
  await see("lock", ".entries");
});

await check("stored markup stays text in keys, values, names and roles", async () => {
  const { ID } = await cluster.call("lease/grant", { TTL: 600 });
  await cluster.put(`${MARKUP}/${MARKUP}`, JSON.stringify({ [MARKUP]: MARKUP }), ID);
  await cluster.call("auth/user/add", { name: MARKUP, password: "x" });
  await cluster.call("auth/role/add", { name: MARKUP });
  await cluster.call("auth/role/grant", { name: MARKUP, perm: { key: base64(MARKUP) } });
  await cluster.call("auth/user/grant", { user: MARKUP, role: MARKUP });
  const name = encodeURIComponent(MARKUP);
  const places = {
    keys: ".folder",
    [`key?name=${name}/${name}`]: ".history",
    [`undo?prefix=${name}&to=2`]: "details pre",
    watch: ".feed",
    leases: ".lease",
    access: ".chip a",
    health: ".members",
  };
  for (const [view, place] of Object.entries(places)) {
    await open(view);
    await see(view === "health" ? "<u>n3" : MARKUP, place);
    assert.equal(await page.locator("main img, marquee, u").count(), 0, view);
  }
  assert.equal(await page.evaluate(() => window.ran), undefined);
  await look("health");
});

await check("an undo takes a time, and says why it cannot go back", async () => {
  await eventually(async () => {
    await open("health");
    await open("undo?name=unused&to=1s");
    assert.match(await page.textContent(".card.empty, .problem"), /nothing to undo since revision \d\d/);
  });
  await cluster.call("kv/compaction", { revision: 20 });
  for (const [to, reason] of [
    ["2", "has been compacted"],
    ["9999", "does not exist yet"],
    ["soon", "Enter a revision number"],
  ]) {
    await open(`undo?to=${to}`);
    await see(reason, ".problem");
  }
});

await check("without the flag the page is read-only; an alarm comes with commands", async () => {
  await cluster.call("maintenance/alarm", { action: "ACTIVATE", alarm: "NOSPACE" });
  await open("key?name=config/db", cluster.members[2]);
  await see("Read-only");
  await see("theirs", ".current");
  assert.equal(await page.getByRole("button", { name: /Edit|Delete/ }).count(), 0);
  await press("An active alarm is blocking writes");
  await page.getByText(/quorate ctl.* (du|compaction)/).first().waitFor();
  await look("alarm");
}).finally(() => cluster.call("maintenance/alarm", { action: "DEACTIVATE", alarm: "NOSPACE" }));

await check("users and roles are made in the page; a login has their rights", async () => {
  await cluster.call("auth/user/add", { name: "root", password: "secret" });
  await cluster.call("auth/user/grant", { user: "root", role: "root" });
  await cluster.call("auth/enable");
  cluster.token = (await cluster.call("auth/authenticate", { name: "root", password: "secret" })).token;
  await open("access");
  await logIn("root", "wrong");
  await see("authentication failed");
  await look("login");
  await logIn("root", "secret");
  await press("Add role");
  await answer({ name: "readers" });
  await press("Grant permission", ".item:has-text('readers')");
  await answer({ key: "config/" });
  await press("Add user");
  await answer({ name: "app", password: "secret" });
  await press("Grant role", ".item:has-text('app')");
  await page.selectOption("select", "readers");
  await answer();
  await see("readers", ".chip");
  await look("access");
  await press("Log out");
  await logIn("app", "secret");
  await press("Watch");
  await see("You do not have permission to view this page");
  await press("config/*");
  await press("db", ".entries");
  await press("Edit");
  await press("Save");
  await see("permission denied");
  await press("Log out");
  await see("Log in");
});

await check("a watch goes on when the leader that served the page is killed", async () => {
  const leader = await eventually(() => cluster.leader());
  await open("watch?prefix=config/", leader);
  await logIn("root", "secret");
  await cluster.put("config/before", "1");
  await see("config/before", ".feed");
  cluster.kill(leader);
  await eventually(() => cluster.put("config/after", "2"));
  await see("config/after", ".feed");
  assert.equal(await page.getByText("config/before").count(), 1);
  await look("watch");
  await press("Health");
  await see(`Member "${leader.name}" is down`);
  await see("One more member failure would cause quorum loss");
  await see(`member "${(await eventually(() => cluster.leader())).name}" became leader at term`, ".events");
  await look("degraded");
});

await check("without a majority the page says so, shows keys, and recovers", async () => {
  cluster.kill(await eventually(() => cluster.leader()));
  await see("The cluster has lost quorum and cannot accept writes");
  await press("Keys");
  await see("config/", ".entries");
  await press("Health");
  cluster.startAll();
  await see("Available voting members: 3 of 3");
});

await check("the page threw no exception and broke no rule of its policy", () => assert.deepEqual(page.errors, []));

await browser.close();
finish();
