// Uses the laboratory as a reader does, in Chromium and in a terminal: tests/browser/run.sh lab QUORATE

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { check, finish, launch, newPage, PHONE, screenshot } from "./browser.mjs";
import { nativeHash, quorate, serve } from "./lab/harness.mjs";

const [server, browser] = await Promise.all([serve(), launch()]);
const LED = "#nodes=3&do=0:timeout+n1&t=1000";
let page;

const press = (name) => page.getByRole("button", { name, exact: true }).click();
const see = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

/** A check on a fresh page, which must throw nothing and ask no other server. */
function visit(name, fragment, options, body) {
  return check(name, async () => {
    page = await newPage(browser, options);
    page.setDefaultTimeout(120_000);
    page.on("request", (request) => request.url().startsWith(server.address) || page.errors.push(request.url()));
    try {
      await page.goto(server.address + fragment);
      await see("#guide h2");
      // A lesson may hide the time bar.
      await page.selectOption("#speed", "10", { force: true });
      await body();
      assert.deepEqual(page.errors, []);
    } finally {
      await page.context().close();
    }
  });
}

async function type(line) {
  await page.fill("#line", line);
  await page.press("#line", "Enter");
}

const paused = () => page.waitForFunction(() => document.getElementById("play").textContent === "Play");

/** Follows the hints of a level. */
async function doSteps(count) {
  for (let done = 0; done < count; done++) {
    await page.click(".task .primary");
    await paused();
  }
}

async function predict(...answers) {
  for (const answer of answers) {
    await page.locator(".task .quiz button", { hasText: answer }).click();
    await paused();
  }
}

async function act(node, move) {
  await page.getByRole("button", { name: new RegExp(`^${node}, `) }).click();
  await press(move);
}

const shownPanels = () =>
  page.$$eval("main [id][data-panel]:not([hidden]), footer:not([hidden])", (all) =>
    all.map(({ id, localName }) => id || localName),
  );

async function share() {
  await press("Share");
  const moment = {
    url: await page.getByLabel("Link", { exact: true }).inputValue(),
    hash: await page.innerText("#hash"),
  };
  await press("Close");
  return moment;
}

await check("the first screen plays by itself, from one server to Raft", async () => {
  page = await newPage(browser);
  page.setDefaultTimeout(300_000);
  // The page moves on by itself, so it records what it shows.
  await page.addInitScript(() => {
    window.shown = new Set();
    const record = () => window.shown.add(document.querySelector(".client")?.textContent);
    new MutationObserver(record).observe(document, { subtree: true, childList: true });
  });
  await page.goto(server.address);
  await page.selectOption("#speed", "1", { force: true });
  await page.locator(".caption", { hasText: "The copies agree" }).waitFor();
  await page.waitForFunction(() => [...document.querySelectorAll(".node .term")].every((x) => x.textContent === "x=2"));
  await screenshot(page, "lab-tour");
  const shown = await page.evaluate(() => [...window.shown].join("\n"));
  assert.match(shown, /n1 write x=2: no answer.*n2 read x: x=2n3 read x: x=1.*n2 write x=2: OK/s);
  await page.getByRole("link", { name: "Start lesson 1" }).click();
  await see("#guide h2", "An election");
  assert.deepEqual(page.errors, []);
  await page.context().close();
});

await visit("the first lesson is played to its end, with a detour", "#lesson=election", {}, async () => {
  assert.deepEqual(await shownPanels(), ["tallies"]);
  await page.keyboard.press("Space");
  await see("#toast", "prediction first");
  await predict("All three.");
  await see(".outcome.wrong", "The cluster's answer: “Two of the three");
  await see(".tally", /Votes for n1 in term 1.*needs 2.*elected/);
  await act("n2", "Stop");
  await see(".detour");
  await see(".remark", "causes no election");
  await see(".why", "n1 leads term 1 and reaches 2 of 3 voters");
  await screenshot(page, "lab-desktop-light");
  await press("Try again");
  await act("n1", "Stop");
  await see(".kicker", "step 3 of 4");
  await see(".remark", "can only wait for their timers");
  await predict("It follows.", "Nobody.");
  await see(".outcome.right");
  await page.locator(".quiz button").first().click();
  await see(".quiz", "No. The three hear");
  await press("All panels");
  // The committed module may be older than the program, so lab-traces.mjs compares their traces.
  assert.ok(nativeHash((await share()).url));
  await page.getByRole("link", { name: /follower\.rs:\d+/ }).click();
  await see("dialog pre", "fn campaign_if_due");
  await press("Close");
  await page.click("#finished");
  await see("#guide h2", "A write");
});

