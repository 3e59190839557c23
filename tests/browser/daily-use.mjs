// The dashboard's backup status, undo of a transaction, search for deletions, keyboard focus and contrast:
// run.sh daily-use QUORATE [MEMBERS]

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import axe from "axe-core";
import { check, finish, launch, newPage, screenshot } from "./browser.mjs";
import { Cluster, base64, eventually } from "./dashboard/cluster.mjs";

const LAST_BACKUP = ".figure:has-text('Last backup')";

const [binary = "target/debug/quorate", size = "3"] = process.argv.slice(2);
const cluster = new Cluster(binary, ["n1", "n2", "n3"].slice(0, Number(size)));
const backup = join(cluster.directory, "backup");
mkdirSync(backup);
for (const member of cluster.members) cluster.start(member, "--dashboard-edits", `--backup-url=file://${backup}`);
const { url } = cluster.members[0];
const browser = await launch();
const page = await newPage(browser);

const quorate = async (...words) => (await promisify(execFile)(binary, [...words, `--endpoints=${url}`])).stdout;
const see = (text, within = "body") => page.locator(within).getByText(text).first().waitFor();
const button = (name) => page.getByRole("button", { name, exact: true });
const link = (name) => page.getByRole("link", { name, exact: true });
const hasFocus = (locator) => locator.and(page.locator(":focus")).waitFor();
const values = (...keys) => Promise.all(keys.map((key) => cluster.get(key)));
const numbered = (prefix, length) => Array.from({ length }, (_, number) => `${prefix}${number}`);

async function open(view) {
  await page.goto("about:blank");
  await page.goto(`${url}/dashboard/#/${view}`);
}

/** Writes each key in a revision of its own. */
async function putAll(keys) {
  for (let first = 0; first < keys.length; first += 25) {
    await Promise.all(keys.slice(first, first + 25).map((key) => cluster.put(key, "old")));
  }
}

/** Deletes keys in one transaction, and returns its revision. */
async function remove(...keys) {
  const success = keys.map((key) => ({ request_delete_range: { key: base64(key) } }));
  return Number((await cluster.call("kv/txn", { success })).header.revision);
}

async function assertContrast(name) {
  await page.evaluate(axe.source);
  for (const colorScheme of ["dark", "light"]) {
    await page.emulateMedia({ colorScheme });
    const { violations } = await page.evaluate(() => window.axe.run({ runOnly: ["color-contrast"] }));
    await screenshot(page, `daily-use-${name}-${colorScheme}`);
    const failures = violations.flatMap(({ nodes }) => nodes.map(({ html, any }) => `${html}: ${any[0].message}`));
    assert.equal(failures.length, 0, `${name}, ${colorScheme}:\n${failures.join("\n")}`);
  }
}

await eventually(() => cluster.put("config/db", '{"pool":10,"host":"db-1"}'));

await check("the dashboard counts the continuous backup as the last backup", async () => {
  await open("health");
  await see(/^continuous backup$/, LAST_BACKUP);
  await see(/\d+ s ago/, LAST_BACKUP);
});

await check("`ctl top` counts the continuous backup as the last backup", () =>
  eventually(async () => assert.match(await quorate("ctl", "top"), /Last backup: \w+ ago; continuous backup\./)));

await check("undoing a transaction, and undoing that undo, leaves all other keys alone", async () => {
  await putAll(["users/7", "index/ann", "orders/1", "orders/2"]);
  const revision = await remove("users/7", "index/ann");
  await cluster.put("orders/1", "later");
  await remove("orders/2");
  await open("watch");
  await page.locator(".revision", { hasText: `revision ${revision} ` }).getByText("Undo…").click();
  assert.equal(await page.textContent(".plan h2"), "2 to restore, 0 to revert, 0 to delete");
  await see(`--prefix='' --changed-in ${revision} --to ${revision - 1}`, ".command");
  await screenshot(page, "daily-use-transaction");
  await button("Apply 2 changes").click();
  const takeBack = await page.getAttribute(".notice a", "href");
  assert.deepEqual(await values("users/7", "index/ann", "orders/1", "orders/2"), ["old", "old", "later", null]);
  await cluster.put("orders/3", "later");
  await open(takeBack.slice("#/".length));
  assert.equal(await page.textContent(".plan h2"), "0 to restore, 0 to revert, 2 to delete");
});

