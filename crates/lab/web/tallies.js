// Votes and copies, counted towards a majority. A joint change has two counts in each row.

import { $, h, redraw, termClass } from "./dom.js";

const MOST_ROWS = 2;

export function drawTallies({ state, panels }) {
  const termOf = (tally) => state.nodes.find(({ id }) => id === tally.node).term;
  const wanted = state.tallies.filter(({ kind }) => panels.has(kind === "copies" ? "copies" : "votes"));
  // Open questions come first. A node that only asks for pre-votes must not hide a leader's count.
  const rank = ({ kind, decided }) => (kind === "copies" ? 0 : kind === "votes" ? 1 : 3) + (decided ? 1.5 : 0);
  const rows = wanted.sort((a, b) => rank(a) - rank(b) || termOf(b) - termOf(a)).slice(0, MOST_ROWS);
  redraw($("tallies"), rows, () => rows.map(row));
}

/** Words that are left out where the row is narrow. */
const optional = (text) => h("span", { class: "optional" }, text);

function row({ kind, term, title, groups, decided, result }) {
  // The result adds nothing if a single count is visibly short of its quorum.
  const isPlain = groups.length === 1 && groups[0].seats.filter(([, answer]) => answer).length < groups[0].needed;
  return h(
    "li",
    { class: `tally ${kind} ${termClass(term)}` },
    h(
      "strong",
      {},
      title.split(/(^Copies of )/).map((part, place) => (place === 1 ? optional(part) : part)),
    ),
    groups.map(group),
    h("span", { class: decided ? "result good" : isPlain ? "result optional" : "result" }, result),
  );
}

/** The seats with a yes come first, so that they fill the row up to the mark of the majority. */
function group({ name, needed, seats }) {
  const order = (answer) => [true, null, false].indexOf(answer);
  const count = seats.filter(([, answer]) => answer).length;
  const seat = ([id, answer], place) => [
    h("i", { class: ["yes", "silent", "no"][order(answer)] }, `n${id}${["✓", "", "✕"][order(answer)]}`),
    place + 1 === needed && h("b", { title: "Quorum threshold" }),
  ];
  return h(
    "span",
    { class: `group ${name}` },
    name && h("em", {}, name),
    seats.toSorted((a, b) => order(a[1]) - order(b[1])).map(seat),
    h("span", { class: count >= needed ? "good" : "" }, `${count} of ${seats.length}`, optional(`, needs ${needed}`)),
  );
}
