// The picture of the cluster: nodes in a ring, their links, and the messages in flight.

import { $, h, reconcile, redraw, set, setText, svg, termClass } from "./dom.js";

const RADIUS = 39;
const TIMER_RADIUS = RADIUS + 6;
/** The name and the sign of each kind of message. */
const KINDS = {
  beat: ["heartbeat"],
  append: ["entry", "2"],
  prevote: ["pre-vote", "?"],
  vote: ["vote", "V"],
  yes: ["yes", "✓"],
  no: ["no", "✕"],
  snapshot: ["snapshot", "S"],
};
const [links, packets, nodes] = [svg("g", {}), svg("g", {}), svg("g", {})];
let places;

export function setUpRing() {
  $("ring").append(links, nodes, packets);
  const item = (name, ...shape) =>
    h("li", {}, svg("svg", { viewBox: "-11 -11 22 22", "aria-hidden": true }, shape), name);
  $("message-legend").append(
    item("election timer", svg("circle", { class: "timer", r: 8, "stroke-dasharray": "36 99" })),
    ...Object.entries(KINDS).map(([kind, [name]]) => item(name, glyph({ kind }))),
  );
}

/** Draws the nodes and the links. */
export function drawRing(player) {
  const { state, selection } = player;
  const ids = state.nodes.map(({ id }) => id);
  places = new Map(ids.map((id, place) => [id, position(place, ids.length)]));
  const pairs = ids.flatMap((a) => ids.filter((b) => a < b).map((b) => [a, b]));
  reconcile(
    links,
    pairs,
    (link) => `${link}/${ids}`,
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
      updateNode(element, node);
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

/** Spreads the ring over the whole height, whatever the number of nodes. */
function position(place, count) {
  const angle = (at) => (2 * Math.PI * at) / count;
  const depth = (at) => 1 - Math.cos(angle(at));
  return { x: 260 + 198 * Math.sin(angle(place)), y: 68 + (262 * depth(place)) / depth(Math.floor(count / 2)) };
}

/** A point between the rims of two nodes, `aside` to the right of their link. */
function along(from, to, part, aside = 0) {
  const [a, b] = [places.get(from), places.get(to)];
  const length = Math.hypot(b.x - a.x, b.y - a.y);
  const [dx, dy] = [(b.x - a.x) / length, (b.y - a.y) / length];
  const rim = TIMER_RADIUS + 7;
  const way = rim + part * (length - 2 * rim);
  return { x: a.x + dx * way - dy * aside, y: a.y + dy * way + dx * aside };
}

const translate = ({ x, y }) => `translate(${x.toFixed(1)} ${y.toFixed(1)})`;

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
    svg("text", { class: "remark" }),
  );
}

function updateNode(element, node) {
  const place = places.get(node.id);
  const remarks = [node.disk > 40 && "slow disk", node.clock !== 100 && `clock ${node.clock}%`];
  const remark = remarks.filter(Boolean).join(", ") || (node.vote ? `voted for n${node.vote}` : "");
  set(element, {
    class: `node ${node.up ? node.role : "down"} ${termClass(node.term)}`,
    transform: translate(place),
    "aria-label": `n${node.id}, ${node.role}, term ${node.term}`,
  });
  setText(element.querySelector(".role"), node.role);
  setText(element.querySelector(".term"), `term ${node.term}`);
  setText(element.querySelector(".remark"), remark);
  set(element.querySelector(".remark"), { y: place.y < 190 ? -54 : 63 });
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
  const sign = String(entry?.[0] ?? KINDS[kind]?.[1] ?? "");
  const width = 13 + 7 * sign.length;
  const shape =
    kind === "append" || kind === "snapshot"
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
  const text = leader ? `n${leader.id} leads term ${leader.term}` : "No leader";
  redraw($("verdict"), [text, broken], () => [
    h("strong", {}, text),
    h("span", { class: broken ? "bad" : "good" }, broken ? `Broken: ${broken}` : "No promise broken"),
  ]);
}
