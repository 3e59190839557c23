// The guide: the present step of a lesson, the rule and the hints of a level, or the settings of the sandbox.

import { $, button, h, prose, redraw, remembered, showDialog } from "./dom.js";

/** The challenge whose commands the reader has asked to see. */
let revealed;
let shownPage;

export function drawGuide(player) {
  const { lesson, state, motion, playing, showsHints, stepNumber } = player;
  const { seed, nodes, bug } = player.timeline.script;
  const page = [lesson?.name, player.isGuided && stepNumber, state.violations].join();
  const step = player.isGuided && [state.remaining, motion.stuck, playing, revealed];
  const hadFocus = $("guide").contains(document.activeElement);
  const build = () => (lesson ? ofLesson(player) : ofSandbox(player));
  if (!redraw($("guide"), [page, step, seed, nodes, bug, showsHints], build)) return;
  if (hadFocus) ($("guide").querySelector(".lead") ?? $("guide")).focus({ preventScroll: true });
  if (page !== shownPage) $("guide").scrollTop = 0;
  shownPage = page;
  document.title = `${lesson?.title ?? "Sandbox"} · Quorate laboratory`;
}

const paragraphs = (texts) => texts.map((text) => h("p", {}, prose(text)));
const link = (label, href, attributes) => h("a", { href, ...attributes }, label);
const outside = (label, href) => link(label, href, { target: "_blank", rel: "noreferrer" });
const violations = ({ state }) =>
  state.violations.map(([name, detail]) => h("p", { class: "broken" }, h("strong", {}, `${name} is broken. `), detail));

function ofLesson(player) {
  const { lesson, catalog, stepNumber } = player;
  const series = catalog.lessons.filter(({ bug }) => !bug === !lesson.bug);
  const first = lesson.steps.findIndex(({ scene }) => !scene);
  const counter =
    player.isGuided && stepNumber >= first && ` · step ${stepNumber - first + 1} of ${lesson.steps.length - first}`;
  const undo = (number) => () => player.travel((timeline) => timeline.undo(...player.state.beginnings[number]));
  return [
    h(
      "p",
      { class: "kicker" },
      `${lesson.bug ? "Level" : "Lesson"} ${series.indexOf(lesson) + 1} of ${series.length}`,
      counter,
    ),
    h("h2", {}, lesson.title),
    h("p", { class: stepNumber > first ? "goal known" : "goal" }, `Goal: ${lesson.goal}`),
    lesson.bug
      ? level(player)
      : player.isGuided
        ? step(player)
        : [paragraphs(lesson.conclusion), quiz(lesson), finish(player)],
    h(
      "div",
      { class: "actions quiet" },
      (!lesson.bug || player.isGuided) && stepNumber > first && button("Previous step", undo(stepNumber - 1)),
      player.isGuided && button("Retry step", undo(stepNumber)),
      link("Start over", beginning(player), { class: "button" }),
    ),
    sources(player),
  ];
}

function beginning({ timeline: { script } }) {
  return `#lesson=${script.lesson}${script.bug ? `&off=${script.bug}` : ""}`;
}