await visit("a killed process says no to nobody", "#nodes=3&do=0:timeout+n1,1000:kill+n1&t=1030", {}, async () => {
  assert.deepEqual([await page.locator(".packet .closed").count(), await page.locator(".packet .no").count()], [2, 0]);
});

for (const colorScheme of ["light", "dark"]) {
  const options = { viewport: PHONE, isMobile: true, hasTouch: true, colorScheme };
  await visit(`both endings of figure 8 are found on a ${colorScheme} phone`, "#lesson=figure-8", options, async () => {
    await predict("of its own", /^n1\.$/, "Yes");
    await see(".tally", /x=1.*2 of 3.*of an old term: not committed/);
    await screenshot(page, `lab-phone-${colorScheme}`);
    await press("Let time run");
    await see(".kicker", "step 5");
    await predict(/^No\.$/);
    await see("h3", "Ending 1 of 2: x=1 is final");
    assert.equal(await page.getByRole("cell", { name: "x=1" }).count(), 3);
    await press("Go back, and find the other ending");
    await act("n1", "Cut off");
    await page.getByRole("button", { name: "Link n2 to n3" }).press("Enter");
    await press("Repair");
    await see(".kicker", "step 5");
    await predict(/^No\.$/);
    await see("h3", "Ending 2 of 2: x=1 is overwritten");
    assert.equal(await page.getByRole("cell", { name: "x=1" }).count(), 0);
    await see("#finished");
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), PHONE.width);
  });
}

await visit("a refusal shows its reason, and the next index walks back", "#lesson=repair", {}, async () => {
  const marks = () =>
    page.$$eval('#logs > :last-child [role="cell"]', (cells) => cells.map((cell) => cell.dataset.mark));
  assert.equal((await marks()).indexOf("▲ next"), 4);
  for (const name of ["Hint", "Show me how", "Do it"]) await press(name);
  await see(".card.refusal", /n3 says no to n2.*of term 2/);
  await predict(/^No\.$/);
  assert.deepEqual((await marks()).slice(0, 5), ["", "▲ next", "← refused", "", "← refused"]);
  await screenshot(page, "lab-next-index");
});

await visit("a joint change shows both groups", "#lesson=joint-consensus", {}, async () => {
  await predict("No, it first", /^No\.$/);
  await see(".tally .old", "2 of 3");
  await see(".tally .new", "1 of 3");
  assert.equal(await page.locator(".hull").count(), 2);
  await screenshot(page, "lab-joint");
});

await visit("a staged case is predicted from the logs alone", "#practice=1", {}, async () => {
  const asker = Number((await page.innerText(".task p")).match(/n(\d) asks/)[1]);
  const logs = await page.$$eval('#logs [role="row"]', (rows) =>
    rows.map((row) => [...row.querySelectorAll(".entry small")].map((term) => Number(term.textContent.slice(5)))),
  );
  const newness = (id) => 100 * (logs[id].at(-1) ?? 0) + logs[id].length;
  for (const id of [1, 2, 3, 4, 5]) if (id !== asker && newness(id) <= newness(asker)) await press(`n${id}`);
  await press("Let the nodes answer");
  await see("h3", "All four predicted");
  await see(".why", "My log is newer");
  await screenshot(page, "lab-practice");
  await page.getByRole("link", { name: "Next case" }).click();
  await see(".kicker", "case 2");
});

await visit("a lesson is played by the keyboard alone", "#lesson=pre-vote", {}, async () => {
  for (const key of ["Escape", "3", "Enter"]) await page.keyboard.press(key);
  await see(".kicker", "step 2");
  for (const key of ["g", "Enter"]) await page.keyboard.press(key);
  await see(".kicker", "step 3");
  await page.keyboard.press("Enter");
  await see("#finished");
  await page.keyboard.press("ArrowLeft");
  await see(".kicker", "step 3");
});

await visit(
  "a level names the invariant, and its rule prevents the loss",
  "#lesson=small-quorum",
  { colorScheme: "dark" },
  async () => {
    await press("Switch it off");
    await press("Give me hints");
    await doSteps(2);
    await see(".broken", 'A write is lost: "put x 1"');
    await screenshot(page, "lab-desktop-dark");
    assert.match(quorate(["sim", "replay", (await share()).url]).stderr, /this program has none/);
    await press("Switch it on");
    await see("#verdict", "No promise broken");
  },
);

