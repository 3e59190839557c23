// Uses the laboratory as a reader does, in Chromium and in a terminal: tests/browser/run.sh lab QUORATE

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { check, DESKTOP, finish, launch, newPage, PHONE, screenshot } from "./browser.mjs";
import { nativeHash, quorate, serve } from "./lab/harness.mjs";

const [server, browser] = await Promise.all([serve(), launch()]);
const LED = "#nodes=3&do=0:timeout+n1&t=1000";
const SMALL_PHONE = { width: 360, height: 640 };
let page;

const press = (name) => page.getByRole("button", { name, exact: true }).click();
const see = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

/** A check on a fresh page, which must throw nothing and ask no other server. */
function visit(name, fragment, options, body) {
  return check(name, async () => {
    page = await newPage(browser, options);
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

/** Asserts that elements are completely visible without scrolling. */
async function assertOnScreen(...selectors) {
  const main = await page.locator("main").boundingBox();
  for (const selector of selectors) {
    const { y, height } = await page.locator(selector).boundingBox();
    assert.ok(y >= main.y && y + height <= main.y + main.height, `${selector} is cut off at ${page.url()}`);
  }
}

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
  await page.locator(".caption", { hasText: "The replicas agree" }).waitFor();
  await page.waitForFunction(() => [...document.querySelectorAll(".node .term")].every((x) => x.textContent === "x=2"));
  await screenshot(page, "lab-tour");
  const shown = await page.evaluate(() => [...window.shown].join("\n"));
  assert.match(shown, /n1 write x=2: no reply.*n2 read x: x=2n3 read x: x=1.*n2 write x=2: OK/s);
  await page.getByRole("link", { name: "Start the lessons" }).click();
  await see("#guide h2", "State machine replication");
  assert.deepEqual(page.errors, []);
  await page.context().close();
});

for (const [name, viewport] of Object.entries({ desktop: DESKTOP, phone: SMALL_PHONE })) {
  await visit(`replicas diverge and converge on a ${name}`, "#lesson=state-machine", { viewport }, async () => {
    const values = async () => (await page.locator("#replicas strong").allInnerTexts()).map((text) => text.slice(4));
    await predict("2 on every");
    assert.deepEqual(await values(), ["x=2", "x=2", "x=2"]);
    for (const node of ["n1", "n2", "n3"]) {
      const order = node === "n2" ? ["double", "increment"] : ["increment", "double"];
      if (node === "n3") await screenshot(page, `lab-reordering-${name}`);
      for (const command of order) await page.locator("#guide").getByTitle(`${node} apply ${command}`).click();
    }
    assert.deepEqual(await values(), ["x=6", "x=5", "x=6"]);
    await predict("chosen by the leader");
    assert.equal(new Set(await values()).size, 1);
    await predict("still differs");
    assert.equal(new Set(await values()).size, 2);
    await predict("overwrites the whole state");
    assert.deepEqual(await values(), ["x=1", "x=1", "x=1"]);
    await press("Propose random");
    await see(".kicker", "step 7");
    assert.equal(new Set(await values()).size, 3);
    await screenshot(page, `lab-nondeterminism-${name}`);
    await assertOnScreen("#replicas", "#logs");
    await predict("The same number");
    assert.equal(new Set(await values()).size, 1);
    await see("#finished", "Leader election");
    await press("Lessons");
    await screenshot(page, `lab-menu-${name}`);
    assert.match(await page.getByRole("link", { name: "How Raft works" }).getAttribute("href"), /^https:.*works\.md$/);
  });
}

await visit("the logs of every lesson fit on a small phone", LED, { viewport: SMALL_PHONE }, async () => {
  for (const file of readdirSync(new URL("../../crates/lab/lessons", import.meta.url))) {
    const text = readFileSync(new URL(`../../crates/lab/lessons/${file}`, import.meta.url), "utf8");
    await page.evaluate((name) => (location.hash = `lesson=${name}`), file.replace(".txt", ""));
    await see("#guide h2", text.match(/^\.title (.*)/)[1]);
    if (await page.isVisible("#logs")) await assertOnScreen("#logs");
  }
});

await visit("the election lesson is played to its end, with a detour", "#lesson=election", {}, async () => {
  assert.deepEqual(await shownPanels(), ["tallies"]);
  await page.keyboard.press("Space");
  await see("#toast", "prediction first");
  await predict("All three");
  await see(".outcome.wrong", "Correct answer: “Two, including");
  await see(".tally", /Votes for n1 in term 1.*needs 2.*elected/);
  await act("n2", "Stop");
  await see(".detour");
  await see(".remark", "does not trigger an election");
  await see(".why", "n1 is the leader in term 1 and can reach 2 of 3 voters");
  await screenshot(page, "lab-desktop-light");
  await press("Try again");
  await act("n1", "Stop");
  await see(".kicker", "step 3 of 4");
  await see(".remark", "their election timers expire");
  await predict("It follows", "There is no leader");
  await see(".outcome.right");
  await page.locator(".quiz button").first().click();
  await see(".quiz", "Incorrect. The old leader can reach");
  await press("All panels");
  // The committed module may be older than the program, so lab-traces.mjs compares their traces.
  assert.ok(nativeHash((await share()).url));
  await page.getByRole("link", { name: /follower\.rs:\d+/ }).click();
  await see("dialog pre", "fn campaign_if_due");
  await press("Close");
  await page.click("#finished");
  await see("#guide h2", "Log replication");
});

await visit("a killed process says no to nobody", "#nodes=3&do=0:timeout+n1,1000:kill+n1&t=1030", {}, async () => {
  assert.deepEqual([await page.locator(".packet .closed").count(), await page.locator(".packet .no").count()], [2, 0]);
});

for (const colorScheme of ["light", "dark"]) {
  const viewport = colorScheme === "light" ? SMALL_PHONE : PHONE;
  const options = { viewport, isMobile: true, hasTouch: true, colorScheme };
  await visit(`both endings of figure 8 are found on a ${colorScheme} phone`, "#lesson=figure-8", options, async () => {
    await predict("its own term", /^n1, /, "Immediately");
    await see(".tally", /x=1.*2 of 3.*not committed: from an earlier term/);
    await screenshot(page, `lab-phone-${colorScheme}`);
    await assertOnScreen("#ring", "#logs");
    await press("Resume");
    await see(".kicker", "step 5");
    await predict(/^No, /);
    await see("h3", "Outcome 1 of 2: x=1 is committed");
    assert.equal(await page.getByRole("cell", { name: "x=1" }).count(), 3);
    await press("Go back and find the other outcome");
    await act("n1", "Isolate");
    await press("Deselect");
    await act("n3", "Connect to n2");
    await see(".kicker", "step 5");
    assert.equal(await page.getByRole("button", { name: /^Link n1 to n., cut$/ }).count(), 2);
    await predict("n1 deletes it");
    await see("h3", "Outcome 2 of 2: x=1 is overwritten");
    assert.equal(await page.getByRole("cell", { name: "x=1" }).count(), 0);
    await see("#finished");
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), viewport.width);
  });
}

