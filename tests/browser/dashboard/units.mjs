// Checks of the page's modules with inputs that a small cluster does not produce. They run in the page.

import assert from "node:assert/strict";
import { check } from "../browser.mjs";

const field = (number, ...parts) => String.fromCharCode(number * 8 + 2, parts.join("").length) + parts.join("");
const container = field(2, field(1, "web"), field(2, "nginx:1.27"), field(6, "\x18\x50"));
const metadata = field(1, field(1, "web-0"), field(3, "default"), field(11, field(1, "app"), field(2, "web")));

/** A pod as Kubernetes stores it. */
export const POD = `k8s\0${field(1, field(1, "v1"), field(2, "Pod"))}${field(2, metadata, field(2, container))}`;

export async function checkUnits(page) {
  await check("a lagging member is named with its slow disk", async () => {
    const members = [null, 40_000, 0].map((lag, place) => ({
      id: place + 1,
      name: `n${place + 1}`,
      voter: true,
      connected: true,
      lag,
    }));
    const reports = [1, 90, 1].map((syncMillis, place) => ({
      id: place + 1,
      leader: 1,
      term: 2,
      members,
      alarms: [],
      bytes: 1,
      quota: 9,
      syncMillis,
    }));
    const health = await page.evaluate(async (reports) => (await import("./health.js")).assess(reports), reports);
    assert.equal(health.headline, "Writes are safe; one more failure stops them.");
    assert.deepEqual(
      health.findings.map(({ text }) => text),
      ["n2 is 40,000 entries behind: its disk takes 90 ms a sync."],
    );
  });

  await check("mangled Kubernetes objects are decoded or refused", async () => {
    const decoded = await page.evaluate(async (pod) => {
      const { decodeKubernetes } = await import("./kubernetes.js");
      let seed = 1;
      const random = (bound) => (seed = (seed * 48271) % 2147483647) % bound;
      const mangle = () =>
        pod.replace(/[^]/g, (byte) => (random(40) ? byte : String.fromCharCode(random(256)).repeat(random(3))));
      return Array.from({ length: 5000 }, () => JSON.parse(decodeKubernetes(mangle()))).filter(Boolean).length;
    }, POD);
    assert.ok(decoded > 100 && decoded < 4900, String(decoded));
  });
}
