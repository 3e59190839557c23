// The bars at the top and the bottom, their dialogs, and the keyboard.

import { $, button, h, prose, redraw, remembered, seconds, set, setText, showDialog, termClass } from "./dom.js";

const KEYS = [
  ["Space", "Play or pause."],
  ["← →", "Go to the previous or next event. Hold Shift to move by one second."],
  ["1 to 9", "Select a node."],
  ["Tab, Enter", "Select a link, or a message while the simulation is paused."],
  ["/", "Focus the console."],
  ["G", "Focus the lesson text."],
  ["Escape", "Clear the selection, or leave the console."],
];
let elections = [];

export function setUpControls(player) {
  $("play").onclick = () => player.toggle();
  $("back").onclick = () => player.travel((timeline) => timeline.stepBack());
  $("next").onclick = () =>
    player.demandsPrediction() || player.travel((timeline) => timeline.advance(after(player, 1000), "event"));
  $("time").oninput = () => player.travel((timeline) => timeline.seek($("time").valueAsNumber));
  $("speed").onchange = () => (player.speed = Number($("speed").value));
  $("speed").onchange();
  $("open-lessons").onclick = () => showMenu(player, "Lessons", ({ bug }) => !bug);
  $("open-levels").onclick = () => showMenu(player, "Break Raft", ({ bug }) => bug);
  $("open-help").onclick = () => showHelp(player);
  $("open-share").onclick = () => showShare(player);
  document.addEventListener("keydown", (event) => onKey(player, event));

  const { style } = document.documentElement;
  style.colorScheme = remembered("theme") ?? "";
  $("theme").onclick = () => {
    const isDark = style.colorScheme
      ? style.colorScheme === "dark"
      : matchMedia("(prefers-color-scheme: dark)").matches;
    style.colorScheme = remembered("theme", isDark ? "light" : "dark");
  };
}

/** Shows the panels that this mode or this step of a lesson needs. */
export function drawLayout({ lesson, program, panels, isFocused }) {
  const mode = program?.mode ?? (lesson ? (lesson.bug ? "levels" : "lessons") : "sandbox");
  const hasSide = panels.has("events") || panels.has("console");
  set(document.body, { class: `${mode}${isFocused ? " focused" : ""}${hasSide ? "" : " no-side"}` });
  for (const part of document.querySelectorAll("[data-panel]")) {
    part.hidden = !part.dataset.panel.split(" ").some((name) => panels.has(name));
  }
  $("logs").classList.toggle("marked", panels.has("next"));
  $("ring").toggleAttribute("data-fixed", Boolean(program));
  for (const name of ["lessons", "practice", "levels", "sandbox"]) {
    set($(`open-${name}`), { "aria-current": name === mode });
  }
}

export function drawControls({ timeline: { now, end }, playing, state }) {
  setText($("play"), playing ? "Pause" : "Play");
  setText($("clock"), seconds(now));
  set($("time"), { max: end, "aria-valuetext": seconds(now) });
  $("time").value = now;
  // The past knows nothing of later terms, but the bar keeps showing them.
  if (now === end) elections = state.elections;
  const starts = [[0, 0], ...elections];
  redraw($("terms"), elections, () => starts.map(([, term]) => h("i", { class: termClass(term) })));
  starts.forEach(([time], place) => {
    $("terms").children[place].style.flexGrow = (starts[place + 1]?.[0] ?? end + 1) - time;
  });
}

const after = (player, millis) => Math.max(0, Math.min(player.catalog.maxTime, player.timeline.now + millis));

function onKey(player, event) {
  const { key, target } = event;
  if (event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey || $("dialog").open) return;
  if (player.program) return;
  if (key === "Escape") {
    target.blur();
    return player.select({});
  }
  if (target.matches("input:not(#time), select") || (key === " " && target.matches("button"))) return;
  const direction = { ArrowLeft: -1, ArrowRight: 1 }[key];
  if (direction > 0 && player.demandsPrediction()) return;
  if (direction && event.shiftKey) player.travel((timeline) => timeline.seek(after(player, 1000 * direction)));
  else if (direction) $(direction < 0 ? "back" : "next").click();
  else if (key === " ") $("play").click();
  else if (key === "/") {
    if (!player.panels.has("console")) player.switchShown("showsAll");
    $("line").focus();
  } else if (key === "?") showHelp(player);
  else if (key.toLowerCase() === "g") ($("guide").querySelector(".lead, .primary") ?? $("guide")).focus();
  else if (/^[1-9]$/.test(key)) {
    player.select({ node: Number(key) });
    $("inspector").querySelector(".actions button").focus();
  } else return;
  event.preventDefault();
}

function showMenu(player, heading, belongs) {
  const item = ({ name, title, goal, rule }) => {
    const done = remembered(`done:${name}`) && h("span", { class: "good" }, " ✓ done");
    const about = h("small", {}, rule ? `Rule to disable: ${rule}` : goal);
    return h("li", {}, h("a", { href: `#lesson=${name}` }, h("strong", {}, title), done, about));
  };
  const lessons = player.catalog.lessons.filter(belongs);
  showDialog(heading, h("ol", { class: "menu", start: lessons[0].bug ? 1 : 0 }, lessons.map(item)), manualLink());
}

/** The header has the same link, but not on a phone. */
function manualLink() {
  const link = h("a", { href: $("manual").href, target: "_blank", rel: "noreferrer" }, "How Raft works");
  const offline = prose(" in the manual, or run `quorate docs how-raft-works`.");
  return h("p", {}, "For an overview of the algorithm, read ", link, offline);
}

export function showHelp(player) {
  const { help } = player.lesson ?? player.catalog;
  const table = (rows) =>
    h(
      "dl",
      {},
      rows.map(([term, text]) => [h("dt", {}, h("code", {}, term)), h("dd", {}, prose(text))]),
    );
  showDialog(
    "Help",
    manualLink(),
    h("h3", {}, "Keyboard shortcuts"),
    table(KEYS),
    h("h3", {}, "Console commands"),
    h("p", {}, prose(help.phrases)),
    table(help.commands),
  );
}

function showShare(player) {
  player.pause();
  const url = new URL(player.url, location.href).href;
  const program = /&off=M/.test(url) ? "cargo run -p xtask -- lab replay" : "quorate sim replay";
  showDialog(
    "Share this run",
    h("p", {}, "This link contains the seed and all your actions up to the current time."),
    copyable("Link", url),
    h("p", {}, "This command replays the run without a browser."),
    copyable("Replay command", `${program} '${url}'`),
    h("p", {}, "The replay prints the same trace hash: ", h("code", { id: "hash" }, player.motion.hash)),
  );
}

function copyable(label, value) {
  const field = h("input", { readonly: "", value, "aria-label": label, onfocus: () => field.select() });
  const copy = button("Copy", async () => {
    try {
      await navigator.clipboard.writeText(value);
      copy.textContent = "Copied";
    } catch {
      // The clipboard needs HTTPS and a permission.
      field.focus();
      copy.textContent = "Press Ctrl-C";
    }
  });
  return h("div", { class: "row" }, field, copy);
}
