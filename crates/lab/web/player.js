// The state of the page: the open run, the selection, play and pause. Every change ends with one drawing.

import { toast } from "./dom.js";
import { Engine } from "./engine.js";
import { Timeline } from "./timeline.js";

const ALL_PANELS = ["client", "votes", "copies", "logs", "next", "time", "events", "console"];
/** The automatic speeds: while something happens, and while only heartbeats travel. */
const [BUSY_SPEED, QUIET_SPEED] = [0.15, 0.6];

export class Player {
  playing = false;
  /** Virtual time for each unit of real time, or 0 to choose it by what happens. */
  speed = 0;
  /** `{ node }`, `{ link }`, `{ packet }` or nothing. */
  selection = {};
  showsHints = false;
  /** True if a lesson shows all panels, and not only those that it needs. */
  showsAll = false;
  showsWhy = false;
  /** The tour or the practice, if one of them drives the run and writes the guide. */
  program;
  /** The reader's predictions, by the number of the step. */
  guesses = [];
  /** The endings that the reader has reached since the page was loaded. */
  reached = new Set();
  /** How often the reader has asked for help in this step. */
  help = 0;
  #module;
  #draw;
  #frame;
  #urlTimer;

  constructor(module, sources, draw) {
    this.#module = module;
    this.#draw = draw;
    this.sources = sources;
    this.catalog = new Engine(module).call("catalog");
  }

