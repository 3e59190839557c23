// One step of a lesson: what became of the last one, its text, and a prediction or a move of the reader.

import { button, h, prose, redraw } from "./dom.js";
import { machineButtons } from "./machines.js";

/** The explanation changes while time runs. It is drawn apart from the buttons, so that no click is lost. */
const why = h("ul", { class: "why" });

export const paragraphs = (texts) => texts.map((text) => h("p", {}, prose(text)));
const remarks = (texts) => texts.map((text) => h("p", { class: "remark" }, text));

export function drawWhy({ state, timeline }) {
  const warning = "This explanation assumes correct Raft. A rule is disabled, so the nodes may behave differently.";
  const lines = timeline.script.bug?.startsWith("M") ? [...state.why, warning] : state.why;
  redraw(why, lines, () => lines.map((line) => h("li", {}, line)));
}

export const explanation = () => h("div", { class: "explanation" }, h("h3", {}, "Current cluster state"), why);

/** The verdict on the last prediction, and the lesson's remarks on the last moves. */
export function lookBack({ lesson, state, stepNumber, guesses }) {
  const number = stepNumber - 1;
  const choices = lesson.steps[state.places[number]]?.choices;
  const guess = choices?.[guesses[number]];
  if (!guess) return remarks(state.remarks[number] ?? []);
  const [text, isRight, reason] = guess;
  const [answer, , because] = choices.find(([, isRight]) => isRight);
  return h(
    "div",
    { class: isRight ? "outcome right" : "outcome wrong", role: "status" },
    h("p", {}, h("strong", {}, isRight ? "Correct: " : "Incorrect: "), `“${text}” ${reason}`),
    !isRight && h("p", {}, h("strong", {}, "Correct answer: "), `“${answer}” ${because}`),
  );
}

export function step(player) {
  const { lesson, state, motion, stepNumber } = player;
  const { scene, challenge, question, text } = player.step;
  if (scene) return h("p", {}, "You have rewound to before the first step. Press Play, or start over.");
  const body = challenge ? move(player) : question ? prediction(player) : shownCommands(player);
  const isExplained = player.showsWhy || motion.stuck || (challenge && player.moves.length > 0);
  return [
    lookBack(player),
    paragraphs(text),
    h("div", { class: "task" }, body),
    remarks(state.remarks[stepNumber]),
    motion.stuck && detour(player, lesson.bug && !player.timeline.script.bug),
    isExplained && explanation(),
  ];
}

const heading = (label, task) => h("p", {}, h("strong", {}, `${label}: `), task);
const timeButton = (player, attributes) =>
  button(player.playing ? "Pause" : "Resume", () => player.toggle(), attributes);

function prediction(player) {
  const { task, question, choices } = player.step;
  const guess = choices[player.guesses[player.stepNumber]];
  const choice = ([text], number) => button(text, () => player.predict(number), { class: number ? "" : "lead" });
  const running = [
    guess && h("p", { class: "muted" }, `Your prediction: “${guess[0]}”`),
    timeButton(player, { class: "lead" }),
  ];
  return [
    heading("Next", task),
    heading("Predict", question),
    guess || player.state.strayed ? running : h("div", { class: "quiz" }, choices.map(choice)),
  ];
}

function move(player) {
  const { task, hint, fork } = player.step;
  const { help, moves } = player;
  const more = () => player.askForHelp();
  const status = player.playing ? "The simulation is running." : "The simulation is paused.";
  return [
    heading("Your turn", task),
    player.state.machines && machineButtons(player),
    moves.length > 0
      ? h(
          "p",
          { class: "muted" },
          "Your actions: ",
          moves.map((line) => [h("code", {}, line), " "]),
          status,
        )
      : !player.state.machines && h("p", { class: "muted" }, "Select a node or a link, and choose an action."),
    help > 0 && heading("Hint", hint),
    help > 1 && h("p", {}, "Solution: ", player.mustWait ? "resume without taking any action." : commands(player)),
    h(
      "div",
      { class: "actions" },
      (moves.length > 0 || fork || player.playing) && timeButton(player, { class: "lead" }),
      help < 2 ? button(help ? "Show solution" : "Hint", more) : button("Run solution", () => player.solveAfresh()),
    ),
  ];
}

/** A hint of a level. */
function shownCommands(player) {
  const label = player.state.remaining.length > 0 ? "Run commands" : player.playing ? "Running…" : "Resume";
  const act = button(label, () => player.solveStep(), { class: "primary lead" });
  return [heading("Next", player.step.task), h("div", { class: "actions" }, act, commands(player))];
}

function commands({ step, state }) {
  return step.commands.map((line) => [h("code", { class: state.remaining.includes(line) ? "" : "given" }, line), " "]);
}

function detour(player, isProtected) {
  const advice = player.state.strayed
    ? "Restart this step to continue the lesson."
    : "The goal of this step has not been reached. Take another action, or restart the step.";
  return h(
    "div",
    { class: "detour" },
    h("p", {}, isProtected ? "The rule prevents this violation. Disable the rule to continue." : advice),
    button("Try again", () => player.undo(player.stepNumber), { class: "primary" }),
  );
}
