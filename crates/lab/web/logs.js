// The logs of all nodes, one below the other and aligned by index.

import { $, h, reconcile, redraw, set, termClass } from "./dom.js";

const COLUMN_WIDTH = 48;
const WORDS = { unsynced: "not synced", stored: "on disk, above this node's commit index", committed: "committed" };
let columns = 8;

export function setUpLogs(player) {
  set($("logs"), { role: "table", "aria-label": "Log entries by node and index" });
  new ResizeObserver(([{ contentRect }]) => {
    columns = Math.max(4, Math.min(24, Math.floor((contentRect.width - 40) / COLUMN_WIDTH)));
    drawLogs(player);
  }).observe($("logs"));
}

export function drawLogs({ state, selection, panels }) {
  // The window ends with the longest log, unless the selected node would then show nothing.
  const leader = panels.has("next") ? state.nodes.find(({ id }) => id === state.leader) : undefined;
  const longest = Math.max(...state.nodes.map(lastIndex), leader ? lastIndex(leader) + 1 : 0);
  const behind = state.nodes.find((node) => node.id === selection.node && lastIndex(node) <= longest - columns);
  const first = Math.max(1, (behind ? lastIndex(behind) : longest) - columns + 1);
  const indexes = Array.from({ length: columns }, (_, column) => first + column);
  const createRow = () => h("div", { role: "row" });
  reconcile(
    $("logs"),
    [null, ...state.nodes],
    (node) => node?.id,
    createRow,
    (row, node) => {
      set(row, { class: node?.up === false ? "down" : "" });
      const createCell = (index) => {
        if (!node) return h("div", { role: "columnheader" }, index || "index");
        return index ? h("div", { role: "cell" }) : h("div", { role: "rowheader" }, `n${node.id}`);
      };
      reconcile(row, [0, ...indexes], String, createCell, (cell, index) => {
        if (node && index) drawCell(cell, node, index, first);
        if (node && index) drawMark(cell, leader, node, index);
      });
    },
  );
}

const lastIndex = (node) => node.log.at(-1)?.[0] ?? node.base;

function drawCell(cell, node, index, first) {
  const entry = node.log.find(([at]) => at === index);
  if (!entry) {
    const text = placeholder(node, index, first);
    set(cell, { class: index <= node.base ? "blank compacted" : "blank", title: "", "aria-label": text });
    redraw(cell, text, () => text);
    return;
  }
  const [, term, content] = entry;
  const stage = index > node.durable ? "unsynced" : index > node.commit ? "stored" : "committed";
  const title = `Entry ${index} from term ${term}, ${content}: ${WORDS[stage]}`;
  set(cell, { class: `entry ${stage} ${termClass(term)}`, title, "aria-label": title });
  redraw(cell, entry, () => [h("b", {}, content), h("small", {}, `term ${term}`)]);
}

/** Marks the leader's next index for a follower and, until it has caught up, those that it has refused. */
function drawMark(cell, leader, node, index) {
  const [, match, next, refused] = leader?.matches.find(([id]) => id === node.id) ?? [];
  const wasRefused = refused?.includes(index) && match < lastIndex(leader);
  set(cell, { "data-mark": index === next ? "▲ next" : wasRefused ? "← rejected" : "" });
}

function placeholder(node, index, first) {
  if (index <= node.base) return "snapshot";
  if (index <= lastIndex(node)) return "…";
  return index === first && first > 1 ? `ends at ${lastIndex(node)}` : "";
}
