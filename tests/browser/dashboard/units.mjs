// Checks of the page's modules with inputs that a small cluster does not produce. They run in the page.

import assert from "node:assert/strict";
import { check } from "../browser.mjs";

const field = (number, ...parts) => String.fromCharCode(number * 8 + 2, parts.join("").length) + parts.join("");
const container = field(2, field(1, "web"), field(2, "nginx:1.27"), field(6, "\x18\x50"));
const metadata = field(1, field(1, "web-0"), field(3, "default"), field(11, field(1, "app"), field(2, "web")));

/** A pod as Kubernetes stores it. */
export const POD = `k8s\0${field(1, field(1, "v1"), field(2, "Pod"))}${field(2, metadata, field(2, container))}`;

export async function checkUnits(page) {
  await check("the verdict is the server's, also if the browser reaches one member only", async () => {
    const shown = (state, states, findings) => {
      const ids = [1, 2, 3];
      const status = {
        id: 1,
        leader: 1,
        term: 2,
        alarms: [],
        members: ids.map((id) => ({ id, name: `n${id}`, voter: true, lag: 0 })),
        health: { state, findings, members: ids.map((id) => ({ id, state: states[id - 1] })) },
      };
      return page.evaluate(async (status) => (await import("./health.js")).present(status, [status]), status);
    };
    const hung = { member: 2, cause: "disk_hung", effect: "not_storing", text: 'member "n2" hangs', advice: "Look." };
    const degraded = await shown("degraded", ["well", "failing", "well"], [hung]);
    assert.equal(
      degraded.headline,
      "The cluster is degraded but accepts writes. One more member failure would cause quorum loss.",
    );
    assert.deepEqual(degraded.findings, [{ text: 'Member "n2" hangs.', advice: "Look." }]);
    assert.deepEqual(
      degraded.members.map(({ level }) => level),
      ["good", "bad", "good"],
    );
    const unknown = await shown("unknown", ["well", "well", "unknown"], []);
    assert.equal(unknown.headline, 'The health status of member "n3" is unknown.');
    const failing = await shown("failing", ["failing", "well", "well"], [{ ...hung, member: 1 }]);
    assert.equal(failing.headline, 'Writes sent to member "n1" are failing.');
  });

  await check("a replica shows its migration and the replicator's problems", async () => {
    const status = {
      id: 1,
      leader: 1,
      alarms: [],
      members: [{ id: 1, name: "n1", voter: true }],
      replicatorProblems: ["etcd is unreachable"],
      health: {
        state: "degraded",
        findings: [{ cause: "migration_stalled", text: "replication is failing" }],
        members: [],
        migration: { readOnly: true, summary: "replication lag is unknown" },
      },
    };
    const shown = await page.evaluate(async (status) => (await import("./health.js")).present(status, []), status);
    assert.match(shown.headline, /^The cluster is a degraded read-only replica\./);
    assert.match(shown.detail, /Live migration: replication lag is unknown\.$/);
    assert.equal(shown.findings[0].text, "Replication is failing. Details: etcd is unreachable.");
  });

  await check("equal security warnings are merged, and the cluster stays healthy", async () => {
    const warnings = [{ text: "a certificate expires", advice: "Renew it.", details: ["alice"] }];
    const members = [1, 2, 3].map((id) => ({ id, name: `n${id}`, voter: true }));
    const health = { state: "well", findings: [], members: [] };
    const status = { id: 1, leader: 1, alarms: [], members, health, warnings };
    const reports = [{ id: 2, warnings }, { id: 3 }];
    const shown = await page.evaluate(
      async ([status, reports]) => (await import("./health.js")).present(status, reports),
      [status, reports],
    );
    assert.equal(shown.level, "good");
    assert.deepEqual(shown.warnings, [{ ...warnings[0], text: 'Warning: a certificate expires (members "n1", "n2").' }]);
  });

  await check("a compaction is advised for a full disk only if the keys fill it", async () => {
    const adviceFor = async (isDataNegligible) => {
      const status = {
        id: 1,
        leader: 1,
        revision: 9,
        bytes: 100,
        historyBytes: 90,
        alarms: [{ kind: "NOSPACE", member: 1, source: "n1: its disk is almost full", isForDisk: true }],
        members: [{ id: 1, name: "n1", voter: true }],
        health: { state: "failing", findings: [], members: [{ id: 1, disk: { isDataNegligible } }] },
      };
      const shown = await page.evaluate(async (status) => (await import("./health.js")).present(status, []), status);
      return JSON.stringify(shown.findings);
    };
    assert.match(await adviceFor(false), /quorate ctl compaction 9/);
    assert.match(await adviceFor(true), /Remove unrelated files/);
    assert.doesNotMatch(await adviceFor(true), /compact/);
  });

  await check("mangled Kubernetes objects are decoded or refused", async () => {
    const decoded = await page.evaluate(async (pod) => {
      const { kubernetesYaml } = await import("./kubernetes.js");
      let seed = 1;
      const random = (bound) => (seed = (seed * 48271) % 2147483647) % bound;
      const mangle = () =>
        pod.replace(/[^]/g, (byte) => (random(40) ? byte : String.fromCharCode(random(256)).repeat(random(3))));
      return Array.from({ length: 5000 }, () => kubernetesYaml(mangle())).filter(Boolean).length;
    }, POD);
    assert.ok(decoded > 100 && decoded < 4900, String(decoded));
  });
}
