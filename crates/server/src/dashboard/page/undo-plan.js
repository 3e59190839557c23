// Finds the changes of an undo, and packs them into one transaction, by the rules of `quorate ctl undo`.
// crates/ctl/src/commands/undo/transaction.rs explains the nesting and the guards.

import { CODE, call } from "./api.js";
import { decodeKey } from "./bytes.js";
import { parseDuration } from "./format.js";

const OVERHEAD = 32;
const REQUEST_OVERHEAD = 1024;

const widthOf = (limits) => Math.floor(limits.maxTxnOps / 3);
const isSame = (now, then) => now && then && now.value === then.value && now.lease === then.lease;
const chunks = (items, size) =>
  Array.from({ length: Math.ceil(items.length / size) }, (_, place) => items.slice(place * size, (place + 1) * size));

/** Compares the keys with those at `to`, a revision or a time ago. Stops early with `tooLarge`. */
export async function planUndo({ range, to, detach, limits }, signal, onProgress) {
  const target = await revisionOf(to);
  const { header } = await call("v3/kv/range", { key: range.key, count_only: true });
  const plan = { target, current: Number(header.revision), changes: [], leaseEnded: 0, tooLarge: false };
  if (target > plan.current)
    throw new Error(`Revision ${target} does not exist yet: the current one is ${plan.current}.`);
  const [fits, alive] = [room(limits), new Map([["0", true]])];
  for await (const change of differences(range, plan, signal, onProgress)) {
    const { now, then } = change;
    if (isSame(now, then)) continue;
    if (then && !alive.has(then.lease)) {
      alive.set(then.lease, (await call("v3/lease/timetolive", { ID: then.lease }, { signal })).TTL !== "-1");
    }
    if (then && !alive.get(then.lease)) {
      then.lease = "0";
      if (isSame(now, then)) continue;
      plan.leaseEnded += 1;
      if (!detach) continue;
    }
    if (!fits(change) && plan.changes.length > 0) return { ...plan, tooLarge: true };
    plan.changes.push(change);
  }
  return plan;
}

async function revisionOf(to) {
  if (/^[1-9]\d{0,14}$/.test(to)) return Number(to);
  const secondsAgo = parseDuration(to);
  if (!secondsAgo) throw new Error("Give a revision from 1 on, or a time ago such as 90s, 5m or 1h30m.");
  return call("revision", { secondsAgo });
}

async function* differences(range, { target, current }, signal, onProgress) {
  for (let key = range.key, read = 0; key;) {
    const page = await call("changes", { ...range, key, target, revision: current }, { signal }).catch((error) => {
      if (error.code !== CODE.outOfRange || !/compacted/.test(error.message)) throw error;
      throw new Error(`Revision ${target} was compacted. Only a backup has its values.`);
    });
    for (const { key, now, then } of page.entries) {
      yield {
        key: atob(key),
        verb: !now ? "restore" : then ? "revert" : "delete",
        now: now && decodeKey(now),
        then: then && decodeKey(then),
      };
    }
    onProgress((read += page.read));
    key = page.next;
  }
}

/** Returns a function that counts a change, and says if it fits into the transaction. */
function room(limits) {
  let [changes, bytes, longestKey] = [0, REQUEST_OVERHEAD, 0];
  return ({ key, then }) => {
    changes += 1;
    bytes += key.length + (then?.value.length ?? 0) + OVERHEAD;
    longestKey = Math.max(longestKey, key.length);
    const guards = Math.min(changes, limits.maxTxnOps) * (longestKey + OVERHEAD);
    return changes <= Math.max(limits.maxTxnOps, widthOf(limits) ** 3) && bytes + guards <= limits.maxRequestBytes;
  };
}

/** The transaction of a plan. It fails if a key was written after the preview. */
export function transactionOf({ changes, current }, limits) {
  const guard = ({ key }, result, mod_revision) => ({ key: btoa(key), target: "MOD", result, mod_revision });
  let success = changes.map(({ key, then }) =>
    then
      ? { request_put: { key: btoa(key), value: btoa(then.value), lease: then.lease } }
      : { request_delete_range: { key: btoa(key) } },
  );
  if (changes.length <= limits.maxTxnOps) {
    return { success, compare: changes.map((change) => guard(change, "EQUAL", change.now?.revision ?? 0)) };
  }
  const width = widthOf(limits);
  while (success.length > width) success = chunks(success, width).map((success) => ({ request_txn: { success } }));
  const spans = chunks(changes, Math.ceil(changes.length / width));
  return {
    success,
    compare: spans.map((span) => ({ ...guard(span[0], "LESS", current + 1), range_end: btoa(`${span.at(-1).key}\0`) })),
  };
}