await check("undoing the deletion of a folder keeps the keys that were created in it since", async () => {
  await putAll(numbered("jobs/", 8));
  await open("keys?prefix=jobs/");
  await button("Delete prefix").click();
  await page.click("dialog .danger");
  const undo = await page.getAttribute(".notice a", "href");
  await cluster.put("jobs/new", "later");
  await open(undo.slice("#/".length));
  assert.equal(await page.textContent(".plan h2"), "8 to restore, 0 to revert, 0 to delete");
});

await check("old deletions and old changes under a prefix are found, and new ones follow", async () => {
  await quorate("bench", "put", "--prefix=load/", "--key-space=300", "--total=10500", "--clients=100");
  await open("watch?only=deletions");
  await see("index/ann", ".feed");
  await see("There are no older deletions.");
  await remove("orders/1");
  await see("orders/1", ".feed");
  assert.equal(await link("index/ann").count(), 1);
  await open("watch?prefix=config/");
  await link("Search older revisions").click();
  await see("config/db", ".feed");
});

await check("pages of deletions neither skip nor repeat a revision, and end at the compaction", async () => {
  const keys = numbered("sessions/", 120);
  await putAll(keys);
  await cluster.call("kv/compaction", { revision: await cluster.put("config/db", '{"pool":20,"host":"db-1"}') });
  for (const key of keys) await remove(key);
  const listed = () => page.locator(".event a").allTextContents();
  await open("watch?only=deletions");
  await see("Older changes");
  const firstPage = await listed();
  await link("Older changes").click();
  await see("has been compacted", ".feed");
  assert.deepEqual([...firstPage, ...(await listed())], keys.toReversed());
});

await check("the focus stays on a control that reloads its view", async () => {
  for (const [view, control, key] of [
    ["watch", page.getByLabel("Deletions only"), "Space"],
    ["keys", page.getByRole("searchbox"), "Enter"],
    ["keys?prefix=load/", link("Next page"), "Enter"],
    ["undo?prefix=config/", button("5m"), "Enter"],
  ]) {
    await open(view);
    const original = await control.elementHandle();
    await control.press(key);
    await original.waitForElementState("hidden");
    await hasFocus(control);
  }
});

await check("the focus returns to Edit after editing, and moves to the heading when its control is gone", async () => {
  await cluster.put("notes/today", "old");
  await open("keys?prefix=notes/");
  await link("today").press("Enter");
  await hasFocus(page.locator("h1", { hasText: "today" }));
  for (const action of ["Cancel", "Save"]) {
    await button("Edit").press("Enter");
    await button(action).press("Enter");
    await hasFocus(button("Edit"));
  }
  await see("version 2", ".current");
  await button("Delete").press("Enter");
  await page.press("dialog .danger", "Enter");
  await see("This key does not exist at the current revision.");
  await hasFocus(page.locator("h1"));
});

await check("the text of every view meets WCAG AA contrast in the dark and the light scheme", async () => {
  const { ID } = await cluster.call("lease/grant", { TTL: 3600 });
  const revision = await cluster.put("config/db", '{"pool":30,"host":"db-2"}', ID);
  await cluster.call("auth/role/add", { name: "readers" });
  for (const [view, content] of Object.entries({
    health: ".readout span",
    clients: ".panels",
    space: ".treemap a",
    keys: ".entries a",
    "key?name=config/db": ".history .removed",
    [`undo?prefix=config/&to=${revision - 1}`]: ".difference",
    "watch?prefix=notes/": ".revision",
    leases: ".lease",
    access: "text=readers",
  })) {
    await open(view);
    await page.waitForSelector(content);
    await assertContrast(view.split("?")[0]);
  }
});

await check("a continuous backup that cannot be written is not shown as current", async () => {
  renameSync(backup, `${backup}-moved`);
  writeFileSync(backup, "not a directory");
  await cluster.put("config/db", "not backed up");
  await open("health");
  await see("continuous backup is unhealthy", LAST_BACKUP);
  await see("unknown", LAST_BACKUP);
  assert.match(await quorate("ctl", "top"), /Last backup: unknown\.\nContinuous backup problem: /);
  await assertContrast("degraded");
});

await check("the page threw no exception", () => assert.deepEqual(page.errors, []));

await browser.close();
finish();
