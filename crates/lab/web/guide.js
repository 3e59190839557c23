// The guide: the present step of a lesson, the rule and the hints of a level, or the settings of the sandbox.

import { $, button, h, redraw, remembered, showDialog } from "./dom.js";
import { drawWhy, explanation, lookBack, paragraphs, step } from "./step.js";

let [shownPage, shownTrouble] = [];

export function drawGuide(player) {
  const { lesson, program, state, motion, playing, showsHints, stepNumber, guesses, help } = player;
  const { seed, nodes, bug } = player.timeline.script;
  const page = [program?.address, lesson?.name, player.isGuided && stepNumber, !lesson?.bug && state.places.at(-1)];
  const trouble = player.isGuided && [state.remarks.at(-1), motion.stuck];
  const step = player.isGuided && [state.remaining, player.moves, playing, guesses, help, trouble];
  const settings = [
    seed,
    nodes,
    bug,
    showsHints,
    player.showsAll,
    player.showsWhy,
    state.violations,
    program?.signature(),
  ];
  const hadFocus = $("guide").contains(document.activeElement);
  const build = () => (program ? program.guide() : lesson ? ofLesson(player) : ofSandbox(player));
  drawWhy(player);
  if (!redraw($("guide"), [page, step, settings], build)) return;
  const isNewPage = `${page}${state.violations}` !== shownPage;
  if (hadFocus && isNewPage) ($("guide").querySelector(".lead") ?? $("guide")).focus({ preventScroll: true });
  if (isNewPage) $("guide").scrollTop = 0;
  else if (`${trouble}` !== shownTrouble) $("guide").querySelector(".task")?.scrollIntoView();
  [shownPage, shownTrouble] = [`${page}${state.violations}`, `${trouble}`];
  const name = { tour: "Why Raft?", practice: "Practice" }[program?.mode] ?? lesson?.title ?? "Sandbox";
  document.title = `${name} · Quorate laboratory`;
}

const link = (label, href, attributes) => h("a", { href, ...attributes }, label);
const outside = (label, href) => link(label, href, { target: "_blank", rel: "noreferrer" });
const switchButton = (player, name, label) =>
  button(label, () => player.switchShown(name), { "aria-pressed": player[name] });
const violations = ({ state }) =>
  state.violations.map(([name, detail]) => h("p", { class: "broken" }, h("strong", {}, `${name} was violated. `), detail));

function ofLesson(player) {
  const { lesson, catalog, stepNumber } = player;
  const series = catalog.lessons.filter(({ bug }) => !bug === !lesson.bug);
  const first = lesson.steps.findIndex(({ scene }) => !scene);
  const length = lesson.steps.findIndex(({ ending }) => ending) + 1 || lesson.steps.length;
  const counter = player.isGuided && stepNumber >= first && ` · step ${stepNumber - first + 1} of ${length - first}`;
  return [
    h(
      "p",
      { class: "kicker" },
      lesson.bug ? `Level ${series.indexOf(lesson) + 1} of ${series.length}` : `Lesson ${series.indexOf(lesson)}`,
      counter,
    ),
    h("h2", {}, lesson.title),
    (lesson.bug || stepNumber <= first) && h("p", { class: "goal" }, `Goal: ${lesson.goal}`),
    lesson.bug ? level(player) : player.isGuided ? step(player) : conclusion(player),
    h(
      "div",
      { class: "actions quiet" },
      (!lesson.bug || player.isGuided) &&
        stepNumber > first &&
        button("Previous step", () => player.undo(stepNumber - 1)),
      player.isGuided && player.moves.length > 0 && button("Retry step", () => player.undo(stepNumber)),
      (lesson.bug || stepNumber > first) && link("Start over", beginning(player), { class: "button" }),
      player.isGuided && switchButton(player, "showsWhy", "Explain"),
      !lesson.bug && switchButton(player, "showsAll", "All panels"),
    ),
    (lesson.bug || !player.isGuided) && sources(player),
  ];
}

/** The end of a lesson. One with several endings sends the reader back to its fork until all are found. */
function conclusion(player) {
  const { lesson, state, reached } = player;
  const endings = lesson.steps.map(({ ending }) => ending).filter(Boolean);
  const { ending } = lesson.steps[state.places.at(-2)];
  const summary = () => [paragraphs(lesson.conclusion), quiz(lesson), finish(player)];
  if (!ending) return [lookBack(player), summary()];
  reached.add(ending);
  const found = endings.filter((other) => reached.has(other));
  const fork = state.places.findIndex((place) => lesson.steps[place].fork);
  const tell = (other, label) => [h("h3", {}, `${label}: ${other.title}`), paragraphs(other.text)];
  return [
    lookBack(player),
    tell(ending, `Outcome ${found.length} of ${endings.length}`),
    found.length < endings.length
      ? button("Go back and find the other outcome", () => player.undo(fork), { class: "primary lead" })
      : [
          found.filter((other) => other !== ending).map((other) => tell(other, "The other outcome")),
          h("h3", {}, "The rule"),
          summary(),
        ],
  ];
}

