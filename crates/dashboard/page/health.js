// Puts the server's verdict into the page's words, and adds commands. It judges nothing, and uses no network.

import { folderOf, fromText, shellWord } from "./bytes.js";
import { count } from "./format.js";

const LEVELS = { well: "good", unknown: "unknown", degraded: "warn", failing: "bad" };
// These two strings are part of the protocol and must not be reworded: members of every release send them.
const CAUSE_SEPARATOR = ": ";
const SET_ASIDE = "set-aside";
const CLIENT_TROUBLES = { watcher: "a watcher does not keep up", flood: "one client causes most of the load" };

/**
 * The `level`, a `headline`, the `members`, and `findings` with advice and commands. The verdict is that of `status`.
 * The other `reports` only add figures.
 */
export function present(status, reports) {
  const { state, findings } = status.health;
  const members = status.members
    .map((member) => describe(member, status, reports))
    .sort((a, b) => a.name.localeCompare(b.name));
  const [headline, detail] = state === "failing" ? aboutFailure(status, members) : aboutWrites(status, members);
  const stops = findings.some(({ cause }) => cause === "no_majority");
  // All members have the same keys, so most of them run short together.
  const low = findings.filter(isAboutKeys);
  const repeated = status.alarms.some(({ kind }) => kind === "NOSPACE") ? low : low.slice(1);
  const advised = findings
    .filter((finding) => finding.cause !== "alarm" && !repeated.includes(finding))
    .map((finding) => advise(finding, status, stops));
  const kinds = Map.groupBy(status.alarms, (alarm) => (alarm.kind === "NOSPACE" ? alarm.kind : alarm));
  return {
    level: LEVELS[state],
    headline,
    detail,
    members,
    findings: [...[...kinds.values()].map((alarms) => aboutAlarm(alarms, status)), ...advised],
  };
}

/** Adds the members' notices about clients and keys to the result of `present`. */
export function withNotices(health, notices) {
  const findings = [...health.findings];
  const space = notices.find(({ kind }) => kind === "space");
  const place = findings.findIndex(({ isAboutSpace }) => isAboutSpace);
  if (space && place >= 0) {
    const more = { text: "Show what takes the space.", view: "space", query: { prefix: folderAbove(space) } };
    findings.splice(place, 0, { text: `${space.text}.`, advice: space.advice, more });
  }
  const clients = Object.keys(CLIENT_TROUBLES).flatMap((wanted) => notices.filter(({ kind }) => kind === wanted));
  const more = { text: "Show the clients.", view: "clients" };
  findings.push(...clients.map(({ text, advice }) => ({ text: `${text}.`, advice, more })));
  if (clients.length === 0 || health.level !== "good") return { ...health, findings };
  const trouble = [...new Set(clients.map(({ kind }) => CLIENT_TROUBLES[kind]))].join(", and ");
  return { ...health, level: "warn", headline: `The members are well, but ${trouble}.`, findings };
}

const folderAbove = ({ prefixBase64 }) => folderOf(atob(prefixBase64).slice(0, -1));

const healthOf = (member, status) => status.health.members.find(({ id }) => id === member);

function describe(member, status, reports) {
  const { state = "unknown", sync, diskWait, uptime, disk } = healthOf(member.id, status) ?? {};
  const findings = status.health.findings.filter((finding) => finding.member === member.id);
  const report = reports.find(({ id }) => id === member.id);
  const leads = member.id === status.leader;
  const ofLeader = reports.find(({ id }) => id === status.leader)?.members.find(({ id }) => id === member.id);
  const unsent = leads ? 0 : (ofLeader?.lag ?? null);
  return {
    ...member,
    report,
    level: LEVELS[state],
    role: leads ? "leader" : member.witness ? "witness" : member.voter ? "follower" : "learner",
    lag: unsent === null ? null : unsent + (report?.unapplied ?? 0),
    up: !findings.some(({ cause }) => cause === "down" || cause === "silent"),
    stores: !findings.some(({ effect }) => effect === "not_storing"),
    syncMillis: 1000 * (findings.some(({ cause }) => cause === "disk_hung") ? diskWait : sync),
    uptime,
    disk,
  };
}

function aboutFailure(status, members) {
  const has = (cause) => status.health.findings.some((finding) => finding.cause === cause);
  const stale = "Keys shown here may be out of date.";
  if (has("no_majority")) return ["Writes have stopped: there is no majority.", stale];
  if (has("alarm")) return ["An alarm stops writes.", "It applies to all members."];
  if (members.length === 1 || status.health.findings.some(({ effect }) => effect === "writes_stop"))
    return ["Writes have stopped.", stale];
  const own = members.find(({ id }) => id === status.id)?.name ?? "this member";
  return [`Writes through ${own} fail.`, `Other members may still take them. ${stale}`];
}

