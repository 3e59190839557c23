// Who calls the members: the busiest callers and prefixes, watchers that lag, and slow and failed requests.

import { clock, count, duration, memberList, millis, number, size } from "./format.js";
import { TOP, topOf, useFeed } from "./reports.js";
import { Choice, html, link, useState } from "./ui.js";

const SPANS = { "10 s": TOP, "1 min": topOf(60), "15 min": topOf(900) };
const SHOWN = 8;
/** The bytes that weigh as much as a call, as in the server's order. */
const CALL_BYTES = 16384;

export function Clients({ status }) {
  const [span, setSpan] = useState("10 s");
  const feed = useFeed(SPANS[span], status.members);
  if (feed.denied) return html`<p class="card empty">Viewing client activity requires the root role.</p>`;
  const tops = feed.current;
  if (tops.length + feed.missing.length === 0) return html`<p class="empty">Loading…</p>`;
  const callers = (calls, bytes) =>
    rates(tops, "callers", calls, bytes).map((row) => ({
      ...row,
      title: html`<b>${callerName(row.caller)}</b>`,
      note: html`on member "${row.member.name}"${row.prefix && html`, top prefix <span class="mono">${row.prefix}</span>`}`,
    }));
  const others = callers(["others"], []).filter((row) => row.calls >= 1);
  return html`<div class="row">
      <h1 class="grow">Clients</h1>
      <${Choice} options=${Object.keys(SPANS)} value=${span} onChange=${setSpan} />
    </div>
    <${Missing} names=${feed.missing} />
    <div class="panels">
      <${Ranking} title="Busiest writers" none="No recent writes." rows=${callers(["writes"], ["writeBytes"])} />
      <${Ranking} title="Busiest readers" none="No recent reads." rows=${callers(["reads"], ["readBytes"])} />
      <${Ranking} title="Busiest prefixes" none="No keys were accessed recently." rows=${prefixes(tops)} />
      <${Watchers} tops=${tops} />
      ${others.length > 0 && html`<${Ranking} title="Other requests (lease, lock, auth, status)" rows=${others} />`}
    </div>
    <${Requests} title="Slow requests" none="No slow requests." rows=${rowsOf(feed.reports, "slow")} />
    <${Requests} title="Failed requests" none="No failed requests." rows=${rowsOf(feed.reports, "failed")} />`;
}

export const Missing = ({ names }) =>
  names.length > 0 && html`<p class="note">Current usage statistics are unavailable for ${memberList(names)}.</p>`;

export function callerName({ address, port, user, certificate }) {
  const place = port ? `${address.includes(":") ? `[${address}]` : address}:${port}` : address;
  return (user ?? certificate) ? `${user ?? certificate} at ${place}` : place;
}

export const perSecond = (rate) => `${number(rate < 10 ? Number(rate.toPrecision(2)) : Math.round(rate))}/s`;

const rowsOf = (tops, list) =>
  tops.flatMap(({ member, seconds, skew, [list]: rows }) => rows.map((row) => ({ ...row, member, seconds, skew })));

/** The rows of all members with the `calls` and `bytes` a second that the named counts add up to, the busiest first. */
export function rates(tops, list, calls, bytes) {
  const rate = (row, names) => names.reduce((sum, name) => sum + row[name], 0) / Math.max(1, row.seconds);
  return ranked(rowsOf(tops, list).map((row) => ({ ...row, calls: rate(row, calls), bytes: rate(row, bytes) })));
}

const weight = ({ calls, bytes }) => calls * CALL_BYTES + bytes;
const ranked = (rows) => rows.filter(({ calls }) => calls > 0).sort((a, b) => weight(b) - weight(a));

