// Turns the members' reports into sentences. It uses no network and no page.

import { fromText, shellWord } from "./bytes.js";
import { count, millis, size } from "./format.js";

const FAR_BEHIND = 1000;
const SLOW_SYNC_MILLIS = 50;
const ALMOST_FULL = 0.8;

/** The `level`, a `headline`, the `members`, and `findings` with advice and commands. */
export function assess(reports) {
  // The newest leader knows best. Without its report, any member that follows one does.
  const rank = (report) => (report.leader ? 2 * report.term + Number(report.leader === report.id) : 0);
  const view = reports.reduce((best, report) => (rank(report) > rank(best) ? report : best));
  const members = view.members
    .map((member) => describe(member, view, reports))
    .sort((a, b) => a.name.localeCompare(b.name));
  const voters = members.filter((member) => member.voter);
  const majority = Math.floor(voters.length / 2) + 1;
  const up = voters.filter((member) => member.up);
  const current = up.filter((member) => !member.behind);
  const findings = [
    ...view.alarms.map((alarm) => aboutAlarm(alarm, view)),
    ...members.flatMap((member) => aboutMember(member, up.length >= majority) ?? []),
    ...aboutSpace(view),
  ];
  const verdict = (level, headline, detail) => ({ level, headline, detail, findings, members, view });
  // A follower may lack links that its leader has, so its count proves nothing while it has a leader.
  if (up.length < majority && (!view.leader || view.leader === view.id)) {
    return verdict(
      "bad",
      "Writes have stopped: there is no majority.",
      `${up.length} of ${voters.length} voters can be reached, and ${majority} are needed. ` +
        "Keys shown here may be out of date.",
    );
  }
  if (!view.leader)
    return verdict(
      "bad",
      "Writes wait: the members are electing a leader.",
      "If this lasts, check the network between the members.",
    );
  if (view.alarms.length > 0) return verdict("bad", "An alarm stops writes.", "It applies to all members.");
  const spare = current.length - majority;
  const leader = members.find((member) => member.id === view.leader)?.name ?? "A leaving member";
  // Only the leader knows how far each member is.
  const state = view.leader === view.id ? "in step" : "connected";
  const detail = `${leader} leads in term ${view.term}. ${current.length} of ${count(voters.length, "voter")} ${state}.`;
  const margin =
    spare > 0
      ? `Writes are safe, and go on if ${count(spare, "member fails", "members fail")}.`
      : `Writes are safe; one ${current.length < voters.length ? "more " : ""}failure stops them.`;
  return findings.length > 0 ? verdict("warn", margin, detail) : verdict("good", `All is well. ${margin}`, detail);
}

function describe(member, view, reports) {
  const report = reports.find(({ id }) => id === member.id);
  const leads = member.id === view.leader;
  const unsent = leads ? 0 : member.lag;
  const lag = unsent === null ? null : unsent + (report?.unapplied ?? 0);
  const role = leads ? "leader" : member.witness ? "witness" : member.voter ? "follower" : "learner";
  const up = member.connected && member.active !== false;
  return { ...member, report, role, lag, up, behind: member.snapshot || lag >= FAR_BEHIND };
}

function aboutMember(member, hasMajority) {
  const { name, report } = member;
  const disk = report?.syncMillis >= SLOW_SYNC_MILLIS && `its disk takes ${millis(report.syncMillis)} a sync`;
  const advice = disk
    ? "Give it a faster disk, or one that nothing else writes to."
    : "It catches up by itself. If the gap grows, check its network and its CPU.";
  if (!member.up && report)
    return { text: `${name} runs, but is cut off from other members.`, advice: "Check the network to its peer port." };
  if (!member.up && !member.voter && member.urls.length === 0)
    return {
      text: `${name} was added, but has not started.`,
      advice: "Start it, or remove it:",
      commands: [`quorate ctl member remove ${member.id}`],
    };
  if (!member.up && !hasMajority)
    return {
      text: `${name} cannot be reached.`,
      advice: "Start it again. If most members are gone for good, follow “A lost majority” in docs/operating.md.",
    };
  if (!member.up)
    return {
      text: `${name} cannot be reached.`,
      advice: "Start it again. If its data is lost, replace it:",
      commands: [replacement(member)],
    };
  if (member.snapshot) return { text: `${name} is far behind, and receives a snapshot.`, advice };
  if (member.behind)
    return { text: `${name} is ${count(member.lag, "entry", "entries")} behind${disk ? `: ${disk}` : ""}.`, advice };
  return disk ? { text: `${name} keeps up, but ${disk}.`, advice } : null;
}

function aboutAlarm({ kind, member, source }, view) {
  const text = `Alarm ${kind} for ${source}.`;
  if (kind === "NOSPACE") {
    const advice =
      `Free its disk, or delete keys and compact. ${NO_UNDO} ` +
      "The alarm ends when there is room; only one raised by hand needs to be disarmed.";
    return { text, advice, commands: [compaction(view), "quorate ctl alarm disarm"] };
  }
  const damaged = view.members.filter(({ id }) => id === member);
  const advice = "Compare the members. Stop the one that differs, move its data directory away, and replace it:";
  return {
    text,
    advice,
    commands: ["quorate ctl endpoint hashkv --cluster", ...damaged.map(replacement), "quorate ctl alarm disarm"],
  };
}

function aboutSpace(view) {
  if (view.alarms.length > 0 || view.bytes < ALMOST_FULL * view.quota) return [];
  return [
    {
      text: `Keys and history take ${size(view.bytes)} of ${size(view.quota)}.`,
      advice: `Compact the history. ${NO_UNDO}`,
      commands: [compaction(view)],
    },
  ];
}

function replacement(member) {
  const [name, url] = [member.name, member.peerUrl ?? "URL"].map((text) => shellWord(fromText(text)));
  return `quorate member replace --dead ${name} --name ${name} --peer-url ${url}`;
}

const compaction = (view) => `quorate ctl compaction ${view.revision}`;
const NO_UNDO = "Compacted changes cannot be undone.";
