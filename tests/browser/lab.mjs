// Uses the laboratory as a reader does, in Chromium and in a terminal: tests/browser/run.sh lab QUORATE

import assert from "node:assert/strict";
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
    page.on("request", (request) => request.url().startsWith(server.address) || page.errors.push(request.url()));
    try {
      await page.goto(server.address + fragment);
      await see("#guide h2");
      await page.selectOption("#speed", "10");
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

async function doSteps(count) {
  for (let done = 0; done < count; done++) {
    await page.click(".task .primary");
    await see("#play", "Play");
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

await visit("the first lesson is played to its end, with a move of the reader's own", "", {}, async () => {
  await press("Play");
  await see(".kicker", "step 2 of 4");
  await doSteps(1);
  await press("n1, leader, term 1");
  await screenshot(page, "lab-desktop-light");
  await press("Kill");
  await press("Play");
  await see(".kicker", "step 4 of 4");
  await doSteps(1);
  await press("A client writes a key.");
  await see(".quiz", "No. One term");
  const { url, hash } = await share();
  assert.equal(nativeHash(url), hash);
  await page.getByRole("link", { name: /follower\.rs:\d+/ }).click();
  await see("dialog pre", "fn campaign_if_due");
  await press("Close");
  await page.click("#finished");
  await see("#guide h2", "A write");
});

for (const colorScheme of ["light", "dark"]) {
  const options = { viewport: PHONE, isMobile: true, hasTouch: true, colorScheme };
  await visit(`figure 8 is played on a ${colorScheme} phone`, "#lesson=figure-8", options, async () => {
    await doSteps(3);
    const copies = page.getByRole("cell", { name: "x=1: on disk" });
    assert.equal(await copies.count(), 2);
    await screenshot(page, `lab-phone-${colorScheme}`);
    await doSteps(1);
    await see("#finished");
    assert.equal(await copies.count(), 1);
    await press("Previous step");
    assert.equal(await copies.count(), 2);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), PHONE.width);
  });
}

await visit("a lesson is played by the keyboard alone", "#lesson=pre-vote", {}, async () => {
  for (const key of ["Escape", "3", "Tab", "Tab", "Enter"]) await page.keyboard.press(key);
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
  await type("kill n1");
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
  await page.goto(`${server.address}#do=5:fly`);
  await see("dialog", 'command 1: there is no command "fly"');
});

await check("quorate learn plays every lesson, and takes moves back", () => {
  for (let number = 1; number <= 12; number++) {
    assert.match(quorate(["learn", `${number}`, "--play"]).stdout, /code +crates\/.*\.rs:\d+/);
  }
  const { stdout } = quorate(["learn", "pre-vote"], "fly\nwait\nback\nisolate n3\nwait\n\n\n2\n1\n");
  assert.match(stdout, /Not done.*did not reach.*n3 pre-candidate.*No\. .*Right\. /s);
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

await visit("the page loads again after its server has ended", "", {}, async () => {
  await page.evaluate(async () => {
    for (let tries = 0; tries < 300 && !(await caches.match("lab.wasm.gz")); tries++) {
      await new Promise((resume) => setTimeout(resume, 50));
    }
  });
  await server.stop();
  await page.reload();
  await doSteps(1);
  await see(".node", "candidate");
});

await Promise.all([browser.close(), server.stop()]);
finish();