await visit("a refusal shows its reason, and the next index walks back", "#lesson=repair", {}, async () => {
  const marks = () =>
    page.$$eval('#logs > :last-child [role="cell"]', (cells) => cells.map((cell) => cell.dataset.mark));
  assert.equal((await marks()).indexOf("▲ next"), 4);
  for (const name of ["Hint", "Show solution", "Run solution"]) await press(name);
  await see(".card.refusal", /n3 rejects n2.*term 2/);
  await predict("the terms differ");
  assert.deepEqual((await marks()).slice(0, 5), ["", "▲ next", "← rejected", "", "← rejected"]);
  await screenshot(page, "lab-next-index");
});

await visit("a joint change shows both groups", "#lesson=joint-consensus", {}, async () => {
  await predict("nearly caught up", "too few new voters");
  await see(".tally .old", "2 of 3");
  await see(".tally .new", "1 of 3");
  assert.equal(await page.locator(".hull").count(), 2);
  await screenshot(page, "lab-joint");
});

await visit("a staged case is predicted from the logs alone", "#practice=1", {}, async () => {
  const asker = Number((await page.innerText(".task p")).match(/n(\d) times out/)[1]);
  const logs = await page.$$eval('#logs [role="row"]', (rows) =>
    rows.map((row) => [...row.querySelectorAll(".entry small")].map((term) => Number(term.textContent.slice(5)))),
  );
  const newness = (id) => 100 * (logs[id].at(-1) ?? 0) + logs[id].length;
  for (const id of [1, 2, 3, 4, 5]) if (id !== asker && newness(id) <= newness(asker)) await press(`n${id}`);
  await press("Check my prediction");
  await see("h3", "All four are correct");
  await see(".why", "log is behind");
  await screenshot(page, "lab-practice");
  await page.getByRole("link", { name: "Next exercise" }).click();
  await see(".kicker", "exercise 2");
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
    await press("Disable the rule");
    await press("Show hints");
    await doSteps(2);
    await see(".broken", 'write "put x 1" was lost');
    await screenshot(page, "lab-desktop-dark");
    assert.match(quorate(["sim", "replay", (await share()).url]).stderr, /not included in this binary/);
    await press("Enable the rule");
    await see("#verdict", "No safety violations");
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
  await see("#toast", "node n9 does not exist");
  // In Firefox, `goto` can wait forever if only the fragment changes.
  await page.evaluate(() => (location.hash = "do=5:fly"));
  await see("dialog", 'command 1: unknown command "fly"');
});

