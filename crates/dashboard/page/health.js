// Puts the server's verdict into the page's words, and adds commands. It judges nothing, and uses no network.

import { folderOf, fromText, shellWord } from "./bytes.js";
import { count, memberList } from "./format.js";

const LEVELS = { well: "good", unknown: "unknown", degraded: "warn", failing: "bad" };
// These two strings are part of the protocol and must not be reworded: members of every release send them.
const CAUSE_SEPARATOR = ": ";
const SET_ASIDE = "set-aside";
const REPLICATOR_CAUSES = ["migration_stalled", "migration_diverged"];
const CLIENT_TROUBLES = { watcher: "a watcher is lagging", flood: "one client is generating most of the load" };

/**
 * The `level`, a `headline`, the `members`, and `findings` with advice and commands. The verdict is that of `status`.
 * The other `reports` only add figures and security `warnings`.
 */
export function present(status, reports) {
  const { state, findings, migration } = status.health;
  const members = status.members
    .map((member) => describe(member, status, reports))
    .sort((a, b) => a.name.localeCompare(b.name));
  const [headline, detail] = state === "failing" ? aboutFailure(status, members) : aboutWrites(status, members);
  // All members have the same keys, so most of them run short together.
  const low = findings.filter(isAboutKeys);
  const repeated = status.alarms.some(({ kind }) => kind === "NOSPACE") ? low : low.slice(1);
  const advised = findings
    .filter((finding) => finding.cause !== "alarm" && !repeated.includes(finding))
    .map((finding) => advise(finding, status));
  const kinds = Map.groupBy(status.alarms, (alarm) => (alarm.kind === "NOSPACE" ? alarm.kind : alarm));
  return {
    level: LEVELS[state],
    headline,
    detail: migration ? `${detail} Live migration: ${migration.summary}.` : detail,
    members,
    findings: [...[...kinds.values()].map((alarms) => aboutAlarm(alarms, status)), ...advised],
    warnings: securityWarnings(status, members),
  };
}

/** Merges the equal warnings of all members. Older releases report none. */
function securityWarnings(status, members) {
  const reported = members.flatMap(({ id, name, report }) => {
    const warnings = (id === status.id ? status : report)?.warnings ?? [];
    return warnings.map((warning) => ({ ...warning, name }));
  });
  return [...Map.groupBy(reported, ({ text }) => text)].map(([text, equal]) => ({
    text: `Warning: ${text} (${memberList(equal.map(({ name }) => name))}).`,
    advice: equal[0].advice,
    details: [...new Set(equal.flatMap(({ details = [] }) => details))],
  }));
}

/** Adds the members' notices about clients and keys to the result of `present`. */
export function withNotices(health, notices) {
  const findings = [...health.findings];
  const space = notices.find(({ kind }) => kind === "space");
  const place = findings.findIndex(({ isAboutSpace }) => isAboutSpace);
  if (space && place >= 0) {
    const more = { text: "View space usage.", view: "space", query: { prefix: folderAbove(space) } };
    findings.splice(place, 0, { text: `${space.text}.`, advice: space.advice, more });
  }
  const clients = Object.keys(CLIENT_TROUBLES).flatMap((wanted) => notices.filter(({ kind }) => kind === wanted));
  const more = { text: "View client activity.", view: "clients" };
  findings.push(...clients.map(({ text, advice }) => ({ text: `${text}.`, advice, more })));
  if (clients.length === 0 || health.level !== "good") return { ...health, findings };
  const trouble = [...new Set(clients.map(({ kind }) => CLIENT_TROUBLES[kind]))].join(" and ");
  return { ...health, level: "warn", headline: `All members are healthy, but ${trouble}.`, findings };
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
    role: leads ? "leader" : roleOf(member),
    lag: unsent === null ? null : unsent + (report?.unapplied ?? 0),
    up: !findings.some(({ cause }) => cause === "down" || cause === "silent"),
    stores: !findings.some(({ effect }) => effect === "not_storing"),
    syncMillis: 1000 * (findings.some(({ cause }) => cause === "disk_hung") ? diskWait : sync),
    uptime,
    disk,
  };
}

function roleOf(member) {
  if (member.standby) return "standby";
  if (member.witness) return "witness";
  return member.voter ? "follower" : "learner";
}

function aboutFailure(status, members) {
  const has = (cause) => status.health.findings.some((finding) => finding.cause === cause);
  const stale = "The dashboard may show stale data.";
  if (has("no_majority")) return ["The cluster has lost quorum and cannot accept writes.", stale];
  if (has("alarm")) return ["An active alarm is blocking writes.", "The alarm affects the entire cluster."];
  if (members.length === 1 || status.health.findings.some(({ effect }) => effect === "writes_stop"))
    return ["The cluster cannot accept writes.", stale];
  const own = members.find(({ id }) => id === status.id)?.name;
  const target = own ? `member "${own}"` : "this member";
  return [`Writes sent to ${target} are failing.`, `Other members may still accept writes. ${stale}`];
}

