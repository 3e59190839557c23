// The data of the Watch view: events grouped by revision, and the backward search for them in the history.

import { replay } from "./api.js";
import { commonPrefix } from "./bytes.js";
import { cluster } from "./cluster.js";
import { excerpt } from "./value.js";

export const KEPT_REVISIONS = 100;
const KEPT_EVENTS = 5;

/** The first revision whose events are still in the history. */
export const oldestRevision = (status) => Math.max(1, status.compacted + 1);

/** Appends events to `groups`, which is in ascending order and keeps only the newest revisions. */
export function collect(groups, events) {
  for (const { revision, key, value, deleted } of events) {
    if (groups.at(-1)?.revision !== revision) groups.push({ revision, prefix: key, total: 0, events: [] });
    const group = groups.at(-1);
    group.prefix = commonPrefix(group.prefix, key);
    group.total += 1;
    if (group.total <= KEPT_EVENTS) group.events.push({ key, deleted, text: excerpt(value) });
  }
  groups.splice(0, groups.length - KEPT_REVISIONS);
}

/**
 * Yields the groups of the revisions from `first` up to, but not including, `end`, in batches from newest to oldest.
 * A watch can only read forward. Each batch spans ten times as many revisions as the previous one, so that recent
 * changes appear at once, and a caller that has found enough can stop before the member reads its whole history.
 */
export async function* searchBackward(request, first, end, signal) {
  let compacted = 0;
  for (let span = KEPT_REVISIONS; !signal.aborted; span *= 10) {
    const start = Math.max(first, end - span, oldestRevision(cluster.status), compacted + 1);
    if (start >= end) return;
    const groups = [];
    try {
      await replay({ ...request, start_revision: start }, end, signal, (events) => collect(groups, events));
    } catch (error) {
      if (!error.compacted) throw error;
      // A compaction overtook the search. Continue with the history that remains.
      compacted = error.compacted;
      continue;
    }
    yield groups;
    end = start;
  }
}
