// The events of the last week, as all members have noted them.

import { clock } from "./format.js";
import { feed, useFeed } from "./reports.js";
import { Choice, html, useState } from "./ui.js";

const SPANS = { "1 h": 3600, "1 day": 86_400, "1 week": 604_800 };
const TONES = { trouble: "bad", crash: "bad", pause: "bad", client: "warn", recovery: "good", leader: "leader" };
const SHOWN = 12;
/** Two members note the same event at most this many seconds apart. */
const SAME_WITHIN = 20;

/** A crash, or the end of a trouble, is noted later than its time. So these last seconds are asked for again. */
const ASKED_AGAIN = 180;
const EVENTS = feed(
  "events",
  3000,
  (old) => ({ since: old ? old.now - ASKED_AGAIN : 0 }),
  (old, answer) => ({
    ...answer,
    events: [...(old?.events.filter(({ time }) => time < old.now - ASKED_AGAIN) ?? []), ...answer.events],
  }),
);

/** Marks the `detail` of an event that ends a problem. It is part of the protocol and must not be reworded. */
const ENDED_SUFFIX = " ended";

export const useEvents = (members) => useFeed(EVENTS, members).reports;

/** One line from the reports of several members, the newest first. What several have seen appears once. */
export function mergeEvents(reports) {
  const all = reports.flatMap(({ id, skew, events }) =>
    events.map((event) => ({ ...event, time: event.time + skew, witnesses: [id] })));
  const last = new Map();
  const isNew = (event) => {
    const topic = [event.kind, event.member, event.kind === "start" ? "" : event.detail].join();
    const same = last.get(topic);
    // A term has one leader, however late a member learns of it.
    const isNear = same && (event.kind === "leader" || event.time - same.time <= SAME_WITHIN);
    if (!isNear || (event.kind !== "leader" && same.witnesses.includes(event.witnesses[0]))) return last.set(topic, event);
    same.witnesses.push(...event.witnesses);
    return false;
  };
  return all.sort((a, b) => a.time - b.time).filter(isNew).reverse();
}

export function Events({ reports }) {
  const [span, setSpan] = useState("1 week");
  const [shown, setShown] = useState(SHOWN);
  const now = Date.now() / 1000;
  const events = mergeEvents(reports).filter(({ time }) => time > now - SPANS[span]);
  const length = Math.max(60, now - (events.at(-1)?.time ?? now));
  const tone = ({ kind, detail }) => (detail.endsWith(ENDED_SUFFIX) ? "good" : (TONES[kind] ?? "unknown"));
  const mark = (event) =>
    html`<span class=${tone(event)} title="${when(event.time)} ${event.text}"
      style=${{ right: `${Math.max(0, (100 * (now - event.time)) / length)}%` }}></span>`;
  return html`<section class="card stack events">
    <div class="row">
      <h2 class="grow">Events</h2>
      <${Choice} options=${Object.keys(SPANS)} value=${span} onChange=${setSpan} />
    </div>
    <div aria-hidden="true">
      <div class="marks">${events.toReversed().map(mark)}</div>
      <div class="row muted ends"><span class="grow">${when(now - length)}</span>now</div>
    </div>
    <ul>
      ${events.slice(0, shown).map((event) => html`<li>
        <span class="muted">${when(event.time)}</span><span class="dot ${tone(event)}">${event.text}</span>
      </li>`)}
    </ul>
    ${events.length > shown && html`<p><button onClick=${() => setShown(Infinity)}>Show all ${events.length}</button></p>`}
    ${reports.map(({ member, notSaved }) => notSaved && html`<p class="note">
      Member "${member.name}" cannot save its event history: ${notSaved}. Recent events will be lost if the member
      restarts.
    </p>`)}
  </section>`;
}

const when = (time) =>
  `${new Date(time * 1000).toLocaleDateString("en-GB", { day: "numeric", month: "short" })} ${clock(time)}`;