function prefixes(tops) {
  const rows = rates(tops, "prefixes", ["reads", "writes", "others"], ["readBytes", "writeBytes"]);
  const sums = [...Map.groupBy(rows, (row) => row.prefixBase64)].map(([base64, same]) => {
    const sum = (pick) => same.reduce((total, row) => total + pick(row), 0);
    const rate = (name) => perSecond(sum((row) => row[name] / Math.max(1, row.seconds)));
    return {
      title: html`<a class="mono" href=${link("space", { prefix: atob(base64) })}>${same[0].prefix}</a>`,
      note: `writes ${rate("writes")}, reads ${rate("reads")}`,
      calls: sum((row) => row.calls),
      bytes: sum((row) => row.bytes),
    };
  });
  return ranked(sums);
}

const Panel = ({ title, aside, none, children }) => html`<section class="card flush panel" aria-label=${title}>
  <h2 class="item">${title} <span class="muted">${aside}</span></h2>
  ${children.length > 0 ? children : html`<p class="item muted">${none}</p>`}
</section>`;

function Ranking({ title, none, rows }) {
  const item = (row) => html`<div class="item pair">
    <div>${row.title}<div class="muted">${row.note}</div></div>
    <div><b>${perSecond(row.calls)}</b><div class="muted">${row.bytes > 0 && `${size(row.bytes)}/s`}</div></div>
    <div class="bar"><span style=${{ width: `${(100 * weight(row)) / weight(rows[0])}%` }}></span></div>
  </div>`;
  return html`<${Panel} title=${title} none=${none} children=${rows.slice(0, SHOWN).map(item)} />`;
}

/** The number of `watchers` and of `lagging` streams on all members. */
export function watcherCounts(tops) {
  const sum = (name) => tops.reduce((total, { watchers }) => total + watchers[name], 0);
  return { watchers: sum("watchers"), lagging: sum("laggingStreams") };
}

function Watchers({ tops }) {
  const rows = rowsOf(tops.map((top) => ({ ...top, lagging: top.watchers.lagging })), "lagging");
  const item = (row) => html`<div class="item pair">
    <div>
      <b>${callerName(row.caller)}</b>
      <div class="muted">
        on member "${row.member.name}", watching <span class="mono">${row.keys ?? "no keys"}</span>
      </div>
    </div>
    <div>
      <b>${count(row.revisionsBehind, "revision")} behind</b>
      <div class="muted">${row.stalledSeconds > 1 ? `stalled for ${duration(row.stalledSeconds)}` : "slow consumer"}</div>
    </div>
  </div>`;
  const items = rows.sort((a, b) => b.revisionsBehind - a.revisionsBehind).slice(0, SHOWN).map(item);
  const aside = `(${count(watcherCounts(tops).watchers, "watcher")} in total)`;
  return html`<${Panel} title="Lagging watchers" aside=${aside} none="No watchers are lagging." children=${items} />`;
}

function Requests({ title, none, rows }) {
  const [shown, setShown] = useState(SHOWN);
  const timeOf = (row) => row.time + row.skew;
  const item = (row) => html`<div class="item pair">
    <div>
      <b>${row.method}</b> <span class="mono">${row.key}</span>
      ${row.error !== null && html`<div class="error">${row.error || row.code}</div>`}
      <div class="muted">
        ${callerName(row.caller)} on member "${row.member.name}"
        ${row.count > 1 && `; latest of ${number(row.count)} occurrences since ${clock(row.firstTime + row.skew)}`}
      </div>
    </div>
    <div>
      <b>${row.millis < 1000 ? millis(row.millis) : `${(row.millis / 1000).toFixed(1)} s`}</b>
      <div class="muted">${duration(Date.now() / 1000 - timeOf(row))} ago</div>
    </div>
  </div>`;
  const items = rows.sort((a, b) => timeOf(b) - timeOf(a)).slice(0, shown).map(item);
  if (rows.length > shown)
    items.push(html`<p class="item"><button onClick=${() => setShown(Infinity)}>Show all ${rows.length}</button></p>`);
  return html`<${Panel} title=${title} none=${none} children=${items} />`;
}