function aboutWrites(status, members) {
  if (!status.leader)
    return [
      "A leader election is in progress.",
      "Writes are delayed until a leader is elected, which usually takes one or two seconds.",
    ];
  const voters = members.filter((member) => member.voter);
  const leader = members.find((member) => member.id === status.leader)?.name;
  const leads = `The leader in term ${status.term} is ${leader ? `"${leader}"` : "a member that is being removed"}.`;
  const unknown = members.filter(({ level }) => level === "unknown").map(({ name }) => name);
  if (status.health.state === "unknown")
    return [
      `The health status of ${unknown.length > 0 ? memberList(unknown) : "the cluster"} is unknown.`,
      `${leads} A member has not sent a recent health report or is slow to complete pending operations. ` +
        "If the problem persists, the cause appears here within seconds. " +
        "Members that run a release before 0.2.0 do not send health reports.",
    ];
  const current = voters.filter((member) => member.stores).length;
  const spare = status.health.failuresTolerated ?? current - (Math.floor(voters.length / 2) + 1);
  const margin =
    spare > 0
      ? `It can tolerate ${count(spare, "member failure")}.`
      : `One ${current < voters.length ? "more " : ""}member failure would cause quorum loss.`;
  const detail = `${leads} Available voting members: ${current} of ${voters.length}.`;
  return [`The cluster is ${conditionOf(status.health)}. ${margin}`, detail];
}

function conditionOf({ state, migration }) {
  if (migration?.readOnly) return `a ${state === "well" ? "healthy" : "degraded"} read-only replica`;
  return state === "well" ? "healthy" : "degraded but accepts writes";
}

function advise({ member: id, cause, text, advice }, status) {
  const member = status.members.find((member) => member.id === id);
  const finding = { text: `${text[0].toUpperCase()}${text.slice(1)}.`, advice };
  if (isAboutKeys({ cause, text }))
    return { ...finding, advice: freeing(status), commands: [compaction(status)], isAboutSpace: true };
  if (REPLICATOR_CAUSES.includes(cause) && status.replicatorProblems?.length > 0)
    return { ...finding, text: `${finding.text} Details: ${status.replicatorProblems.join("; ")}.` };
  if (cause !== "down" || !member) return finding;
  if (status.managed) return finding;
  if (!member.voter && member.urls.length === 0)
    return {
      ...finding,
      advice: "The member was added to the cluster but has not started. Start the member, or remove it:",
      commands: [`quorate ctl member remove ${member.id}`],
    };
  return finding;
}

function aboutAlarm(alarms, view) {
  const [{ kind, member, source, isForDisk }, ...same] = alarms;
  const cause = (text) => text.slice(text.lastIndexOf(CAUSE_SEPARATOR));
  const others = same.map((alarm) => {
    const name = view.members.find(({ id }) => id === alarm.member)?.name;
    return name && cause(alarm.source) === cause(source) ? `"${name}"` : alarm.source;
  });
  const also = others.length > 0 ? ` The alarm is also active for ${others.join(", ")}.` : "";
  const text = `The ${kind} alarm is active for ${source}.${also}`;
  if (alarms.every((alarm) => alarm.isForDisk && !doKeysFillDisk(alarm.member, view))) {
    const advice =
      "Remove unrelated files from the disk, or expand the disk. " +
      "The alarm clears automatically when a quorum of members has enough free space.";
    return { text, advice };
  }
  if (kind === "NOSPACE") {
    const advice =
      `${isForDisk ? "Free up disk space on the member, or reduce the database size. " : ""}${freeing(view)} ` +
      "The alarm clears automatically when enough space is available. Disarm it only if it was raised manually.";
    // A compaction cannot be undone, so it is offered only when it helps.
    const first = isMostlyLive(view) ? "quorate ctl du" : compaction(view);
    return { text, advice, commands: [first, "quorate ctl alarm disarm"], isAboutSpace: true };
  }
  const { advice } = view.health.findings.find((finding) => finding.cause === "alarm") ?? {};
  const replacements = view.members
    .filter(({ id }) => id === member)
    .map(({ name }) => `quorate recover --replace ${shellWord(fromText(name))}`);
  return { text, advice, commands: ["quorate ctl endpoint hashkv --cluster", ...replacements] };
}

function freeing({ historyBytes = 0, bytes }) {
  const history = `${Math.round((100 * historyBytes) / bytes)}% of the database is revision history`;
  return !isMostlyLive({ historyBytes, bytes })
    ? `${history}. Compact the history to reclaim that space. ${NO_UNDO}`
    : `Only ${history}. Delete unneeded keys and then compact, or increase the members' storage capacity. ${NO_UNDO}`;
}

/** A compaction does not help a member whose old data is in the way. */
const isAboutKeys = ({ cause, text }) => cause === "space_low" && !text.includes(SET_ASIDE);

/** False without the member's report, because advice to discard history needs evidence. */
const doKeysFillDisk = (member, status) => healthOf(member, status)?.disk?.isDataNegligible === false;

const isMostlyLive = ({ historyBytes = 0, bytes }) => historyBytes < bytes / 4;
const compaction = (view) => `quorate ctl compaction ${view.revision}`;
const NO_UNDO = "After compaction, you can no longer revert keys to the compacted revisions.";
