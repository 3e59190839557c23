// The first screen: three short runs of the real code, which show the problem that Raft solves.

import { button, h, prose } from "./dom.js";

const atEach = (time, command, ids = [1, 2, 3]) => ids.map((id) => [time, command.replace("#", `n${id}`)]);

/** Times are virtual milliseconds. An act runs from its first caption to its `end`. */
const ACTS = [
  {
    title: "One server",
    cluster: "nodes=1",
    speed: 0.5,
    end: 6200,
    moves: [
      [2900, "disk n1 400"],
      [3050, "put x 1"],
      [4200, "put x 2"],
      [4500, "stop n1"],
    ],
    captions: [
      [3000, "A client stores its data on **one server**."],
      [4500, "The server fails, and **the data is unavailable**."],
    ],
  },
  {
    title: "Three replicas",
    cluster: "nodes=3&off=raft",
    speed: 0.5,
    end: 8600,
    moves: [
      ...atEach(2900, "disk # 200"),
      ...atEach(3100, "# put x 1"),
      [4400, "stop n3"],
      ...atEach(4700, "# put x 2", [1, 2]),
      [5400, "start n3"],
      [5400, "timeout n3"],
      ...atEach(6300, "# get x --consistency=s"),
    ],
    captions: [
      [3000, "To tolerate a failure, the client writes to **three replicas**."],
      [4400, "One replica is briefly down and **misses a write**."],
      [6300, "**The replicas have diverged** and return different values. Raft prevents this."],
    ],
  },
  {
    title: "Raft",
    cluster: "nodes=3",
    speed: 0.35,
    end: 120_000,
    moves: [
      [0, "timeout n1"],
      [900, "put x 1"],
      [1900, "stop n1"],
      [2700, "timeout n2"],
      [3700, "put x 2"],
      [4400, "start n1"],
    ],
    captions: [
      [800, "With Raft, one **leader** orders the writes. A write succeeds once a **majority** has stored it."],
      [1900, "The leader fails. The other nodes time out and **elect a new leader**."],
      [3600, "Writes continue, and the old leader **catches up** when it restarts."],
      [5000, "The replicas agree, and no acknowledged write was lost. **The lessons explain why.**"],
    ],
  },
];

export function openTour(player, number = 0) {
  const { cluster, moves, captions, speed, end } = ACTS[number];
  const script = moves.map(([time, line]) => `${time}:${encodeURIComponent(line)}`);
  player.open(`#${cluster}&do=${script}&t=${captions[0][0]}`, {
    mode: "tour",
    address: "#intro",
    panels: number === 2 ? ["client", "copies"] : ["client"],
    hasRoles: number === 2,
    speed,
    end,
    onEnd: () => ACTS[number + 1] && openTour(player, number + 1),
    signature: () => [number, caption(player, number), player.playing],
    guide: () => guide(player, number),
  });
  if (!matchMedia("(prefers-reduced-motion: reduce)").matches || number > 0) player.play();
}

const caption = ({ timeline }, number) => ACTS[number].captions.findLast(([time]) => time <= timeline.now)[1];

function guide(player, number) {
  const act = ({ title }, other) =>
    button(`${other + 1}. ${title}`, () => openTour(player, other), { "aria-current": other === number });
  return [
    h("p", { class: "kicker" }, "Why Raft? A 30-second demonstration that runs Quorate's production code."),
    h("h2", { class: "caption" }, prose(caption(player, number))),
    h(
      "div",
      { class: "actions" },
      ACTS.map(act),
      button(player.playing ? "Pause" : "Play", () => player.toggle()),
      h("a", { href: "#lesson=state-machine", class: "button primary" }, "Start the lessons"),
    ),
  ];
}