function step(player) {
  const { lesson, stepNumber, state, playing, motion } = player;
  const { scene, challenge, text, task, commands } = lesson.steps[stepNumber];
  if (scene) return h("p", {}, "This is the time before the first step. Press Play, or start over.");
  const name = `${lesson.name} ${stepNumber}`;
  const isHidden = challenge && revealed !== name;
  const reveal = () => {
    revealed = name;
    player.refresh();
  };
  const command = (line) => h("code", { class: state.remaining.includes(line) ? "" : "given" }, line);
  const label = state.remaining.length > 0 ? "Do it" : playing ? "Running…" : "Let time run";
  const isProtected = lesson.bug && !player.timeline.script.bug;
  const trouble = isProtected
    ? "The rule prevents this. Switch it off."
    : "The run has taken another way. Retry this step or the previous one.";
  return [
    paragraphs(text),
    h(
      "div",
      { class: "task" },
      h("p", {}, h("strong", {}, challenge ? "Your turn: " : "Next: "), task),
      isHidden
        ? [
            h("p", { class: "muted" }, "Select a node or a link, and choose an action. The page says if it needs Play."),
            button("Show me how", reveal, { class: "lead" }),
          ]
        : h(
            "div",
            { class: "actions" },
            button(label, () => player.solveStep(), { class: "primary lead" }),
            commands.map(command),
          ),
      motion.stuck && h("p", { class: "bad" }, trouble),
    ),
  ];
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
    h("p", {}, h("strong", {}, isOn ? "Rule on: " : "Rule off: "), lesson.rule),
    button(isOn ? "Switch it off" : "Switch it on", toggle, { class: isOn ? "primary" : "" }),
  );
  if (state.violations.some(([name]) => name === lesson.breaks)) {
    const compare = "Switch the rule on to replay the same moves with it.";
    const reason = [h("h3", {}, "The reason for the rule"), paragraphs([...lesson.conclusion, compare])];
    return [h("h3", {}, "You broke Raft"), violations(player), reason, rule, finish(player)];
  }
  const advice = isOn
    ? "With the rule, no failure of networks, clocks or power gets you there."
    : "The nodes now run with this one bug. Cut links, cut power and write keys until it does harm. Pause to time your moves.";
  return [
    rule,
    violations(player),
    player.isGuided ? step(player) : [h("p", {}, advice), button("Give me hints", hints)],
  ];
}

function quiz({ question, choices }) {
  const verdict = h("p", { role: "status" });
  const choice = ([text, isRight, reason]) =>
    button(text, ({ target }) => {
      target.className = verdict.className = isRight ? "good" : "bad";
      verdict.textContent = `${isRight ? "Right." : "No."} ${reason}`;
      verdict.scrollIntoView({ block: "nearest" });
    });
  return h("div", { class: "quiz" }, h("h3", {}, question), choices.map(choice), verdict);
}

function finish({ lesson, catalog }) {
  remembered(`done:${lesson.name}`, "yes");
  const next = catalog.lessons[catalog.lessons.indexOf(lesson) + 1];
  const [label, href] = next ? [next.title, `#lesson=${next.name}`] : ["the sandbox", "#seed=1"];
  return link(`Goal reached. Next: ${label}`, href, { class: "button primary", id: "finished" });
}

function sources({ lesson, sources }) {
  const { thesis, code, scenario } = sources[lesson.name];
  const show = (event) => {
    event.preventDefault();
    const line = (text) => h("span", { class: text.trim().startsWith("//") ? "good" : "" }, `${text}\n`);
    showDialog("The code that runs here", h("pre", {}, code.text.split("\n").map(line)), outside(code.label, code.url));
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
    [3, 4, 5].map((count) => option(count)),
  );
  const off = h(
    "select",
    {},
    option("", "none"),
    levels.map(({ bug, rule }) => option(bug, rule)),
  );
  [nodes.value, off.value] = [script.nodes, script.bug ?? ""];
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = `seed=${seed.value}&nodes=${nodes.value}${off.value && `&off=${off.value}`}`;
  };
  const fields = Object.entries({ Seed: seed, Nodes: nodes, "Rule off": off });
  return [
    h("h2", {}, "Sandbox"),
    violations(player),
    paragraphs([
      "These nodes run Quorate's production code. Only their network, disks and clocks are simulated.",
      "**Select a node, a link or a message** and do your worst. **Drag the time bar** to go back; a move in the past begins another future.",
    ]),
    h(
      "form",
      { class: "settings", onsubmit },
      fields.map((field) => h("label", {}, field)),
      h("button", {}, "New cluster"),
    ),
    h("p", {}, "New to Raft? ", link("Begin with the first lesson.", "#lesson=election")),
  ];
}
