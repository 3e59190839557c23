// The versions of a key, newest first.
//
// A read just before a version's revision finds the version before it. Reads cannot find a deletion, so a watcher
// reports those. It scans the history of all keys, and therefore starts with the recent part.

import { CODE, getKey, timesOf, watch } from "./api.js";
import { duration, number } from "./format.js";
import { Pending, Problem, html, link, useLive, useLoad, useState } from "./ui.js";
import { Difference } from "./value.js";

const PAGE = 10;
const RECENT_REVISIONS = 10_000;

export function History({ name, current, status }) {
  const [length, setLength] = useState(PAGE);
  const [depth, setDepth] = useState(RECENT_REVISIONS);
  const [deletions] = useState(new Set());
  const [found, setFound] = useState(0);
  const oldest = Math.max(1, status.compacted + 1);
  const watcher = useLoad(
    (signal) => {
      const request = {
        key: btoa(name),
        filters: ["NOPUT"],
        start_revision: Math.max(oldest, status.revision - depth),
      };
      return watch(request, signal, (events) => {
        for (const { revision } of events) deletions.add(revision);
        setFound(deletions.size);
      });
    },
    [depth, oldest],
  );
  const past = useLive(() => walk(name, deletions, length + 1), [length], `${current?.revision} ${found} ${oldest}`);
  const versions = past.data ?? [];
  function end() {
    if (versions.length > length)
      return html`<button onClick=${() => setLength(length + PAGE)}>Older versions</button>`;
    if (status.revision - depth > oldest && !(versions.at(-1)?.revision < oldest)) {
      return html`Deletions are shown for the last ${number(depth)} revisions. <button
        onClick=${() => setDepth(depth * 10)}>Search older revisions</button>`;
    }
    return oldest > 1
      ? `History before revision ${status.compacted} has been compacted.`
      : "There are no older versions.";
  }
  return html`<h2>History</h2>
    <section class="card flush history">
      <${Pending} of=${past} /><${Problem} error=${watcher.error} />
      ${versions.slice(0, length).map((version, place) =>
        html`<${Version} key=${version.revision} name=${name} version=${version} before=${versions[place + 1]}
          isNewest=${place === 0} status=${status} />`)}
      ${past.data && html`<p class="item muted">${end()}</p>`}
    </section>`;
}

async function walk(name, deletions, length) {
  const versions = [];
  const newestFirst = [...deletions].sort((a, b) => b - a);
  try {
    for (let at = 0; versions.length < length; at = versions.at(-1).revision - 1) {
      const revision = newestFirst.find((revision) => at === 0 || revision <= at);
      const version = (await getKey(name, at)) ?? (revision && { revision, deleted: true });
      if (!version) break;
      versions.push(version);
    }
  } catch (error) {
    if (error.code !== CODE.outOfRange) throw error;
  }
  const times = await timesOf(versions.map(({ revision }) => revision));
  return versions.map((version, place) => ({ ...version, time: times[place] }));
}

function Version({ name, version, before, isNewest, status }) {
  const { revision, deleted, time, value = "" } = version;
  const [verb, tone] = deleted ? ["deleted", "bad"] : version.version === 1 ? ["created", "good"] : ["changed", "warn"];
  const to = isNewest ? revision - 1 : Math.max(revision, status.compacted);
  return html`<div class="item stack">
    <div class="row">
      <span class="badge ${tone}">${verb}</span>
      <span class="grow">revision ${revision} <span
        class="muted">${time && `· ${duration(Date.now() / 1000 - time)} ago`}</span></span>
      ${to >= status.compacted && html`<a class="button" href=${link("undo", { name, to })}>
        ${isNewest ? "Undo…" : "Revert to this version…"}
      </a>`}
    </div>
    <${Difference} before=${before?.value ?? ""} after=${value} />
  </div>`;
}
