// Compares runs in Chromium with native runs, and plays all lessons and levels without their pictures.
//
//   tests/browser/run.sh lab-traces QUORATE [MODULE...]
//
// It tests the module in the program, and each further lab.wasm.gz, such as one from `xtask lab --into`.

import assert from "node:assert/strict";
import { check, finish, launch, newPage } from "./browser.mjs";
import { nativeHash, serve } from "./lab/harness.mjs";

const STALE = "if the code has changed, build the module again: cargo run -p xtask -- lab";
const chaos = (seed) => `#seed=${seed}&nodes=${3 + (seed % 3)}&do=0:load+8,0:chaos+on&t=20000`;
const native = Array.from({ length: 100 }, (_, seed) => nativeHash(chaos(seed)));

/** Runs in the page, and leaves functions for the checks there. */
async function prepare() {
  const [{ compile }, { Timeline }] = await Promise.all([import("./engine.js"), import("./timeline.js")]);
  const module = await compile(await fetch("lab.wasm.gz"));
  window.openRun = (url) => {
    const timeline = new Timeline(module, url);
    timeline.seek(timeline.script.time);
    return timeline;
  };
  window.outcome = ({ engine }) => {
    const { violations, beginnings } = engine.call("state");
    const broken = violations.map(([name]) => name);
    return { url: engine.call("url"), hash: engine.call("motion").hash, done: beginnings.length - 1, broken };
  };
  window.solve = ({ name, bug, steps }) => {
    const timeline = openRun(`#lesson=${name}${bug ? `&off=${bug}` : ""}`);
    for (let step = outcome(timeline).done; steps[step] && outcome(timeline).done === step; step++) {
      for (const line of steps[step].commands) timeline.command(line);
      while (outcome(timeline).done === step && timeline.advance(timeline.now + 6000, "step"));
    }
    return outcome(timeline);
  };
  return openRun("").engine.call("catalog").lessons;
}

async function checkModule(page, module) {
  const lessons = await page.evaluate(prepare);
  const replay = (url) => page.evaluate((url) => outcome(openRun(url)), url);

  await check(`${module}: 100 seeds have the native traces`, async () => {
    assert.equal(new Set(native).size, 100);
    for (const [seed, hash] of native.entries())
      assert.equal((await replay(chaos(seed))).hash, hash, `${chaos(seed)}: ${STALE}`);
  });

  for (const lesson of lessons) {
    await check(
      `${module}: ${lesson.name} ${lesson.bug ? "is won, but not with its rule" : "reaches its goal"}`,
      async () => {
        const { url, done, broken } = await page.evaluate((lesson) => solve(lesson), lesson);
        assert.equal(done, lesson.steps.length, url);
        if (lesson.bug) assert.ok(broken.includes(lesson.breaks), url);
        const waited = await replay(url.replace(/&do=[^&]*/, ""));
        assert.deepEqual(waited.broken, [], "it is won without a move");
        const withRule = url.replace(/&off=\w+/, "").replace(/\d+$/, (time) => Number(time) + 5000);
        const safe = await replay(withRule);
        assert.deepEqual(safe.broken, []);
        assert.equal(safe.hash, nativeHash(withRule), `${withRule}: ${STALE}`);
      },
    );
  }

  await check(`${module}: jumps and moves in the past give the native traces`, async () => {
    const moments = await page.evaluate((url) => {
      const timeline = openRun(url);
      return [17001, 3000, 12345, 3000, 2999, 9000, 0, 25000, 6000].flatMap((time, number) => {
        timeline.seek(time);
        const before = outcome(timeline);
        if (number % 2 === 1) timeline.command(`put jump ${number}`);
        else timeline.stepBack();
        return [before, outcome(timeline)];
      });
    }, chaos(2));
    for (const { url, hash } of moments) assert.equal(hash, nativeHash(url), url);
  });

  await check(`${module}: a run stays usable after a trap`, async () => {
    const crashed = await page.evaluate(() => {
      // No run is known to fail an assertion. So one call traps here, after it has changed the memory.
      const { Instance } = WebAssembly;
      let calls = 0;
      WebAssembly.Instance = function (module) {
        WebAssembly.Instance = Instance;
        const { exports } = new Instance(module);
        const lab_call = () => {
          exports.lab_call();
          if (++calls === 6) throw new WebAssembly.RuntimeError("unreachable");
        };
        return { exports: { ...exports, lab_call } };
      };
      const timeline = openRun("#do=0:load+8");
      try {
        timeline.seek(60_000);
      } catch ({ message }) {
        timeline.command("heal");
        return { message, now: timeline.now, ...outcome(timeline) };
      }
    });
    assert.ok(crashed.url.endsWith(`&t=${crashed.now}`), crashed.url);
    assert.match(crashed.message, /an assertion stopped a node/);
    assert.equal((await replay(crashed.url)).hash, crashed.hash);
  });
}

const [server, browser] = await Promise.all([serve(), launch()]);
for (const path of [null, ...process.argv.slice(3)]) {
  const page = await newPage(browser, { serviceWorkers: "block" });
  if (path) await page.route("**/lab.wasm.gz", (route) => route.fulfill({ path }));
  await page.goto(server.address);
  await checkModule(page, path ? "rebuilt" : "committed");
  await page.close();
}
await Promise.all([browser.close(), server.stop()]);
finish();
