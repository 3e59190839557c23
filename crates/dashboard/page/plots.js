// Throughput and latency over time, with a line for each member.

import { clock, millis, number, size } from "./format.js";
import { feed, useFeed } from "./reports.js";
import { Choice, html, useLayoutEffect, useRef, useState } from "./ui.js";

const COLORS = ["#4c7be8", "#c9740a", "#139a82", "#a060d8", "#d0578f", "#74900f", "#1d93b8"];
const SECONDS = samples(1, 900, 2000);
const MINUTES = samples(60, 1440, 20_000);
/** The source of each span, and its number of points. */
const SPANS = { "1 min": [SECONDS, 60], "15 min": [SECONDS, 900], "3 h": [MINUTES, 180], "1 day": [MINUTES, 1440] };
/** Places in a summary, after its count. */
const PERCENTILES = { median: 1, p99: 2 };
const KINDS = { writes: "Write", reads: "Read", syncs: "Disk sync" };
const HEIGHT = 140;
const FONT = "11px system-ui";

export const colorOf = (place) => (place < 0 ? "gray" : COLORS[place % COLORS.length]);

/** The feed of samples that are `step` seconds apart. Only new ones are asked for. */
function samples(step, kept, millis) {
  const request = (old) => ({ step, since: Math.min(old?.samples.at(-1)?.time ?? 0, old?.now ?? 0) });
  const merge = (old, answer) => {
    const earlier = old?.samples.filter(({ time }) => time < request(old).since) ?? [];
    return { ...answer, samples: [...earlier, ...answer.samples].slice(-kept) };
  };
  return { step, ...feed("load", millis, request, merge) };
}

export function Plots({ members }) {
  const [span, setSpan] = useState("1 min");
  const [percentile, setPercentile] = useState("p99");
  const [source, points] = SPANS[span];
  const { reports } = useFeed(source, members);
  const slotOf = (time) => Math.floor(time / source.step);
  // The plots stand still when no member answers any more.
  const newest = Math.max(...reports.map(({ now, skew }) => now + skew));
  const last = slotOf(reports.length > 0 ? newest : Date.now() / 1000);
  const slots = Array.from({ length: points }, (_, place) => last - points + place + 1);
  const lines = members.map((member) => {
    const report = reports.find(({ id }) => id === member.id);
    const bySlot = new Map(report?.samples.map((sample) => [slotOf(sample.time + report.skew), sample]));
    return slots.map((slot) => bySlot.get(slot));
  });
  const plot = (title, pick, format) => {
    const values = lines.map((line) => line.map((sample) => (sample ? pick(sample) : null)));
    return html`<${Plot} title=${title} data=${[slots.map((slot) => slot * source.step), ...values]} format=${format} />`;
  };
  const rate = (value) => number(Number(value.toPrecision(3)));
  const latency = (summary) => (summary[0] > 0 ? summary[PERCENTILES[percentile]] / 1000 : null);
  return html`<div class="row">
      <h2>Load</h2>
      <div class="row grow legend">
        ${members.map(({ name }, place) => html`<span class="dot" style=${{ "--tone": colorOf(place) }}>
          ${name}
        </span>`)}
      </div>
      <${Choice} options=${Object.keys(PERCENTILES)} value=${percentile} onChange=${setPercentile} />
      <${Choice} options=${Object.keys(SPANS)} value=${span} onChange=${setSpan} />
    </div>
    <div class="plots">
      ${Object.entries(KINDS).map(
        ([kind, name]) => html`<section class="card">
        ${plot(`${name}s per second`, (sample) => sample[kind][0] / sample.seconds, rate)}
        ${plot(`${name} latency`, (sample) => latency(sample[kind]), millis)}
      </section>`,
      )}
      <section class="card">${plot("Database size", (sample) => sample.sizeBytes, size)}</section>
      <section class="card">${plot("Client traffic per second", (sample) => sample.trafficBytes / sample.seconds, size)}</section>
      <section class="card">${plot("Memory usage", (sample) => sample.memoryBytes, size)}</section>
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
      ${values.map((value, place) => value !== null && html`<span class="dot" style=${{ "--tone": colorOf(place) }}>
        ${format(value)}
      </span>`)}
    </div>
    <div ref=${box} class="muted" role="img" aria-label=${title}></div>`;
}

function textWidth(text) {
  textWidth.context ??= Object.assign(document.createElement("canvas").getContext("2d"), { font: FONT });
  return Math.ceil(textWidth.context.measureText(text).width);
}

function options(lines, format, width, onCursor) {
  const axis = {
    // A canvas cannot use CSS variables, so the labels take the color that the plot inherits.
    stroke: (plot) => getComputedStyle(plot.root).color,
    font: FONT,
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
  const widest = (_, labels) => 14 + Math.max(20, ...(labels ?? []).map(textWidth));
  const timeLabels = (_, times) => times.map((time) => clock(time).slice(0, times[1] - times[0] < 60 ? 8 : 5));
  return {
    // The labels at the ends reach beyond their ticks.
    padding: [8, 24, 0, 0],
    width,
    height: HEIGHT,
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: "load" } },
    hooks: { setCursor: [(plot) => onCursor(plot.cursor.idx ?? null)] },
    scales: { y: { range: (_plot, _min, max) => [0, (max || 2) * 1.1] } },
    series: [{}, ...Array.from({ length: lines }, line)],
    axes: [
      { ...axis, size: 26, space: 70, values: timeLabels },
      { ...axis, size: widest, space: 24, values: (_, values) => values.map(format) },
    ],
  };
}
