// Cases that no lesson shows. A seed stages a history of crashes, the reader predicts the votes, and the nodes answer.

import { button, h, prose } from "./dom.js";

const IDS = [1, 2, 3, 4, 5];
/** The virtual time after which all answers to a request are on their way, and none has arrived. */
export const ANSWERS_IN_FLIGHT = 125;

export function openPractice(player, number) {
  const { url, asker } = stage(player, number);
  const voters = IDS.filter((id) => id !== asker);
  const trial = { number, asker, voters, ticked: new Set(), isAsked: false, answers: null };
  player.open(url, {
    mode: "practice",
    address: `#practice=${number}`,
    panels: ["logs"],
    hasRoles: true,
    speed: 0.06,
    end: Number(url.match(/\d+$/)[0]) + ANSWERS_IN_FLIGHT,
    onEnd: () => {
      trial.answers = player.motion.packets.filter(({ to, kind }) => to === asker && ["yes", "no"].includes(kind));
      player.refresh();
    },
    signature: () => [trial, [...trial.ticked]],
    guide: () => guide(player, trial),
  });
}

/** Lets some leaders take writes that reach only a few nodes, and then restarts all nodes in one term. */
export function stage(player, number) {
  const timeline = player.newTimeline(`#seed=${number}&nodes=5`);
  let random = number;
  const below = (limit) =>
    ((random = (Math.imul(random ^ (random >>> 15), 0x2c1b3c6d) + 0x9e3779b9) >>> 0) % 1009) % limit;
  const some = (ids, count) => {
    const rest = [...ids];
    return Array.from({ length: count }, () => rest.splice(below(rest.length), 1)[0]);
  };
  const state = () => timeline.engine.call("state");
  const wait = (millis) => timeline.advance(timeline.now + millis);
  const waitFor = (isTrue) => {
    for (let tries = 0; tries < 500 && !isTrue(state()); tries++) wait(20);
  };
  const isolate = (ids) => timeline.command(`isolate ${ids.map((id) => `n${id}`).join(" ")}`);
  const restartAll = () => {
    IDS.forEach((id) => timeline.command(`kill n${id}`));
    wait(800);
    timeline.command("heal");
    IDS.forEach((id) => timeline.command(`start n${id}`));
  };

  let [writes, former] = [0, 0];
  for (let round = 0; round < 3; round++) {
    const others = IDS.filter((id) => id !== former);
    const electors = round === 0 ? IDS : some(others, 3);
    isolate(electors);
    waitFor(({ leader }) => leader);
    former = state().leader;
    if (round === 0) wait(400);
    const followers = electors.filter((id) => id !== former);
    isolate([former, ...some(followers, below(2))]);
    for (let left = round === 0 ? 2 + below(3) : below(2); left > 0; left--) timeline.command(`put x ${++writes}`);
    wait(600);
    restartAll();
  }
  // A campaign brings all to one term, and ends before anybody wins it. So only the logs decide the next one.
  const newest = Math.max(...state().nodes.map(({ term }) => term));
  waitFor(({ nodes }) => nodes.every(({ term }) => term > newest));
  restartAll();
  wait(100);
  const lastOf = ({ log }) => 1000 * (log.at(-1)?.[1] ?? 0) + log.length;
  const byLog = state().nodes.sort((a, b) => lastOf(a) - lastOf(b));
  return { url: timeline.engine.call("url"), asker: byLog[below(4)].id };
}

function guide(player, trial) {
  const { number, asker, voters, ticked, isAsked, answers } = trial;
  const toggle = (id) => () => {
    if (!ticked.delete(id)) ticked.add(id);
    player.refresh();
  };
  const ask = () => {
    trial.isAsked = true;
    player.command(`timeout n${asker}`);
    player.play();
  };
  const voter = (id) =>
    button(`n${id}`, toggle(id), { "aria-pressed": ticked.has(id), ...(isAsked && { disabled: "" }) });
  return [
    h("p", { class: "kicker" }, `Practice · exercise ${number}`),
    h("h2", {}, "Which nodes grant their vote?"),
    h("p", {}, "Several leader failures produced these logs. All nodes have just restarted, and all links work."),
    h(
      "div",
      { class: "task" },
      h("p", {}, h("strong", {}, "Predict: "), `n${asker} times out first. Select each node that would vote for it.`),
      h("div", { class: "actions" }, voters.map(voter)),
      !isAsked && button("Check my prediction", ask, { class: "primary" }),
    ),
    answers && verdict(player, trial),
  ];
}

function verdict(player, { number, asker, ticked, answers }) {
  const isRight = ({ from, kind }) => ticked.has(from) === (kind === "yes");
  const votes = 1 + answers.filter(({ kind }) => kind === "yes").length;
  const line = (answer) =>
    h(
      "li",
      {},
      h("span", { class: isRight(answer) ? "good" : "bad" }, isRight(answer) ? "Correct. " : "Incorrect. "),
      `n${answer.from}: ${answer.meaning}`,
    );
  const rule =
    "A node votes only for a candidate whose log is **at least as up-to-date** as its own. It compares the last terms first, and then the lengths.";
  return [
    h("h3", { role: "status" }, answers.every(isRight) ? "All four are correct." : "Compare the last entries again."),
    h("ul", { class: "why" }, answers.toSorted((a, b) => a.from - b.from).map(line)),
    h(
      "p",
      {},
      `Including its own vote, n${asker} has ${votes} of 5 votes, so it ${votes >= 3 ? "can" : "cannot"} win. `,
      prose(rule),
    ),
    h(
      "div",
      { class: "actions" },
      h("a", { href: `#practice=${number + 1}`, class: "button primary lead" }, "Next exercise"),
      h("a", { href: player.url, class: "button" }, "Continue in the sandbox"),
    ),
  ];
}
