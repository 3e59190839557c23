// What the picture says beside the nodes: the client with its calls, the latest refusal, and the groups of a joint change.

import { redraw, svg } from "./dom.js";
import { lineTo, outline, places, WIDTH } from "./geometry.js";

/** The virtual time for which an answer or a refusal stays in the picture. */
const SHOWN_FOR = 900;
const CARD_WIDTH = 196;
const LINE_HEIGHT = 18;
const LINE_LENGTH = 24;

/** The layer below the nodes, and that above them. */
export const [underlay, overlay] = [svg("g", {}), svg("g", { id: "callouts" })];

export function drawCallouts({ state, motion: { now }, panels, program, beginning }) {
  const isRecent = (time) => now - time < SHOWN_FOR;
  const known = state.calls.filter(([node, , , , time]) => places.has(node) && time > beginning);
  const current = known.filter(([, , stage, , time]) => stage === "waiting" || isRecent(time));
  const calls = batch(known).slice(places.size > 3 ? -1 : -3);
  const lines = calls.filter((call) => current.includes(call));
  const refusers = state.nodes.filter(({ refusal }) => refusal && refusal[0] > beginning && isRecent(refusal[0]));
  const refuser = program?.mode === "tour" ? undefined : refusers.sort((a, b) => a.refusal[0] - b.refusal[0]).at(-1);
  const hasClient = panels.has("client") || calls.length > 0;
  const joint = jointGroups(state);

  redraw(underlay, [[...places], joint, lines, refuser?.id], () => [
    joint?.map((ids, number) =>
      svg("path", { class: number ? "hull new" : "hull old", d: outline(ids, 49 + 5 * number) }),
    ),
    lines.map(([node, , stage]) => svg("line", { class: `call ${stage}`, ...lineTo(node, CARD_WIDTH / 2, 24) })),
    refuser && svg("line", { class: "pointer", ...lineTo(refuser.id, WIDTH - 90, 30) }),
  ]);
  redraw(overlay, [hasClient, calls, refuser?.id, refuser?.refusal], () => [
    hasClient && card("client", 2, "Client", calls.length > 0 ? calls.map(describe) : ["no request yet"]),
    refuser && refusal(refuser),
  ]);
}

/** The old and the new voters, if the leader is in a joint phase. Without a leader, any node's will do. */
export function jointGroups({ nodes, leader }) {
  return nodes.find(({ id, joint }) => (leader ? id === leader : joint))?.joint;
}

/** The last call, with those just before it that made the same request at other nodes. */
function batch(calls) {
  const found = [];
  for (const call of calls.toReversed()) {
    if (found.some(([node, request]) => node === call[0] || request !== call[1])) break;
    found.unshift(call);
  }
  return found;
}

function describe([node, request, stage, answer]) {
  const asked = request.replace(/^put (\S+) /, "write $1=").replace(/^get (\S+).*/, "read $1");
  const outcome = { waiting: "…", refused: "rejected", unknown: "no reply" }[stage] ?? answer.replace(/ \(.*\)$/, "");
  const shown = shorten(outcome, 10);
  return [`n${node} ${shorten(asked, LINE_LENGTH - 5 - shown.length)}: `, svg("tspan", { class: stage }, shown)];
}

const shorten = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);
const cardHeight = (lines) => 12 + lines * LINE_HEIGHT;

function refusal({ id, refusal: [, to, reason] }) {
  const lines = reason.match(new RegExp(`\\S.{0,${LINE_LENGTH - 1}}(?=\\s|$)`, "g"));
  return card("refusal", WIDTH - CARD_WIDTH - 2, `n${id} rejects n${to}`, lines);
}

function card(kind, x, heading, lines) {
  const text = (line, number) => svg("text", { x: x + 9, y: 21 + number * LINE_HEIGHT }, line);
  return svg(
    "g",
    { class: `card ${kind}` },
    svg("rect", { x, y: 2, width: CARD_WIDTH, height: cardHeight(1 + lines.length) - 2, rx: 9 }),
    [heading, ...lines].map(text),
  );
}
