// The state machine of each replica, in the lesson on state machine replication.

import { $, button, h, redraw, set, setText } from "./dom.js";

const COLORS = { equal: "good", reordered: "bad", nondeterministic: "bad" };

export function drawMachines({ state: { machines } }) {
  if (!machines) return;
  const column = ({ id, value, history }) =>
    h(
      "div",
      { class: "replica" },
      h("strong", {}, `n${id}: x=${value}`),
      h(
        "ol",
        { "aria-label": `Commands applied by n${id}` },
        history.map((line) => h("li", {}, line)),
      ),
    );
  redraw($("replicas"), machines.replicas, () => machines.replicas.map(column));
  set($("comparison"), { class: COLORS[machines.comparison] ?? "muted" });
  setText($("comparison"), machines.description);
}

/** The label, the command and the kind of each action on a replica. */
export const machineCommands = (id) => [
  ...["increment", "double"].map((name) => [`Apply ${name}`, `n${id} apply ${name}`, "apply"]),
  ...["increment", "double", "random"].map((name) => [`Propose ${name}`, `n${id} propose ${name}`, "propose"]),
];

/** The buttons of a challenge: one row per replica, or only the leader's if commands go through the log. */
export function machineButtons(player) {
  const { state, step } = player;
  const ids = step.moves.includes("apply") ? state.nodes.map(({ id }) => id) : [state.leader];
  const row = (id) =>
    h(
      "div",
      { class: "actions", role: "group", "aria-label": `Commands for n${id}` },
      ids.length > 1 && h("strong", {}, `n${id}`),
      machineCommands(id)
        .filter(([, , kind]) => step.moves.includes(kind))
        .map(([label, line]) => button(label.replace("Apply ", ""), () => player.command(line), { title: line })),
    );
  return ids.map(row);
}
