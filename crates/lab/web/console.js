// The console with the calls of clients, and the list of events.

import { showHelp } from "./controls.js";
import { $, button, h, reconcile, redraw, seconds } from "./dom.js";

const REQUEST = /^(put|get|del|watch|txn|compact) /;

export function setUpConsole(player) {
  const [input, typed] = [$("line"), []];
  let recalled = 0;
  $("console").onsubmit = (event) => {
    event.preventDefault();
    const line = input.value.trim();
    const node = REQUEST.test(line) ? $("at").value : "";
    if (line === "help") showHelp(player);
    else if (!player.command(`${node} ${line}`.trim())) return;
    recalled = typed.push(line);
    input.value = "";
  };
  input.onkeydown = (event) => {
    const move = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!move) return;
    event.preventDefault();
    recalled = Math.max(0, Math.min(typed.length, recalled + move));
    input.value = typed[recalled] ?? "";
  };
}

export function drawConsole({ state }) {
  const [names, chosen] = [state.nodes.map(({ id }) => `n${id}`), $("at").value];
  const options = () => [h("option", { value: "" }, "leader"), names.map((name) => h("option", {}, name))];
  if (redraw($("at"), names, options) && names.includes(chosen)) $("at").value = chosen;

  const call = ([node, request, stage, answer]) => [
    `n${node}> ${request} `,
    h("span", { class: `answer-${stage}` }, answer),
  ];
  const hint = () => h("li", { class: "muted" }, "put, get, del, watch, txn … or help");
  const lines = () => (state.console.length > 0 ? state.console.map((line) => h("li", {}, call(line))) : hint());
  if (redraw($("calls"), state.console, lines)) $("calls").scrollTop = $("calls").scrollHeight;
}

export function drawStory(player) {
  const create = ([, time, topic, text]) => {
    const go = () => player.travel((timeline) => timeline.seek(time));
    // The keyboard has its own keys for time, so Tab skips this long list.
    return h("li", { class: topic }, button([h("time", {}, seconds(time)), h("span", {}, text)], go, { tabindex: -1 }));
  };
  reconcile($("story"), [...player.state.notes].reverse(), String, create);
}
