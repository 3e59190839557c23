// Recent and live changes under a prefix, grouped by revision. Deleted keys are found here.

import { OwnPermissions } from "./access.js";
import { timesOf, watch } from "./api.js";
import { commonPrefix, fromText, prefixRange, printable } from "./bytes.js";
import { clock, count } from "./format.js";
import { Form, KeyLink, Problem, go, html, link, useEffect, useLoad, useRef, useState } from "./ui.js";
import { excerpt } from "./value.js";

const KEPT_REVISIONS = 100;
const KEPT_EVENTS = 5;
const DRAW_MILLIS = 250;

export function Watch({ query, status }) {
  const { prefix = "", only } = query;
  const depth = Math.max(KEPT_REVISIONS, parseInt(query.depth) || 0);
  const oldest = Math.max(1, status.compacted + 1);
  const [start] = useState(Math.max(oldest, status.revision - depth));
  const [state, setState] = useState("Connecting");
  const [paused, setPaused] = useState(false);
  const [shown, setShown] = useState([]);
  const feed = useRef({ groups: [], isDrawn: true }).current;
  const request = { ...prefixRange(prefix), start_revision: start, filters: only ? ["NOPUT"] : [] };
  const { error } = useLoad((signal) => watch(request, signal, (events) => collect(feed, events), setState), []);
  useEffect(() => {
    const timer = setInterval(() => paused || feed.isDrawn || draw(feed, setShown), DRAW_MILLIS);
    return () => clearInterval(timer);
  }, [paused]);
  const label = error ? "Stopped" : paused ? "Paused" : state;
  return html`<div class="row">
      <h1>Watch</h1>
      <span class="grow dot ${label === "Live" ? "good" : "warn"}">${label}</span>
      <button onClick=${() => setPaused(!paused)}>${paused ? "Resume" : "Pause"}</button>
    </div>
    <${Form} class="row" action=${(fields) => go("watch", { ...query, prefix: fromText(fields.prefix) })}>
      <input class="grow mono" name="prefix" aria-label="Prefix" placeholder="Prefix; empty for all keys"
        defaultValue=${printable(prefix)} />
      <button>Watch</button>
      <label class="row">
        <input type="checkbox" checked=${Boolean(only)}
          onChange=${() => go("watch", { ...query, only: only ? undefined : "deletions" })} />Deletions only
      </label>
    <//>
    ${/permission denied/.test(error?.message) ? html`<${OwnPermissions} />` : html`<${Problem} error=${error} />`}
    <section class="card flush feed">
      ${shown.map((group) => html`<${Revision} key=${group.revision} ...${group} />`)}
      <p class="item muted">
        ${
          shown.length === KEPT_REVISIONS
            ? `These are the newest ${KEPT_REVISIONS} revisions. A longer prefix reaches further back.`
            : html`Changes from revision ${start} on appear here.${" "}
          ${start > oldest && html`<a href=${link("watch", { ...query, depth: depth * 10 })}>Look further back</a>`}`
        }
      </p>
    </section>`;
}

function collect(feed, events) {
  for (const { revision, key, value, deleted } of events) {
    if (feed.groups.at(-1)?.revision !== revision) feed.groups.push({ revision, prefix: key, total: 0, events: [] });
    const group = feed.groups.at(-1);
    group.prefix = commonPrefix(group.prefix, key);
    group.total += 1;
    if (group.total <= KEPT_EVENTS) group.events.push({ key, deleted, text: excerpt(value) });
  }
  Object.assign(feed, { groups: feed.groups.slice(-KEPT_REVISIONS), isDrawn: false });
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

const Revision = ({ revision, time, prefix, total, events }) => html`<div class="item revision">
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
  <a title="Back to before this revision"
    href=${link("undo", { [total === 1 ? "name" : "prefix"]: prefix, to: revision - 1 })}>Undo…</a>
</div>`;
