// Measures the laboratory's start, jumps and frames: tests/browser/run.sh lab-speed QUORATE

import { launch, newPage, screenshot } from "./browser.mjs";
import { serve } from "./lab/harness.mjs";

const [server, browser] = await Promise.all([serve(), launch()]);
const page = await newPage(browser);

async function open(name, fragment) {
  await page.goto("about:blank");
  await page.goto(server.address + fragment);
  await page.locator("#guide h2").waitFor();
  console.log(`${name}: ${await page.evaluate(() => performance.getEntriesByName("ready")[0].startTime.toFixed())} ms`);
}

await open("first start", "");
await open("a link to minute 10, with load and chaos", "#nodes=5&do=0:load+5,0:chaos+on&t=600000");
await screenshot(page, "lab-chaos");
const jumps = await page.evaluate(async () => {
  const [slider, times] = [document.getElementById("time"), []];
  for (let jump = 1; jump <= 200; jump++) {
    await new Promise(requestAnimationFrame);
    const start = performance.now();
    slider.value = (jump * 370_819) % 600_000;
    slider.dispatchEvent(new Event("input"));
    document.body.getBoundingClientRect();
    times.push(performance.now() - start);
  }
  return times.sort((a, b) => a - b).map((time) => time.toFixed(1));
});
console.log(`200 jumps, with layout: median ${jumps[100]} ms, slowest ${jumps[199]} ms`);

for (const [load, speed] of [
  [5, "0.2"],
  [5, "1"],
  [20, "1"],
]) {
  await page.goto(`${server.address}#nodes=5&do=0:load+${load}&t=5000`);
  await page.selectOption("#speed", speed);
  await page.click("#play");
  const rate = await page.evaluate(async () => {
    const start = await new Promise(requestAnimationFrame);
    let frames = 0;
    while ((await new Promise(requestAnimationFrame)) <= start + 4000) frames++;
    return frames / 4;
  });
  console.log(`load ${load} at ${speed}×: ${rate} frames a second`);
}
await Promise.all([browser.close(), server.stop()]);
