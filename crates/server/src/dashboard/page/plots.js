// Throughput and latency over time, with a line for each member.

import { KEPT_SECONDS, sources } from "./cluster.js";
import { clock, millis, number } from "./format.js";
import { Choice, html, useLayoutEffect, useRef, useState } from "./ui.js";

const COLORS = ["#4c7be8", "#c9740a", "#139a82", "#a060d8", "#d0578f", "#74900f", "#1d93b8"];
const WINDOWS = { "1 min": 60, "5 min": 300, "15 min": KEPT_SECONDS };
/** Places in the summary of a second, after its count. */
const PERCENTILES = { median: 1, p99: 2 };
const KINDS = { writes: "Write", reads: "Read", syncs: "Disk sync" };
const HEIGHT = 140;

export const colorOf = (place) => (place < 0 ? "gray" : COLORS[place % COLORS.length]);

export function Plots({ members }) {
  const [span, setSpan] = useState(members.some(({ report }) => report?.past.uptime > 120) ? "5 min" : "1 min");
  const [percentile, setPercentile] = useState("p99");
  const now = Math.floor(Date.now() / 1000);
  const times = Array.from({ length: WINDOWS[span] }, (_, place) => now - WINDOWS[span] + place + 1);
  const samples = members.map((member) => {
    const source = [...sources.values()].find(({ id }) => id === member.id);
    const byTime = new Map(source?.load.map((sample) => [source.started + sample.second, sample]));
    return times.map((time) => byTime.get(time));
  });
  const plot = (title, kind, pick, format) => {
    const lines = samples.map((line) => line.map((sample) => (sample ? pick(sample[kind]) : null)));
    return html`<${Plot} title=${title} data=${[times, ...lines]} format=${format} />`;
  };
  const latency = (summary) => (summary[0] > 0 ? summary[PERCENTILES[percentile]] / 1000 : null);
  return html`<div class="row">
      <h2>Load</h2>
      <div class="row grow legend">
        ${members.map(({ name }, place) => html`<span class="dot" style=${{ "--tone": colorOf(place) }}>
          ${name}
        </span>`)}
      </div>
      <${Choice} options=${Object.keys(PERCENTILES)} value=${percentile} onChange=${setPercentile} />
      <${Choice} options=${Object.keys(WINDOWS)} value=${span} onChange=${setSpan} />
    </div>
    <div class="plots">
      ${Object.entries(KINDS).map(
        ([kind, name]) => html`<section class="card">
        ${plot(`${name}s a second`, kind, ([count]) => count, number)}
        ${plot(`${name} latency`, kind, latency, millis)}
      </section>`,
      )}
    </div>`;
}

function Plot({ title, data, format }) {
  const [box, chart] = [useRef(), useRef()];
  const [cursor, setCursor] = useState(null);
  useLayoutEffect(() => {
    const plot = new uPlot(options(data.length - 1, format, box.current.clientWidth, setCursor), data, box.current);
    const observer = new ResizeObserver(([entry]) => plot.setSize({ width: entry.contentRect.width, height: HEIGHT }));
    observer.observe(box.current);
    chart.current = plot;
    return () => {
      observer.disconnect();
      plot.destroy();
    };
  }, [data.length]);
  useLayoutEffect(() => chart.current.setData(data), [data]);
  const values = data
    .slice(1)
    .map((line) => (cursor === null ? line.slice(-5).findLast((value) => value !== null) : line[cursor]) ?? null);
  return html`<div class="row readout">
      <h3 class="grow">${title}</h3>
      ${values.map((value, place) => value !== null && html`<span style=${{ color: colorOf(place) }}>
        ${format(value)}
      </span>`)}
    </div>
    <div ref=${box} role="img" aria-label=${title}></div>`;
}

function options(lines, format, width, onCursor) {
  const axis = {
    stroke: "#7d8696",
    font: "11px system-ui",
    grid: { stroke: "#8882", width: 1 },
    ticks: { show: false },
  };
  // A value without neighbors has no line, so it gets a point.
  const lone = ({ data }, line) =>
    data[line].flatMap((value, at, all) => (value !== null && all[at - 1] == null && all[at + 1] == null ? [at] : []));
  const line = (_, place) => ({
    stroke: colorOf(place),
    width: 1.5,
    points: { show: false, filter: lone, size: 4, fill: colorOf(place) },
  });
  return {
    width,
    height: HEIGHT,
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: "load" } },
    hooks: { setCursor: [(plot) => onCursor(plot.cursor.idx ?? null)] },
    scales: { y: { range: (_plot, _min, max) => [0, (max || 2) * 1.1] } },
    series: [{}, ...Array.from({ length: lines }, line)],
    axes: [
      { ...axis, size: 26, space: 70, values: (_, times) => times.map(clock) },
      { ...axis, size: 54, space: 24, values: (_, values) => values.map(format) },
    ],
  };
}
