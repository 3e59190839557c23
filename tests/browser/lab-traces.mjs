// Compares runs in Chromium with native runs, and plays all lessons and levels without their pictures.
//
//   tests/browser/run.sh lab-traces QUORATE [MODULE]
//
// MODULE is a lab.wasm.gz of the same sources, from `xtask lab --into`. Without it the committed one is tested, which
// is of the same sources only at a release.

import assert from "node:assert/strict";
import { check, finish, launch, newPage } from "./browser.mjs";
import { nativeHash, serve } from "./lab/harness.mjs";

const STALE = "if the code has changed, build the module again: cargo run -p xtask -- lab";
const chaos = (seed) => `#seed=${seed}&nodes=${3 + (seed % 3)}&do=0:load+8,0:chaos+on&t=20000`;
const native = Array.from({ length: 100 }, (_, seed) => nativeHash(chaos(seed)));

/** What each level's text claims after each hint but the last. The arguments are the state and its nodes. */
const CLAIMS = {
  "small-quorum": [(state) => isAcknowledgedOn(state, "1,2")],
  "any-log": [(state) => isAcknowledgedOn(state, "1,3")],
  "hasty-follower": [(state) => isAcknowledgedOn(state, "1")],
  "hasty-leader": [(state) => isAcknowledgedOn(state, "2")],
  "longest-log": [
    (state, n1, n2) => state.leader === 2 && n2.log.length < n1.log.length,
    (state, n1, _n2, n3) => state.acknowledged === 1 && n3.log.length < n1.log.length,
  ],
  "old-term": [
    (state, _n1, n2, n3) => state.leader === 3 && n2.log.length === 1 && n3.log.length === 2,
    (state, _n1, n2, n3) => state.acknowledged === 1 && n2.log.at(-1)[1] === 1 && n3.log.at(-1)[1] === 2,
  ],
  "forgotten-vote": [
    (_state, _n1, n2, n3) => n2.vote === 1 && n3.role === "candidate",
    (_state, n1, _n2, n3) => [n1, n3].every(({ role, term }) => role === "leader" && term === 1),
    (state, _n1, _n2, n3) => isAcknowledgedOn(state, "1,2") && n3.role === "leader",
  ],
  "stale-read": [
    (state, n1) => state.leader !== 1 && n1.role === "leader",
    (state) => isAcknowledgedOn(state, "2,3"),
  ],
};

/** True if one write was acknowledged, and exactly these nodes have synced entry 2. */
const isAcknowledgedOn = ({ acknowledged, nodes }, ids) =>
  acknowledged === 1 && `${nodes.filter(({ durable }) => durable >= 2).map(({ id }) => id)}` === ids;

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
    const { violations, places } = engine.call("state");
    const broken = violations.map(([name]) => name);
    return { url: engine.call("url"), hash: engine.call("motion").hash, done: places.at(-1), broken };
  };
  window.solve = ({ name, bug, steps }) => {
    const timeline = openRun(`#lesson=${name}${bug ? `&off=${bug}` : ""}`);
    const states = [];
    for (let step = -1; step !== outcome(timeline).done && steps[outcome(timeline).done];) {
      step = outcome(timeline).done;
      for (const line of steps[step].commands) {
        try {
          timeline.command(line);
        } catch (error) {
          // A lesson also starts nodes that only a reader's own moves would have stopped.
          if (!error.message.includes("already running")) throw error;
        }
      }
      while (outcome(timeline).done === step && timeline.advance(timeline.now + 6000, "step"));
      states.push(timeline.engine.call("state"));
    }
    return { ...outcome(timeline), states };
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
        const { url, done, broken, states } = await page.evaluate((lesson) => solve(lesson), lesson);
        assert.equal(done, lesson.steps.length, url);
        if (lesson.bug) assert.ok(broken.includes(lesson.breaks), url);
        for (const [number, state] of (lesson.bug ? states.slice(0, -1) : []).entries()) {
          assert.ok(CLAIMS[lesson.name][number](state, ...state.nodes), `the text after hint ${number + 1} is false`);
        }
        const waited = await replay(url.replace(/&do=[^&]*/, ""));
        assert.deepEqual(waited.broken, [], "it is won without a move");
        const withRule = url.replace(/&off=\w+/, "").replace(/\d+$/, (time) => Number(time) + 5000);
        const safe = await replay(withRule);
        assert.deepEqual(safe.broken, []);
        assert.equal(safe.hash, nativeHash(withRule), `${withRule}: ${STALE}`);
      },
    );
  }

  await check(`${module}: in 20 cases of the practice only the logs decide`, async () => {
    const cases = await page.evaluate(async () => {
      const { ANSWERS_IN_FLIGHT, stage } = await import("./practice.js");
      return Array.from({ length: 20 }, (_, number) => {
        const { url, asker } = stage({ newTimeline: openRun }, number);
        const timeline = openRun(url);
        timeline.command(`timeout n${asker}`);
        timeline.advance(timeline.now + ANSWERS_IN_FLIGHT);
        const { packets } = timeline.engine.call("motion");
        return packets.filter(({ to, kind }) => to === asker && kind !== "prevote").map(({ meaning }) => meaning);
      });
    });
    for (const answers of cases) {
      assert.equal(answers.filter((answer) => /vote granted|log is behind/.test(answer)).length, 4, `${answers}`);
    }
    const yeses = cases.map((answers) => answers.filter((answer) => answer.startsWith("Pre-vote granted")).length);
    assert.ok(new Set(yeses).size >= 4, `${yeses}`);
  });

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
    assert.match(crashed.message, /an assertion failed/);
    assert.equal((await replay(crashed.url)).hash, crashed.hash);
  });
}

const [server, browser] = await Promise.all([serve(), launch()]);
const [page, path] = [await newPage(browser, { serviceWorkers: "block" }), process.argv[3]];
if (path) await page.route("**/lab.wasm.gz", (route) => route.fulfill({ path }));
await page.goto(server.address);
await checkModule(page, path ? "rebuilt" : "committed");
await Promise.all([browser.close(), server.stop()]);
finish();