await visit("a watch outlives the leader, and time is dragged back", LED, {}, async () => {
  await page.selectOption("#at", "n3");
  await type("watch x");
  await type("Kill the leader");
  await press("Play");
  await see("#story", /follows n. in term 2/);
  await type('put x "<img src=x>"');
  await see("#calls", "watch PUT x=<img src=x>");
  assert.equal(await page.locator("main img").count(), 0);
  const latest = await share();
  const { x, y, width } = await page.locator("#time").boundingBox();
  await page.mouse.move(x + width - 8, y + 16);
  await page.mouse.down();
  await page.mouse.move(x, y + 16, { steps: 10 });
  await see(".node", "term 0");
  await page.mouse.move(x + width, y + 16, { steps: 10 });
  await page.mouse.up();
  assert.deepEqual(await share(), latest);
  await page.waitForURL(latest.url);
  await page.reload();
  await see("#guide h2");
  assert.deepEqual(await share(), latest);
});

await visit(
  "messages, links and members obey their buttons",
  "#nodes=3&do=0:timeout+n1,750:put+x+1&t=790",
  {},
  async () => {
    const entries = page.locator(".packet:has(.append)");
    await entries.first().click();
    await press("Duplicate");
    assert.equal(await entries.count(), 3);
    await press("Delay");
    await press("Drop");
    assert.equal(await entries.count(), 2);
    await page.getByRole("button", { name: "Link n1 to n3" }).press("Enter");
    await press("Cut");
    assert.equal(await entries.count(), 1);
    await press("n3, follower, term 1");
    await press("Replace");
    await press("Play");
    await see("#calls", "replace n3 OK");
  },
);

await visit("a bad command and a bad link are explained", LED, {}, async () => {
  await type("kill n9");
  await see("#toast", "there is no node n9");
  // In Firefox, `goto` can wait forever if only the fragment changes.
  await page.evaluate(() => (location.hash = "do=5:fly"));
  await see("dialog", 'command 1: there is no command "fly"');
});

await check("quorate learn plays every lesson, and takes moves back", () => {
  for (let number = 1; number <= 12; number++) {
    assert.match(quorate(["learn", `${number}`, "--play"]).stdout, /code +crates\/.*\.rs:\d+/);
  }
  assert.match(quorate(["learn", "figure-8", "--play"]).stdout, /ENDING 1 OF 2.*overwritten.*ENDING 2 OF 2.*final/s);
  const typed = ["", "3", "fly", "stop n2", "", "back", "back", "Stop the leader", "", "It follows", "2", "1", "2"];
  const { stdout } = quorate(["learn", "election"], `${typed.join("\n")}\n`);
  assert.match(
    stdout,
    /predicted: type.*You predicted.*Not done.*is not done.*> stop n1.*As you predicted.*No\. .*Right\. /s,
  );
  assert.match(quorate(["learn", "13"]).stderr, /there is no lesson "13"/);
});

await check("the export equals what is served, and overwrites no other site", async () => {
  const folder = mkdtempSync(join(tmpdir(), "quorate-lab-"));
  process.on("exit", () => rmSync(folder, { recursive: true }));
  writeFileSync(join(folder, "index.html"), "mine");
  assert.match(quorate(["lab", "--export", folder]).stderr, /not the laboratory's/);
  assert.equal(quorate(["lab", "--export", join(folder, "lab")]).status, 0);
  for (const name of readdirSync(new URL("../../crates/lab/web", import.meta.url))) {
    const served = Buffer.from(await (await fetch(server.address + name)).arrayBuffer());
    assert.ok(served.equals(readFileSync(join(folder, "lab", name))), name);
  }
  assert.equal((await fetch(`${server.address}missing`)).status, 404);
  assert.match(quorate(["lab", "--listen", new URL(server.address).host]).stderr, /choose another address/);
});

await check("the export plays from a subfolder of a plain web server", async () => {
  const folder = mkdtempSync(join(tmpdir(), "quorate-site-"));
  quorate(["lab", "--export", join(folder, "any folder/lab")]);
  const words = ["-u", "-m", "http.server", "--bind", "127.0.81.2", "--directory", folder, "0"];
  const site = spawn("python3", words, { stdio: ["ignore", "pipe", "ignore"] });
  try {
    const address = String(await once(site.stdout, "data")).match(/http:[^)]+/)[0];
    page = await newPage(browser);
    page.setDefaultTimeout(120_000);
    await page.goto(`${address}any folder/lab/${LED}`);
    await see(".node", "leader");
    assert.deepEqual(page.errors, []);
    await page.context().close();
  } finally {
    site.kill();
    rmSync(folder, { recursive: true });
  }
});

await visit("the page loads again after its server has ended", "#lesson=election", {}, async () => {
  await page.evaluate(async () => {
    for (let tries = 0; tries < 300 && !(await caches.match("lab.wasm.gz")); tries++) {
      await new Promise((resume) => setTimeout(resume, 50));
    }
  });
  await server.stop();
  await page.reload();
  await page.selectOption("#speed", "10", { force: true });
  await predict("All three.");
  await see(".node", "leader");
});

await Promise.all([browser.close(), server.stop()]);
finish();
