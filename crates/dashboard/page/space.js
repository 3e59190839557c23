// What takes the space: keys and history by prefix, level by level, and each member's memory and disk.

import { CODE, call } from "./api.js";
import { printable } from "./bytes.js";
import { Missing } from "./clients.js";
import { count, size } from "./format.js";
import { colorOf } from "./plots.js";
import { TOP, useFeed } from "./reports.js";
import { Pending, html, link, useLoad } from "./ui.js";

const bytesOf = ({ liveBytes, historyBytes }) => liveBytes + historyBytes;
const percent = (part, whole) => `${(100 * part) / Math.max(1, whole)}%`;

export function Space({ query: { prefix = "" }, status }) {
  const sizes = useLoad((signal) => call("du", { prefix: btoa(prefix) }, { signal }), [prefix]);
  const folders = [...prefix.matchAll(/[^/]*\/|[^/]+$/g)].map(({ 0: part, index }) =>
    html`<a class="mono" href=${link("space", { prefix: prefix.slice(0, index) + part })}>${printable(part)}</a>`);
  return html`<div class="row">
      <h1 class="crumbs grow"><a href=${link("space")}>Space</a>${folders}</h1>
      <a class="button" href=${link("keys", { prefix })}>Show keys</a>
      <button onClick=${sizes.loading ? null : sizes.reload} aria-disabled=${sizes.loading}>Refresh</button>
    </div>
    ${sizes.error?.code === CODE.denied
      ? html`<p class="card empty">Viewing space usage requires read permission on all keys under this prefix.</p>`
      : html`<${Pending} of=${sizes} />`}
    ${sizes.data && html`<${Prefixes} prefix=${prefix} report=${sizes.data} />`}
    <${Resources} members=${status.members} />`;
}

function Prefixes({ prefix, report: { total, parts, others, quotaBytes } }) {
  if (total.versions === 0) return html`<p class="card empty">No keys or revision history under this prefix.</p>`;
  const rows = parts.map((part) => {
    const name = atob(part.nameBase64);
    const label = printable(name.slice(prefix.length) || name) + (part.isPrefix && !name.endsWith("/") ? "…" : "");
    return { ...part, label, href: part.isPrefix ? link("space", { prefix: name }) : link("key", { name }) };
  });
  if (others.versions > 0) rows.push({ ...others, label: "All other keys" });
  const largest = Math.max(...rows.map(bytesOf));
  const item = (row) => html`<div class="item pair">
    <div>
      ${row.href ? html`<a class="mono" href=${row.href}>${row.label}</a>` : row.label}
      <div class="muted">${count(row.keys, "key")}, ${count(row.versions, "version")}</div>
    </div>
    <div><b>${size(bytesOf(row))}</b><div class="muted">${size(row.historyBytes)} of history</div></div>
    <div class="bar">
      <span style=${{ width: percent(row.liveBytes, largest) }}></span>
      <span class="past" style=${{ width: percent(row.historyBytes, largest) }}></span>
    </div>
  </div>`;
  return html`<section class="card stack">
      <div class="row shares">
        <span class="grow">
          <b>${size(bytesOf(total))}</b> in ${count(total.keys, "key")}
          ${quotaBytes < 2 ** 60 && html`<span class="muted"> (storage limit: ${size(quotaBytes)})</span>`}
        </span>
        <span class="dot live">${size(total.liveBytes)} of live data</span>
        <span class="dot past">${size(total.historyBytes)} of history (reclaimable by compaction)</span>
      </div>
      <${Treemap} rows=${rows} />
    </section>
    <section class="card flush panel prefixes">${rows.map(item)}</section>`;
}

function Treemap({ rows }) {
  const width = innerWidth > 700 ? 3 : 1.2;
  const sorted = rows.toSorted((a, b) => bytesOf(b) - bytesOf(a));
  const tile = ({ x, y, w, h }, place) => {
    const row = sorted[place];
    const style = { left: percent(x, width), top: percent(y, 1), width: percent(w, width), height: percent(h, 1) };
    const title = `${row.label}: ${size(row.liveBytes)} of live data, ${size(row.historyBytes)} of history`;
    return html`<a href=${row.href} style=${style} title=${title} tabindex="-1">
      <span class="past" style=${{ height: percent(row.historyBytes, bytesOf(row)) }}></span>
      <span class="label"><b class="mono">${row.label}</b><br />${size(bytesOf(row))}</span>
    </a>`;
  };
  // The list below has the same figures and links.
  return html`<div class="treemap" aria-hidden="true" style=${{ aspectRatio: String(width) }}>
    ${squarify(sorted.map(bytesOf), width).map(tile)}
  </div>`;
}

/** Divides a rectangle of height 1 among descending weights, into tiles that are nearly square (Bruls and others). */
export function squarify(weights, width) {
  const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
  const areas = weights.map((weight) => (weight * width) / sum(weights));
  const [free, tiles] = [{ x: 0, y: 0, w: width, h: 1 }, []];
  while (areas.length > 0) {
    const [along, across, length, depth] = free.w > free.h ? ["y", "x", "h", "w"] : ["x", "y", "w", "h"];
    const thickness = (strip) => sum(strip) / free[length];
    const worst = (strip) => Math.max(strip[0] / thickness(strip) ** 2, thickness(strip) ** 2 / strip.at(-1));
    const strip = [areas.shift()];
    while (areas.length > 0 && worst([...strip, areas[0]]) <= worst(strip)) strip.push(areas.shift());
    const thick = thickness(strip);
    let position = free[along];
    for (const area of strip) {
      tiles.push({ [along]: position, [across]: free[across], [length]: area / thick, [depth]: thick });
      position += area / thick;
    }
    free[across] += thick;
    free[depth] -= thick;
  }
  return tiles;
}

function Resources({ members }) {
  const feed = useFeed(TOP, members);
  const card = ({ member, memory, disk }) => html`<section class="card stack">
    <h2>${member.name}</h2>
    <${Uses} title="Memory" ...${memory} note=${memory.limitBytes && `of ${size(memory.limitBytes)}`} />
    ${disk
      ? html`<${Uses} title="Disk" ...${disk} note=${disk.freeBytes !== null && `(${size(disk.freeBytes)} free)`} />`
      : html`<p class="note">Disk usage is unavailable because the member's disk is not responding.</p>`}
  </section>`;
  return (
    !feed.denied &&
    html`<h2>Memory and disk usage</h2>
      <${Missing} names=${feed.missing} />
      <div class="resources">${feed.current.map(card)}</div>`
  );
}

const Uses = ({ title, usedBytes, note, uses }) => html`<div class="uses">
  <div class="row"><h3 class="grow">${title}</h3><b>${size(usedBytes)}</b><span class="muted">${note}</span></div>
  <div class="bar">
    ${uses.map(({ bytes }, place) => html`<span style=${{ width: percent(bytes, usedBytes), background: colorOf(place) }} />`)}
  </div>
  ${uses.map(({ text, bytes }, place) => html`<div class="row">
    <span class="dot grow" style=${{ "--tone": colorOf(place) }}>${text}</span><span>${size(bytes)}</span>
  </div>`)}
</div>`;
