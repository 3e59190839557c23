// A run in which time goes both ways. Going back restores a checkpoint and replays the commands after it.

import { Crash, Engine } from "./engine.js";

const CHECKPOINT_EVERY = 3000;

export class Timeline {
  now = 0;
  /** The latest moment that the run has reached with its present commands. */
  end = 0;
  /** The number of commands that were carried out. The others lie in the future. */
  #given = 0;
  /** Number i is the state at i * CHECKPOINT_EVERY, before the commands of that moment. */
  #checkpoints = [];

  /** Opens the run of a URL at time 0. `script.time` is the moment that the URL names. */
  constructor(module, url) {
    this.engine = new Engine(module);
    this.script = this.engine.call(`open ${url}`);
    this.#save();
  }

  get given() {
    return this.#given;
  }

  /** Carries out a command now. It replaces the future. */
  command(line) {
    this.#call(`command ${line}`);
    this.#dropFuture();
    this.#given = this.script.commands.push([this.now, line]);
  }

  /** Goes to any moment. */
  seek(time) {
    if (time < this.now || this.#checkpointBefore(time).time > this.now) this.#restore(time);
    this.advance(time);
  }

  /** Goes back to a moment at which `count` commands were given, and forgets all that came later. */
  undo(time, count) {
    this.script.commands.length = count;
    this.#restore(time);
    this.advance(time);
    this.#dropFuture();
  }

  /** Goes forward. Returns true if it ends early at a `stop`: "event", "step" or "violation". */
  advance(time, stop = "") {
    let stopped = false;
    this.#giveDueCommands();
    while (this.now < time && !stopped) {
      const checkpoint = this.#checkpoints.length * CHECKPOINT_EVERY;
      const until = Math.min(time, checkpoint, this.script.commands[this.#given]?.[0] ?? time);
      ({ now: this.now, stopped } = this.#call(`advance ${until} ${stop}`));
      this.end = Math.max(this.end, this.now);
      if (this.now === checkpoint) this.#save();
      this.#giveDueCommands();
    }
    return stopped;
  }

  /** Goes to the last event before now, but at most a second back. */
  stepBack() {
    const from = this.now;
    let last = Math.max(0, from - 1000);
    this.seek(last);
    while (this.advance(from - 1, "event")) last = this.now;
    this.seek(last);
  }

  #giveDueCommands() {
    const { commands } = this.script;
    for (; commands[this.#given]?.[0] <= this.now; this.#given++) {
      try {
        this.#call(`command ${commands[this.#given][1]}`);
      } catch (error) {
        if (error instanceof Crash) throw error;
        // With another seed or rule a command may not fit its moment. A native replay leaves it out too.
        commands.splice(this.#given--, 1);
      }
    }
  }

  /** Calls the engine. After a crash the run ends with the state before the call. */
  #call(line) {
    try {
      return this.engine.call(line);
    } catch (error) {
      if (error instanceof Crash) this.undo(this.now, this.#given);
      throw error;
    }
  }

  #dropFuture() {
    this.script.commands.length = this.#given;
    this.#checkpoints.length = Math.floor(this.now / CHECKPOINT_EVERY) + 1;
    this.end = this.now;
  }

  #save() {
    const blocks = this.engine.save(this.#checkpoints.at(-1)?.blocks);
    this.#checkpoints.push({ time: this.now, given: this.#given, blocks });
  }

  #checkpointBefore(time) {
    return this.#checkpoints[Math.floor(time / CHECKPOINT_EVERY)] ?? this.#checkpoints.at(-1);
  }

  #restore(time) {
    const checkpoint = this.#checkpointBefore(time);
    this.engine.restore(checkpoint.blocks);
    [this.now, this.#given] = [checkpoint.time, checkpoint.given];
  }
}