  newTimeline(fragment) {
    return new Timeline(this.#module, fragment);
  }

  /** Opens the run of a URL's fragment. Throws if it is malformed. */
  open(fragment, program) {
    this.timeline = this.newTimeline(fragment);
    const { script } = this.timeline;
    const lesson = this.catalog.lessons.find(({ name }) => name === script.lesson);
    if (lesson !== this.lesson) this.showsHints = false;
    Object.assign(this, { lesson, program, selection: {}, motion: null, guesses: [], help: 0 });
    this.travel((timeline) => timeline.seek(script.time));
    const isCalm = matchMedia("(prefers-reduced-motion: reduce)").matches;
    if (!lesson && script.time === 0 && !isCalm) this.play();
  }

  get url() {
    return this.timeline.engine.call("url");
  }

  /** The number of steps that are done. */
  get stepNumber() {
    return this.state.beginnings.length - 1;
  }

  get step() {
    return this.lesson?.steps[this.state.places.at(-1)];
  }

  /** The commands that were given in this step. */
  get moves() {
    const { script, given } = this.timeline;
    return script.commands.slice(this.state.beginnings.at(-1)[1], given).map(([, line]) => line);
  }

  /** The last moment of the scene that was set for the reader. The picture tells nothing of the time before. */
  get beginning() {
    if (this.program?.mode === "practice") return this.timeline.script.time;
    const first = this.lesson?.steps.findIndex(({ scene }) => !scene);
    return (this.state.beginnings[first]?.[0] ?? 0) - 1;
  }

  /** True if the page shows a step, and time stops at its end. */
  get isGuided() {
    return Boolean(this.step) && (!this.lesson.bug || this.showsHints);
  }

  /** True if the page shows only the panels and the moves that the lesson needs. */
  get isFocused() {
    return Boolean(this.lesson) && !this.lesson.bug && !this.showsAll;
  }

  /** The names of the panels to show. */
  get panels() {
    const all = this.state.machines ? [...ALL_PANELS, "machines"] : ALL_PANELS;
    if (!this.isFocused) return new Set(this.program?.panels ?? all);
    const { panels, scene } = this.step ?? this.lesson.steps[this.state.places.at(-2)];
    return new Set(scene ? all : panels);
  }

  /** Carries out a move of the reader: a command, or plain words. Returns false if it is refused. */
  command(words) {
    const step = this.stepNumber;
    const give = () => this.timeline.engine.call(`understand ${words}`).forEach((line) => this.timeline.command(line));
    toast("");
    this.guesses.splice(step + 1);
    if (!this.#change(give)) return false;
    if (this.isGuided && this.stepNumber !== step) this.pause();
    else if (this.isGuided && this.#hasMovedEnough()) {
      this.selection = {};
      this.play();
      this.refresh();
    } else if (!this.playing && !this.isFocused && !this.program) {
      toast("The simulation is paused. Take another action, or press Play.");
    }
    return true;
  }

  /** Time waits until the reader has made as many moves as the lesson's own solution has. */
  #hasMovedEnough() {
    if (this.lesson.bug) return this.state.remaining.length === 0;
    return this.step.challenge ? this.moves.length >= this.step.commands.length : this.state.strayed;
  }

  predict(choice) {
    this.guesses[this.stepNumber] = choice;
    this.solveStep();
  }

  /** Returns true, and says so, if time must wait for a prediction. */
  demandsPrediction() {
    const { now, end } = this.timeline;
    const isOpen = this.step?.question && this.guesses[this.stepNumber] === undefined && !this.state.strayed;
    if (!isOpen || now < end) return false;
    toast("Choose your prediction first. The simulation then shows the result.");
    return true;
  }

  askForHelp() {
    this.help += 1;
    this.refresh();
  }

  /** Switches `showsAll` or `showsWhy`. */
  switchShown(name) {
    this[name] = !this[name];
    this.refresh();
  }

  /** Gives the commands of the step, and lets time run to its end. */
  solveStep() {
    const step = this.stepNumber;
    this.guesses.splice(step + 1);
    for (const line of this.state.remaining) {
      if (this.stepNumber === step) this.#change(() => this.timeline.command(line));
    }
    // The reader's own moves may have made a command needless.
    toast("");
    if (this.stepNumber === step) this.play();
    else this.pause();
  }

  /** Takes back the reader's moves in this step, and solves it. */
  solveAfresh() {
    this.undo(this.stepNumber);
    if (this.mustWait) this.play();
    else this.solveStep();
  }

  /** True at a fork whose commands lead to an ending that was found already. The other comes about by itself. */
  get mustWait() {
    return this.step.fork && this.reached.has(this.lesson.steps.find(({ ending }) => ending).ending);
  }

  /** Goes back to the beginning of a step, and forgets all that came later. */
  undo(number) {
    this.guesses.splice(number);
    this.selection = {};
    this.travel((timeline) => timeline.undo(...this.state.beginnings[number]));
  }

  /** Pauses, and lets `move` take the timeline to another moment. */
  travel(move) {
    this.playing = false;
    cancelAnimationFrame(this.#frame);
    this.#change(() => move(this.timeline));
  }

  /** Plays or pauses. A level's hint that the reader has not touched is done too, or time would run past its moment. */
  toggle() {
    const isUntouched = this.timeline.now === this.timeline.end && this.moves.length === 0;
    if (this.playing) this.pause();
    else if (this.lesson?.bug && this.isGuided && !this.step.scene && isUntouched) this.solveStep();
    else if (!this.demandsPrediction()) this.play();
  }

  pause() {
    this.travel(() => {});
  }

  play() {
    if (this.playing) return;
    this.playing = true;
    let [before, time] = [performance.now(), this.timeline.now];
    const frame = (now) => {
      // A hidden tab gets no frames, and must not catch up afterwards.
      time += Math.max(0, Math.min(now - before, 100)) * this.#pace();
      before = now;
      if (!this.#change(() => this.#advance(Math.floor(time)))) this.pause();
      if (this.playing) this.#frame = requestAnimationFrame(frame);
      else if (this.timeline.now >= this.program?.end) this.program.onEnd();
    };
    this.#frame = requestAnimationFrame(frame);
    this.refresh();
  }

  select(selection) {
    if (this.program) return;
    this.selection = selection;
    if (selection.packet) this.pause();
    else this.refresh();
  }

  refresh() {
    const { engine } = this.timeline;
    const motion = engine.call("motion");
    const steps = this.state?.beginnings.length;
    if (motion.hash !== this.motion?.hash) this.state = engine.call("state");
    // On a small screen the panel of a node would cover the text of the next step.
    if (!this.lesson?.bug && this.state.beginnings.length !== steps) Object.assign(this, { selection: {}, help: 0 });
    this.motion = motion;
    this.#draw(this);
    this.#keepUrl();
  }

  #pace() {
    const isQuiet = this.motion.packets.every(({ kind }) => kind === "beat" || kind === "echo");
    const hasNews = this.timeline.now - (this.state.notes.at(-1)?.[1] ?? 0) < 60;
    return this.speed || this.program?.speed || (isQuiet && !hasNews ? QUIET_SPEED : BUSY_SPEED);
  }

  #advance(time) {
    const { maxTime } = this.catalog;
    const [end, wasStuck] = [this.program?.end ?? maxTime, this.motion.stuck];
    const hasStopped = this.timeline.advance(Math.min(time, end), this.isGuided ? "step" : "violation");
    const getsStuck = this.isGuided && !wasStuck && this.timeline.engine.call("motion").stuck;
    if (hasStopped || getsStuck || time >= end) this.playing = false;
    if (time >= maxTime) throw new Error(`A run is limited to ${maxTime / 60000} minutes. Rewind or start over.`);
  }

  #change(act) {
    try {
      act();
      return true;
    } catch (error) {
      toast(error.message);
      return false;
    } finally {
      this.refresh();
    }
  }

  /** Browsers limit the rate at which a page may change its address. */
  #keepUrl() {
    const before = location.hash;
    this.#urlTimer ??= setTimeout(() => {
      this.#urlTimer = null;
      // The reader may just have followed a link, whose run is not open yet.
      if (location.hash === before) history.replaceState(null, "", this.program?.address ?? this.url);
      else this.#keepUrl();
    }, 400);
  }
}
