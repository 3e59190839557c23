// One step of a lesson: what became of the last one, its text, and a prediction or a move of the reader.

import { button, h, prose, redraw } from "./dom.js";

/** The explanation changes while time runs. It is drawn apart from the buttons, so that no click is lost. */
const why = h("ul", { class: "why" });

export const paragraphs = (texts) => texts.map((text) => h("p", {}, prose(text)));
const remarks = (texts) => texts.map((text) => h("p", { class: "remark" }, text));

export function drawWhy({ state, timeline }) {
  const warning = "One rule is off, so the nodes may do what these sentences rule out.";
  const lines = timeline.script.bug?.startsWith("M") ? [...state.why, warning] : state.why;
  redraw(why, lines, () => lines.map((line) => h("li", {}, line)));
}

export const explanation = () => h("div", { class: "explanation" }, h("h3", {}, "The cluster now"), why);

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
    h("p", {}, h("strong", {}, isRight ? "As you predicted: " : "You predicted: "), `“${text}” ${reason}`),
    !isRight && h("p", {}, h("strong", {}, "The cluster's answer: "), `“${answer}” ${because}`),
  );
}

export function step(player) {
  const { lesson, state, motion, stepNumber } = player;
  const { scene, challenge, question, text } = player.step;
  if (scene) return h("p", {}, "This is the time before the first step. Press Play, or start over.");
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
  button(player.playing ? "Pause" : "Let time run", () => player.toggle(), attributes);

function prediction(player) {
  const { task, question, choices } = player.step;
  const guess = choices[player.guesses[player.stepNumber]];
  const choice = ([text], number) => button(text, () => player.predict(number), { class: number ? "" : "lead" });
  const running = [
    guess && h("p", { class: "muted" }, `You say: “${guess[0]}”`),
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
  const status = player.playing ? "Time runs." : "Time stands still.";
  return [
    heading("Your turn", task),
    moves.length > 0
      ? h(
          "p",
          { class: "muted" },
          "Your moves: ",
          moves.map((line) => [h("code", {}, line), " "]),
          status,
        )
      : h("p", { class: "muted" }, "Select a node or a link in the picture, and choose a move."),
    help > 0 && heading("Hint", hint),
    help > 1 && h("p", {}, "One way: ", player.mustWait ? "make no move, and let time run." : commands(player)),
    h(
      "div",
      { class: "actions" },
      (moves.length > 0 || fork || player.playing) && timeButton(player, { class: "lead" }),
      help < 2 ? button(help ? "Show me how" : "Hint", more) : button("Do it", () => player.solveAfresh()),
    ),
  ];
}

/** A hint of a level. */
function shownCommands(player) {
  const label = player.state.remaining.length > 0 ? "Do it" : player.playing ? "Running…" : "Let time run";
  const act = button(label, () => player.solveStep(), { class: "primary lead" });
  return [heading("Next", player.step.task), h("div", { class: "actions" }, act, commands(player))];
}

function commands({ step, state }) {
  return step.commands.map((line) => [h("code", { class: state.remaining.includes(line) ? "" : "given" }, line), " "]);
}

function detour(player, isProtected) {
  const advice = player.state.strayed
    ? "The lesson goes on from the beginning of this step."
    : "The step is not done yet, for the reasons below. Make another move, or begin it again.";
  return h(
    "div",
    { class: "detour" },
    h("p", {}, isProtected ? "The rule prevents this. Switch it off." : advice),
    button("Try again", () => player.undo(player.stepNumber), { class: "primary" }),
  );
}
