// Takes the two pictures of the README: tests/browser/run.sh pictures QUORATE

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { launch, newPage } from "./browser.mjs";
import { Cluster, eventually } from "./dashboard/cluster.mjs";
import { serve } from "./lab/harness.mjs";

const PICTURES = fileURLToPath(new URL("../../docs/pictures", import.meta.url));
// The README shows the pictures side by side, so the window is narrow and its text stays legible.
const WINDOW = { viewport: { width: 600, height: 784 }, colorScheme: "light", reducedMotion: "reduce" };
const TOP = { x: 0, y: 0, width: 600, height: 592, scale: 1.5 };
// The old leader n1 is cut off with a write that it cannot commit, while another node leads the next term.
const MOVES = [
  "0:timeout+n1",
  "600:put+x+1",
  "900:put+y+2",
  "1500:cut+n1+n2",
  "1500:cut+n1+n3",
  "1500:cut+n1+n4",
  "1500:cut+n1+n5",
  "1550:n1+put+x+9",
  "3600:put+x+3",
  "4000:put+z+4",
];

/** Saves the top of the window as WebP, which Playwright's own screenshots do not offer. */
async function save(page, name) {
  await sleep(1000); // The page's transitions end meanwhile.
  const session = await page.context().newCDPSession(page);
  const { data } = await session.send("Page.captureScreenshot", { format: "webp", quality: 82, clip: TOP });
  writeFileSync(join(PICTURES, `${name}.webp`), data, "base64");
}

async function laboratory(page) {
  const server = await serve();
  await page.goto(`${server.address}#seed=1&nodes=5&do=${MOVES.join()}&t=4060`);
  await page.locator("#logs .entry").first().waitFor();
  await save(page, "lab");
  await server.stop();
}

async function dashboard(page, binary) {
  const cluster = new Cluster(binary, ["n1", "n2", "n3"]).startAll();
  const leader = await eventually(() => cluster.leader());
  for (let n = 0; n < 300; n += 1) await eventually(() => cluster.put(`config/${n % 120}`, "x".repeat(500)));
  await sleep(2000);
  cluster.kill(cluster.members.findLast((member) => member !== leader));
  await page.goto(`${leader.url}/dashboard/`);
  await page.getByText("is down").waitFor();
  await save(page, "dashboard");
}

const [binary] = process.argv.slice(2);
const browser = await launch();
try {
  await laboratory(await newPage(browser, WINDOW));
  await dashboard(await newPage(browser, WINDOW), binary);
} finally {
  await browser.close();
}
