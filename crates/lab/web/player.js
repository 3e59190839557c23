// The state of the page: the open run, the selection, play and pause. Every change ends with one drawing.

import { toast } from "./dom.js";
import { Engine } from "./engine.js";
import { Timeline } from "./timeline.js";

export class Player {
  playing = false;
  /** Virtual time for each unit of real time. */
  speed = 0.2;
  /** `{ node }`, `{ link }`, `{ packet }` or nothing. */
  selection = {};
  showsHints = false;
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

  /** Opens the run of a URL's fragment. Throws if it is malformed. */
  open(fragment) {
    this.timeline = new Timeline(this.#module, fragment);
    const { script } = this.timeline;
    const lesson = this.catalog.lessons.find(({ name }) => name === script.lesson);
    if (lesson !== this.lesson) this.showsHints = false;
    Object.assign(this, { lesson, selection: {}, motion: null });
    this.travel((timeline) => timeline.seek(script.time));
    const isCalm = matchMedia("(prefers-reduced-motion: reduce)").matches;
    if (!lesson && script.time === 0 && !isCalm) this.play();
  }

  get url() {
    return this.timeline.engine.call("url");
  }

  get stepNumber() {
    return this.state.beginnings.length - 1;
  }

  /** True if the page shows a step, and time stops at its end. */
  get isGuided() {
    return Boolean(this.lesson?.steps[this.stepNumber]) && (!this.lesson.bug || this.showsHints);
  }

  /** Carries out a command of the reader. Returns false if it is refused. */
  command(line) {
    const step = this.stepNumber;
    toast("");
    if (!this.#change(() => this.timeline.command(line))) return false;
    if (this.isGuided && this.stepNumber !== step) this.pause();
    else if (this.isGuided && this.state.remaining.length === 0) this.play();
    else if (!this.playing) toast("Done. Time is paused: make another move, or press Play.");
    return true;
  }

  /** Gives the commands of the step, and lets time run to its end. */
  solveStep() {
    const step = this.stepNumber;
    for (const line of this.state.remaining) this.#change(() => this.timeline.command(line));
    // The reader's own moves may have made a command needless.
    toast("");
    if (this.stepNumber === step) this.play();
    else this.pause();
  }

  /** Pauses, and lets `move` take the timeline to another moment. */
  travel(move) {
    this.playing = false;
    cancelAnimationFrame(this.#frame);
    this.#change(() => move(this.timeline));
  }

  /** Plays or pauses. A task that the reader has not touched is done too, or time would run past its moment. */
  toggle() {
    const { now, end, script } = this.timeline;
    const isUntouched = now === end && script.commands.length === this.state.beginnings.at(-1)[1];
    const step = this.isGuided && this.lesson.steps[this.stepNumber];
    if (this.playing) this.pause();
    else if (step && !step.scene && !step.challenge && isUntouched) this.solveStep();
    else this.play();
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
      time += Math.max(0, Math.min(now - before, 100)) * this.speed;
      before = now;
      if (!this.#change(() => this.#advance(Math.floor(time)))) this.pause();
      if (this.playing) this.#frame = requestAnimationFrame(frame);
    };
    this.#frame = requestAnimationFrame(frame);
    this.refresh();
  }

  select(selection) {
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
    if (!this.lesson?.bug && this.state.beginnings.length !== steps) this.selection = {};
    this.motion = motion;
    this.#draw(this);
    this.#keepUrl();
  }

  #advance(time) {
    const { maxTime } = this.catalog;
    if (this.timeline.advance(Math.min(time, maxTime), this.isGuided ? "step" : "violation")) this.playing = false;
    if (time >= maxTime) throw new Error(`A run ends after ${maxTime / 60000} minutes. Go back, or begin another.`);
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
      if (location.hash === before) history.replaceState(null, "", this.url);
      else this.#keepUrl();
    }, 400);
  }
}
