// The picture of the cluster: nodes in a ring, their links, and the messages in flight.

import { drawCallouts, jointGroups, overlay, underlay } from "./callouts.js";
import { $, h, reconcile, redraw, set, setText, svg, termClass } from "./dom.js";
import { along, arrange, places, RADIUS, TIMER_RADIUS, translate, WIDTH } from "./geometry.js";

/** The name and the sign of each kind of message. */
const KINDS = {
  beat: ["heartbeat"],
  append: ["AppendEntries", "2"],
  prevote: ["pre-vote", "?"],
  vote: ["RequestVote", "V"],
  yes: ["accepted", "✓"],
  no: ["rejected", "✕"],
  snapshot: ["InstallSnapshot", "S"],
};
const [links, packets, nodes] = [svg("g", {}), svg("g", {}), svg("g", {})];
/** The height at which the picture has the shape of its place on the screen. */
let fittingHeight = 400;

export function setUpRing(player) {
  $("ring").append(underlay, links, nodes, packets, overlay);
  new ResizeObserver(() => {
    const box = $("ring").getBoundingClientRect();
    fittingHeight = Math.round(Math.min(440, (WIDTH * box.height) / box.width));
    for (const part of [drawRing, drawMotion, drawCallouts]) part(player);
  }).observe($("picture"));
  const item = (name, shape, kind) =>
    h(
      "li",
      ["append", "snapshot"].includes(kind) ? { "data-panel": "logs" } : {},
      svg("svg", { viewBox: "-11 -11 22 22", "aria-hidden": true }, shape),
      name,
    );
  $("message-legend").append(
    item("election timer", svg("circle", { class: "timer", r: 8, "stroke-dasharray": "36 99" })),
    ...Object.entries(KINDS).map(([kind, [name]]) => item(name, glyph({ kind }), kind)),
  );
}

/** Draws the nodes and the links. */
export function drawRing(player) {
  const { state, selection } = player;
  const ids = state.nodes.map(({ id }) => id);
  const height = Math.max(fittingHeight, ids.length > 3 ? 345 : 290);
  set($("ring"), { viewBox: `0 0 ${WIDTH} ${height}` });
  arrange(ids, height);
  $("stage").classList.toggle("without-log", isBeforeLog(player));
  const pairs = isAlone(player) ? [] : ids.flatMap((a) => ids.filter((b) => a < b).map((b) => [a, b]));
  reconcile(
    links,
    pairs,
    (link) => `${link}/${ids}/${height}`,
    (link) => createLink(player, link),
    (element, link) => {
      const isCut = state.cuts.some((cut) => `${cut}` === `${link}`);
      set(element, {
        class: isCut ? "link cut" : "link",
        "aria-pressed": `${selection.link}` === `${link}`,
        "aria-label": `Link n${link[0]} to n${link[1]}${isCut ? ", cut" : ""}`,
      });
    },
  );
  reconcile(
    nodes,
    state.nodes,
    ({ id }) => id,
    (node) => createNode(player, node),
    (element, node) => {
      set(element, { "aria-pressed": selection.node === node.id });
      updateNode(element, node, player);
    },
  );
}

/** Draws the timers and the messages. */
export function drawMotion(player) {
  const { motion, selection, playing } = player;
  motion.timers.forEach((left, place) => {
    set(nodes.children[place].querySelector(".timer"), { "stroke-dasharray": `${left ?? 0} 1000` });
  });
  const visible = motion.packets.filter(({ from, to }) => places.has(from) && places.has(to));
  reconcile(
    packets,
    visible,
    ({ id, text }) => id + text,
    (packet) => createPacket(player, packet),
    (element, packet) => {
      set(element, {
        transform: translate(along(packet.from, packet.to, packet.progress / 1000, 10)),
        tabindex: playing ? -1 : 0,
        "aria-pressed": selection.packet === packet.id,
      });
    },
  );
}

/** True if each node keeps its keys by itself, so that roles and terms mean nothing. */
const isAlone = (player) =>
  player.timeline.script.bug === "raft" || player.program?.hasRoles === false || isBeforeLog(player);

/** True until the lesson on state machine replication introduces the log. */
const isBeforeLog = ({ panels }) => panels.has("machines") && !panels.has("logs");

function selectable(player, selection) {
  return {
    role: "button",
    tabindex: 0,
    onclick: () => player.select(selection),
    onkeydown: (event) => {
      if (event.key !== "Enter" && event.key !== " ") return;
      event.preventDefault();
      player.select(selection);
      $("inspector").focus();
    },
  };
}

