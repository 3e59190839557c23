// The selected node, link or message: its facts, and a button for each command that applies to it.

import { $, button, h, redraw, set } from "./dom.js";
import { machineCommands } from "./machines.js";

// Facts change often. The buttons are apart from them, so that no click is lost.
const [heading, facts, actions] = [h("h2", {}), h("div", { class: "facts" }), h("div", { class: "actions" })];
/** The selection for which the reader has asked to see all moves. */
let unfolded;

export function drawInspector(player) {
  if (!heading.isConnected) $("inspector").append(heading, actions, facts);
  const selected = ofNode(player) ?? ofLink(player) ?? ofPacket(player);
  const { title, lines, commands: usual } = selected ?? ofCluster(player);
  const commands = player.state.machines ? machineCommands(player.selection.node ?? 1) : usual;
  const isFolded = player.isFocused && player.selection.node && unfolded !== player.selection && player.step;
  const offered = commands.filter((command) => command && (!isFolded || player.step.moves.includes(command[2])));
  const unfold = () => {
    unfolded = player.selection;
    drawInspector(player);
  };
  set($("inspector"), { class: selected ? "panel open" : "panel" });
  redraw(heading, title, () => [title, selected && button("✕", () => player.select({}), { "aria-label": "Deselect" })]);
  redraw(facts, [lines, !isFolded], () => !isFolded && lines.map((line) => line && h("p", {}, line)));
  redraw(actions, [offered, !isFolded], () => [
    offered.map(([label, line]) => button(label, () => player.command(line), { title: line })),
    isFolded && button("More…", unfold, { class: "muted" }),
  ]);
  if (selected && player.isFocused) placeBesideSelection();
}

function placeBesideSelection() {
  const shape = $("ring").querySelector('[aria-pressed="true"] :is(.halo, .gap)');
  if (!shape) return;
  const [{ right, left, top, bottom }, { offsetWidth, offsetHeight, style }] = [
    shape.getBoundingClientRect(),
    $("inspector"),
  ];
  const beside = [right + 8, left - offsetWidth - 8].find((x) => x > 0 && x + offsetWidth < innerWidth);
  style.setProperty("--left", `${beside ?? (innerWidth - offsetWidth) / 2}px`);
  style.setProperty("--top", `${Math.min(beside ? top : bottom + 4, innerHeight - offsetHeight - 8)}px`);
}

const nextValue = ({ timeline }) => 1 + timeline.script.commands.filter(([, line]) => line.includes("put x")).length;

function ofCluster(player) {
  const { state } = player;
  return {
    title: "Cluster",
    lines: ["Select a node, a link or a message to act on it.", `Acknowledged writes: ${state.acknowledged}`],
    commands: [
      ["Write x", `put x ${nextValue(player)}`],
      ["Read x", "get x"],
      ["Add a member", "add"],
      state.load ? ["Stop load", "load 0"] : ["Start load", "load 5"],
      state.chaos ? ["Stop chaos", "chaos off"] : ["Start chaos", "chaos on"],
      ["Restore all links", "heal"],
    ],
  };
}

/** Lessons match on commands that name the lower ID first. */
const linkCommand = (a, b) => `link n${Math.min(a, b)} n${Math.max(a, b)}`;

function ofNode(player) {
  const { state, selection } = player;
  const node = state.nodes.find(({ id }) => id === selection.node);
  if (!node) return null;
  const name = `n${node.id}`;
  const cuts = state.cuts.filter((cut) => cut.includes(node.id));
  const unreachable = cuts.map((cut) => cut.find((id) => id !== node.id)).sort((a, b) => a - b);
  const follows = node.up && node.role !== "leader";
  return {
    title: `Node ${name}`,
    lines: [
      `Last synced index: ${node.durable}, commit index: ${node.commit}`,
      node.matches.length > 0 && `Match index: ${node.matches.map(([id, index]) => `n${id}=${index}`).join(", ")}`,
      node.up && `Keys: ${node.keys}`,
      node.members,
    ],
    commands: [
      node.up ? ["Stop", `stop ${name}`, "stop"] : ["Start", `start ${name}`, "stop"],
      cuts.length < state.nodes.length - 1 && ["Isolate", `isolate ${name}`, "isolate"],
      ...unreachable.map((id) => [`Connect to n${id}`, linkCommand(node.id, id), "isolate"]),
      cuts.length > 1 && ["Connect to all nodes", `heal ${name}`, "isolate"],
      node.up && ["Write x", `${name} put x ${nextValue(player)}`, "put"],
      node.up && ["Read x", `${name} get x`, "get"],
      node.up && ["Read x locally", `${name} get x --consistency=s`, "local"],
      node.up && ["Kill process", `kill ${name}`],
      node.role === "killed" && ["Cut power", `stop ${name}`],
      follows && ["Time out", `timeout ${name}`],
      follows && ["Make leader", `transfer ${name}`],
      node.disk === 40 ? ["Slow disk", `disk ${name} 600`] : ["Normal disk", `disk ${name} 40`],
      node.clock === 100 ? ["Slow clock", `clock ${name} 10`] : ["Normal clock", `clock ${name} 100`],
      node.clock === 100 && ["Fast clock", `clock ${name} 400`],
      node.up && ["Snapshot", `snapshot ${name}`, "snapshot"],
      ["Wipe disk", `wipe ${name}`],
      ["Replace", `replace ${name}`, "replace"],
      ["Remove", `remove ${name}`, "remove"],
      player.isFocused && ["Add a member", "add", "remove"],
    ],
  };
}

function ofLink({ state, selection: { link } }) {
  if (!link) return null;
  const ends = `n${link[0]} n${link[1]}`;
  const isCut = state.cuts.some((cut) => `${cut}` === `${link}`);
  return {
    title: `Link ${ends}`,
    lines: [isCut ? "This link is cut and drops all messages." : "This link delivers messages in both directions."],
    commands: [isCut ? ["Restore", `link ${ends}`] : ["Cut", `cut ${ends}`]],
  };
}

function ofPacket({ motion, selection }) {
  const packet = motion.packets.find(({ id }) => id === selection.packet);
  if (!packet) return null;
  return {
    title: `Message ${packet.id}, n${packet.from} to n${packet.to}`,
    lines: [packet.meaning, packet.text],
    commands: [
      ["Drop", `drop ${packet.id}`],
      ["Delay", `delay ${packet.id} 500`],
      ["Duplicate", `duplicate ${packet.id}`],
    ],
  };
}