function aboutWrites(status, members) {
  if (!status.leader) return ["Writes wait: the members are electing a leader.", "That usually takes a second or two."];
  const voters = members.filter((member) => member.voter);
  const leader = members.find((member) => member.id === status.leader)?.name ?? "A leaving member";
  const leads = `${leader} leads in term ${status.term}.`;
  const unknown = members.filter(({ level }) => level === "unknown").map(({ name }) => name);
  if (status.health.state === "unknown")
    return [
      `The health of ${unknown.join(", ") || "the cluster"} is not known.`,
      `${leads} A member has not reported for a moment, or its work is waiting. A cause is named within seconds, unless it runs an older release.`,
    ];
  const current = voters.filter((member) => member.stores).length;
  const spare = current - (Math.floor(voters.length / 2) + 1);
  const margin =
    spare > 0
      ? `Writes are safe, and go on if ${count(spare, "member fails", "members fail")}.`
      : `Writes are safe; one ${current < voters.length ? "more " : ""}failure stops them.`;
  const detail = `${leads} ${current} of ${count(voters.length, "voter")} in step.`;
  return [status.health.state === "well" ? `All is well. ${margin}` : margin, detail];
}

function advise({ member: id, cause, text, advice }, status, lacksMajority) {
  const member = status.members.find((member) => member.id === id);
  const finding = { text: `${member ? text : text[0].toUpperCase() + text.slice(1)}.`, advice };
  if (isAboutKeys({ cause, text }))
    return { ...finding, advice: freeing(status), commands: [compaction(status)], isAboutSpace: true };
  if (cause !== "down" || !member) return finding;
  if (status.managed) return finding;
  if (!member.voter && member.urls.length === 0)
    return {
      ...finding,
      advice: "It was added, but has not started. Start it, or remove it:",
      commands: [`quorate ctl member remove ${member.id}`],
    };
  return lacksMajority ? { ...finding, advice: "Start it." } : { ...finding, commands: [replacement(member)] };
}

function aboutAlarm(alarms, view) {
  const [{ kind, member, source, isForDisk }, ...same] = alarms;
  const cause = (text) => text.slice(text.lastIndexOf(CAUSE_SEPARATOR));
  const others = same.map((alarm) => {
    const name = view.members.find(({ id }) => id === alarm.member)?.name;
    return name && cause(alarm.source) === cause(source) ? name : alarm.source;
  });
  const text = `Alarm ${kind} for ${source}.${others.length > 0 ? ` Also for ${others.join(", ")}.` : ""}`;
  if (alarms.every((alarm) => alarm.isForDisk && !doKeysFillDisk(alarm.member, view))) {
    const advice =
      "Remove other files from the disk, or enlarge it. The alarm ends automatically when a quorum has space again.";
    return { text, advice };
  }
  if (kind === "NOSPACE") {
    const advice =
      `${isForDisk ? "Free its disk, or make the keys smaller. " : ""}${freeing(view)} ` +
      "The alarm ends by itself when there is space again. Disarm it only if it was raised by hand.";
    // A compaction cannot be undone, so it is offered only when it helps.
    const first = isMostlyLive(view) ? "quorate ctl du" : compaction(view);
    return { text, advice, commands: [first, "quorate ctl alarm disarm"], isAboutSpace: true };
  }
  const damaged = view.members.filter(({ id }) => id === member && !view.managed);
  const end = view.managed ? "start it again." : "replace it:";
  const advice = `Compare the members. Stop the one that differs, move its data directory away, and ${end}`;
  return {
    text,
    advice,
    commands: ["quorate ctl endpoint hashkv --cluster", ...damaged.map(replacement), "quorate ctl alarm disarm"],
  };
}

function replacement(member) {
  const [name, url] = [member.name, member.peerUrl ?? "URL"].map((text) => shellWord(fromText(text)));
  return `quorate member replace --dead ${name} --name ${name} --peer-url ${url}`;
}

function freeing({ historyBytes = 0, bytes }) {
  const history = `${Math.round((100 * historyBytes) / bytes)} % of the space is history`;
  return !isMostlyLive({ historyBytes, bytes })
    ? `${history}, which a compaction frees. ${NO_UNDO}`
    : `Only ${history}: delete keys and then compact, or give the members more space. ${NO_UNDO}`;
}

/** A compaction does not help a member whose old data is in the way. */
const isAboutKeys = ({ cause, text }) => cause === "space_low" && !text.includes(SET_ASIDE);

/** False without the member's report, because advice to discard history needs evidence. */
const doKeysFillDisk = (member, status) => healthOf(member, status)?.disk?.isDataNegligible === false;

const isMostlyLive = ({ historyBytes = 0, bytes }) => historyBytes < bytes / 4;
const compaction = (view) => `quorate ctl compaction ${view.revision}`;
const NO_UNDO = "Compacted changes cannot be undone.";
