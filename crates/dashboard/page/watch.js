// Recent and live changes under a prefix, grouped by revision. Deleted keys are found here.

import { OwnPermissions } from "./access.js";
import { timesOf, watch, WATCH_STATE } from "./api.js";
import { fromText, prefixRange, printable } from "./bytes.js";
import { KEPT_REVISIONS, collect, oldestRevision, searchBackward } from "./changes.js";
import { clock, count } from "./format.js";
import { Form, KeyLink, Problem, go, html, link, useEffect, useLoad, useRef, useState } from "./ui.js";

/** How many revisions are searched unless the user asks for more. A search for deletions covers the whole history. */
const DEFAULT_DEPTH = 10_000;
const DRAW_MILLIS = 250;

export function Watch({ query, status }) {
  const { prefix = "", only } = query;
  const depth = only ? Infinity : Math.max(DEFAULT_DEPTH, parseInt(query.depth) || 0);
  // A page of older changes ends before this revision, and gets no live events.
  const before = parseInt(query.before) || null;
  const [end] = useState(Math.min(before ?? Infinity, status.revision + 1));
  const [state, setState] = useState(before ? `Before revision ${end}` : "Connecting");
  const [paused, setPaused] = useState(false);
  const [shown, setShown] = useState([]);
  const feed = useRef({ groups: [], isDrawn: true }).current;
  const request = { ...prefixRange(prefix), filters: only ? ["NOPUT"] : [] };
  const live = useLoad(async (signal) => {
    if (before) return;
    function append(events) {
      collect(feed.groups, events);
      feed.isDrawn = false;
    }
    await watch({ ...request, start_revision: end }, signal, append, { onState: setState });
  }, []);
  const search = useLoad(async (signal) => {
    for await (const older of searchBackward(request, end - depth, end, signal)) {
      feed.groups = [...older, ...feed.groups].slice(-KEPT_REVISIONS);
      draw(feed, setShown);
      if (feed.groups.length === KEPT_REVISIONS) break;
    }
  }, []);
  const error = live.error ?? search.error;
  useEffect(() => {
    const timer = setInterval(() => paused || feed.isDrawn || draw(feed, setShown), DRAW_MILLIS);
    return () => clearInterval(timer);
  }, [paused]);
  const filter = (changes) => go("watch", { ...query, before: undefined, ...changes });
  const label = error ? "Stopped" : paused ? "Paused" : state;
  return html`<div class="row">
      <h1>Watch</h1>
      <span class="grow dot ${label === WATCH_STATE.live ? "good" : "warn"}">${label}</span>
      <button onClick=${() => setPaused(!paused)}>${paused ? "Resume" : "Pause"}</button>
    </div>
    <${Form} class="row" action=${(fields) => filter({ prefix: fromText(fields.prefix) })}>
      <input class="grow mono" name="prefix" aria-label="Prefix" placeholder="Prefix (empty for all keys)"
        defaultValue=${printable(prefix)} />
      <button>Watch</button>
      <label class="row">
        <input type="checkbox" name="only" checked=${Boolean(only)}
          onChange=${() => filter({ only: only ? undefined : "deletions" })} />Deletions only
      </label>
    <//>
    ${/permission denied/.test(error?.message) ? html`<${OwnPermissions} />` : html`<${Problem} error=${error} />`}
    <section class="card flush feed">
      ${shown.map((group) => html`<${Revision} key=${group.revision} ...${group} only=${only} />`)}
      ${!error && html`<p class="item muted">
        ${search.loading
          ? "Searching the revision history…"
          : html`<${Coverage} query=${query} status=${status} shown=${shown} end=${end} depth=${depth} />`}
        ${before && html` <a href=${link("watch", { ...query, before: undefined })}>Back to latest changes</a>`}
      </p>`}
    </section>`;
}

/** Says how far back the list reaches, and links to what is older. */
function Coverage({ query, status, shown, end, depth }) {
  if (shown.length === KEPT_REVISIONS) {
    const older = link("watch", { ...query, before: shown.at(-1).revision });
    return html`Showing ${KEPT_REVISIONS} revisions per page. <a href=${older}>Older changes</a>`;
  }
  if (end - depth > oldestRevision(status)) {
    const further = link("watch", { ...query, depth: depth * 10 });
    return html`Showing changes starting at revision ${end - depth}. <a href=${further}>Search older revisions</a>`;
  }
  if (status.compacted > 0) return `History up to revision ${status.compacted} has been compacted.`;
  return `There are no older ${query.only ? "deletions" : "changes"}.`;
}

async function draw(feed, show) {
  feed.isDrawn = true;
  show(feed.groups.toReversed());
  const fresh = feed.groups.filter((group) => group.time === undefined);
  // Events are worth showing without their times.
  const times = await timesOf(fresh.map(({ revision }) => revision)).catch(() => []);
  fresh.forEach((group, place) => (group.time = times[place]));
  show((shown) => [...shown]);
}

/** The undo of exactly the listed keys. Their common prefix, which may be empty, only limits the range to read. */
function undoLink({ revision, prefix, total, only }) {
  const to = revision - 1;
  if (total === 1) return link("undo", { name: prefix, to });
  return link("undo", { prefix, changedIn: revision, to, only: only && "deleted" });
}

const Revision = ({ revision, time, prefix, total, events, only }) => html`<div class="item revision">
  <span class="muted">revision ${revision} ${time && `· ${clock(time)}`}</span>
  <div>
    ${events.map(
      ({ key, deleted, text }) => html`<p class="event">
      <span class="badge ${deleted ? "bad" : "good"}">${deleted ? "delete" : "put"}</span> <${KeyLink}
        name=${key} /> <span class="mono muted">${text}</span>
    </p>`,
    )}
    ${total > events.length && html`<p class="muted">and ${count(total - events.length, "more key")}</p>`}
  </div>
  <a title="Undo revision ${revision}" href=${undoLink({ revision, prefix, total, only })}>Undo…</a>
</div>`;