for (const [lesson, listed, omitted] of [
  ["state-machine", "NODE apply", "stop NODE"],
  ["election", "stop NODE", "NODE apply"],
]) {
  await visit(`help lists only the commands of the lesson ${lesson}`, `#lesson=${lesson}`, {}, async () => {
    await press("Help");
    await see("dialog", "Console commands");
    for (const text of [await page.innerText("dialog"), quorate(["learn", lesson], "help\n").stdout]) {
      assert.ok(text.includes(listed) && !text.includes(omitted), text);
    }
  });
}

await check("quorate learn plays every lesson, and takes moves back", () => {
  for (let number = 0; number <= 12; number++) {
    assert.match(quorate(["learn", `${number}`, "--play"]).stdout, /code +crates\/.*\.rs:\d+/);
  }
  assert.match(quorate(["learn", "figure-8", "--play"]).stdout, /OUTCOME 1 OF.*overwritten.*OUTCOME 2 OF 2: x=1 is com/s);
  assert.match(quorate(["learn", "1"]).stdout, /LEADER ELECTION/);
  const replicas = quorate(["learn", "state-machine", "--play"]).stdout;
  assert.match(replicas, /n2 x=6 .*n3 x=5 .*different order.*different results.*quorate docs how-raft-works/s);
  const follows = "It follows the new leader";
  const typed = ["", "2", "fly", "stop n2", "", "back", "back", "Stop the leader", "", follows, "2", "1", "3"];
  const { stdout } = quorate(["learn", "election"], `${typed.join("\n")}\n`);
  assert.match(
    stdout,
    /prediction first.*Incorrect: .*Command failed.*not complete.*> stop n1.*Correct: .*Incorrect\. .*Correct\. /s,
  );
  assert.match(quorate(["learn", "13"]).stderr, /unknown lesson "13"/);
});

await check("the export equals what is served, and overwrites no other site", async () => {
  const folder = mkdtempSync(join(tmpdir(), "quorate-lab-"));
  process.on("exit", () => rmSync(folder, { recursive: true }));
  writeFileSync(join(folder, "index.html"), "mine");
  assert.match(quorate(["lab", "--export", folder]).stderr, /would overwrite the unrelated file/);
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
  await predict("All three");
  await see(".node", "leader");
});

await Promise.all([browser.close(), server.stop()]);
finish();