function createLink(player, link) {
  const [a, b] = link.map((id) => places.get(id));
  const ends = { x1: a.x, y1: a.y, x2: b.x, y2: b.y };
  const transform = translate(along(...link, 0.5));
  return svg(
    "g",
    selectable(player, { link }),
    svg("line", { class: "reach", ...ends }),
    svg("line", { class: "wire", ...ends }),
    svg("path", { class: "gap", d: "M-6 -6 6 6M-6 6 6 -6", transform }),
  );
}

function createNode(player, { id }) {
  return svg(
    "g",
    selectable(player, { node: id }),
    svg("circle", { class: "halo", r: TIMER_RADIUS + 6 }),
    svg("circle", { class: "timer", r: TIMER_RADIUS, pathLength: 1000, transform: "rotate(-90)" }),
    svg("circle", { class: "body", r: RADIUS }),
    svg("text", { class: "name", y: -11 }, `n${id}`),
    svg("text", { class: "role", y: 6 }),
    svg("text", { class: "term", y: 23 }),
    svg("text", { class: "label" }),
  );
}

function updateNode(element, node, player) {
  const place = places.get(node.id);
  const replica = player.state.machines?.replicas.find(({ id }) => id === node.id);
  const showsValue = replica || player.program?.mode === "tour" || isAlone(player);
  const plainRole = replica ? "replica" : "server";
  const role = isAlone(player) && node.up ? plainRole : node.role;
  const value = replica ? String(replica.value) : node.keys?.match(/\bx=(\w{1,4})\b/)?.[1];
  // Without Raft the color tells the values apart.
  const color = termClass(isAlone(player) ? Number(value) || 1 : node.term);
  set(element, {
    class: `node ${node.up ? role : "down"} ${color}`,
    transform: translate(place),
    "aria-label": `n${node.id}, ${role}, term ${node.term}`,
  });
  setText(element.querySelector(".role"), role);
  setText(element.querySelector(".term"), showsValue ? (value ? `x=${value}` : "") : `term ${node.term}`);
  const words = showsValue ? "" : label(node, player);
  const group = words.match(/^(old|new) voter/)?.[1] ?? "";
  setText(element.querySelector(".label"), words);
  set(element.querySelector(".label"), { class: `label ${group}`, y: place.y < 100 ? -54 : 63 });
}

/** The words beside a node: its group in a joint change, its count of votes, its faults, or its vote. */
function label(node, { state, program }) {
  const [isOld, isNew] = jointGroups(state)?.map((ids) => ids.includes(node.id)) ?? [];
  if (isOld || isNew) return isOld && isNew ? "old and new" : isOld ? "old voter" : "new voter";
  const ballot = state.tallies.find((tally) => tally.node === node.id && tally.kind !== "copies" && !tally.decided);
  if (ballot) {
    const { seats } = ballot.groups[0];
    return `${seats.filter(([, answer]) => answer).length} of ${seats.length} ${ballot.kind}`;
  }
  const faults = [node.disk > 40 && "slow disk", node.clock !== 100 && `clock ${node.clock}%`];
  return faults.filter(Boolean).join(", ") || (node.vote && !program ? `voted for n${node.vote}` : "");
}

function createPacket(player, packet) {
  const selection = { packet: packet.id };
  return svg(
    "g",
    // A moving message is gone before a click is complete.
    { class: "packet", ...selectable(player, selection), onpointerdown: () => player.select(selection) },
    svg("title", {}, `Message from n${packet.from} to n${packet.to}: ${packet.meaning}`),
    svg("circle", { class: "halo", r: 16 }),
    glyph(packet),
  );
}

function glyph({ kind, entry }) {
  const sign = String(entry?.[0] ?? KINDS[kind]?.[1] ?? (kind === "closed" ? "closed" : ""));
  const width = 13 + 7 * sign.length;
  const shape = ["append", "snapshot", "closed"].includes(kind)
    ? svg("rect", { x: -width / 2, y: -10, width, height: 20, rx: 4 })
    : svg("circle", { r: sign ? 10 : 5 });
  return svg(
    "g",
    { class: `glyph ${kind} ${termClass(entry?.[1] ?? 1)}` },
    shape,
    sign && svg("text", { y: 4.5 }, sign),
  );
}

/** Says in one line how the cluster is doing. */
export function drawVerdict({ state }) {
  const leader = state.nodes.find(({ id }) => id === state.leader);
  const broken = state.violations.map(([name]) => name).join(", ");
  const text = leader ? `n${leader.id} is leader in term ${leader.term}` : "No leader";
  redraw($("verdict"), [text, broken], () => [
    h("strong", {}, text),
    h("span", { class: broken ? "bad" : "good" }, broken ? `Violated: ${broken}` : "No safety violations"),
  ]);
}