function beginning({ timeline: { script } }) {
  return `#lesson=${script.lesson}${script.bug ? `&off=${script.bug}` : ""}`;
}

function level(player) {
  const { lesson, state } = player;
  const isOn = !player.timeline.script.bug;
  // The moves up to this moment stay, so that the player sees what the rule makes of them.
  const toggle = () => player.open(isOn ? `${player.url}&off=${lesson.bug}` : player.url.replace(/&off=\w+/, ""));
  const hints = () => {
    player.showsHints = true;
    player.pause();
  };
  const rule = h(
    "div",
    { class: isOn ? "rule" : "rule off" },
    h("p", {}, h("strong", {}, isOn ? "Rule enabled: " : "Rule disabled: "), lesson.rule),
    button(isOn ? "Disable the rule" : "Enable the rule", toggle, { class: isOn ? "primary" : "" }),
  );
  if (state.violations.some(([name]) => name === lesson.breaks)) {
    const compare = "Enable the rule to replay the same actions without the bug.";
    const reason = [h("h3", {}, "Why the rule is needed"), paragraphs([...lesson.conclusion, compare])];
    return [h("h3", {}, "You broke Raft"), violations(player), reason, rule, finish(player)];
  }
  const advice = isOn
    ? "While the rule is enabled, no network, clock or power failure can cause this violation."
    : "The nodes now ignore this rule. Cut links, stop nodes and send requests to cause a safety violation. Pause the simulation to time your actions.";
  return [
    rule,
    violations(player),
    player.isGuided ? step(player) : [h("p", {}, advice), button("Show hints", hints), explanation()],
  ];
}

function quiz({ question, choices }) {
  const verdict = h("p", { role: "status" });
  const choice = ([text, isRight, reason]) =>
    button(text, ({ target }) => {
      target.className = verdict.className = isRight ? "good" : "bad";
      verdict.textContent = `${isRight ? "Correct." : "Incorrect."} ${reason}`;
      verdict.scrollIntoView({ block: "nearest" });
    });
  return h("div", { class: "quiz" }, h("h3", {}, question), choices.map(choice), verdict);
}

function finish({ lesson, catalog }) {
  remembered(`done:${lesson.name}`, "yes");
  const next = catalog.lessons[catalog.lessons.indexOf(lesson) + 1];
  const after = lesson.bug ? ["the sandbox", "#seed=1"] : ["practice exercises", "#practice=1"];
  const [label, href] = next && !next.bug === !lesson.bug ? [next.title, `#lesson=${next.name}`] : after;
  return link(`Goal reached. Next: ${label}`, href, { class: "button primary", id: "finished" });
}

function sources({ lesson, sources }) {
  const { thesis, code, scenario } = sources[lesson.name];
  const show = (event) => {
    event.preventDefault();
    const line = (text) => h("span", { class: text.trim().startsWith("//") ? "good" : "" }, `${text}\n`);
    showDialog("Source code", h("pre", {}, code.text.split("\n").map(line)), outside(code.label, code.url));
  };
  return h(
    "ul",
    { class: "sources" },
    h("li", {}, "Thesis: ", outside(thesis.label, thesis.url)),
    h("li", {}, "Code: ", link(code.label, code.url, { onclick: show })),
    h("li", {}, "Test: ", outside(scenario.label.split("/").at(-1), scenario.url)),
  );
}

function ofSandbox(player) {
  const { script } = player.timeline;
  const option = (value, label = value) => h("option", { value }, label);
  const levels = player.catalog.lessons.filter(({ bug }) => bug);
  const seed = h("input", { value: script.seed, inputmode: "numeric", pattern: "[0-9]{1,19}", required: "" });
  const nodes = h(
    "select",
    {},
    [1, 2, 3, 4, 5].map((count) => option(count)),
  );
  const off = h(
    "select",
    {},
    option("", "none"),
    option("raft", "All of Raft: nodes store keys without replication."),
    levels.map(({ bug, rule }) => option(bug, rule)),
  );
  [nodes.value, off.value] = [script.nodes, script.bug ?? ""];
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = `seed=${seed.value}&nodes=${nodes.value}${off.value && `&off=${off.value}`}`;
  };
  const fields = Object.entries({ Seed: seed, Nodes: nodes, "Disabled rule": off });
  return [
    h("h2", {}, "Sandbox"),
    violations(player),
    paragraphs([
      "These nodes run Quorate's production code. Only their network, disks and clocks are simulated.",
      "**Select a node, a link or a message** to inject a fault. **Drag the timeline** to rewind. An action at an earlier time discards all later events.",
    ]),
    h(
      "form",
      { class: "settings", onsubmit },
      fields.map((field) => h("label", {}, field)),
      h("button", {}, "New cluster"),
    ),
    h("p", {}, "New to Raft? ", link("Start with the first lesson.", "#lesson=state-machine")),
    explanation(),
  ];
}
