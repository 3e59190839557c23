// Asks one member for its report, and through it for those of the others, while the page is visible.

import { call, needsLogin, session, sleep } from "./api.js";

const POLL_MILLIS = 2000;
const TIMEOUT_MILLIS = 4000;
/** `quorate dashboard` has shorter limits of its own, and then says which endpoint has failed. */
const LOCAL_TIMEOUT_MILLIS = 30_000;

/**
 * `status` is the report of the member in use, and `reports` are those of all members that answer.
 * `silent` has the reason why a member does not, by its id.
 */
export const cluster = { status: null, reports: [], silent: new Map(), error: null, needsLogin: false };

/** The reports of the members that answer, by id. */
const reports = new Map();

let onChange;
let pending = null;
/** The members whose reports are on their way. */
const asked = new Set();

export function startPolling(listener) {
  onChange = listener;
  const poll = () => document.hidden || cluster.needsLogin || refresh();
  setInterval(poll, POLL_MILLIS);
  document.addEventListener("visibilitychange", poll);
  refresh();
}

/** Asks all members. One that hangs does not delay the others. Resolves with the answer of the member in use. */
export function refresh() {
  pending ??= askMemberInUse().finally(() => {
    pending = null;
    publish();
  });
  return pending;
}

/** The address at which the browser asks a member. A page with TLS never sends its token without. */
function originOf(member) {
  const urls = member.urls.filter((url) => url.startsWith(`${location.protocol}//`) && URL.canParse(url));
  const url = urls.find((url) => !/\/\/(localhost|127\.0\.0\.1):/.test(url)) ?? urls[0];
  return url ? new URL(url).origin : null;
}

async function askMemberInUse() {
  let answer = await askAt(session.origin).catch((error) => ({ error }));
  cluster.needsLogin = Boolean(answer.error && needsLogin(answer.error));
  if (cluster.needsLogin) return void (cluster.error = null);
  if (!answer.report?.leader && !session.local) {
    const other = await askElsewhere(Boolean(answer.report));
    answer = other ?? answer;
  }
  cluster.error = answer.error ?? null;
  if (answer.error) return reports.clear();
  const { origin, report } = answer;
  const isOther = cluster.status && cluster.status.id !== report.id;
  session.origin = origin;
  cluster.status = report;
  note(report);
  if (isOther) document.dispatchEvent(new Event("memberchange"));
  const ids = report.members.filter(({ witness }) => !witness).map(({ id }) => id);
  for (const known of [reports, cluster.silent]) {
    for (const id of known.keys()) if (id !== report.id && !ids.includes(id)) known.delete(id);
  }
  ids.filter((id) => id !== report.id && !asked.has(id)).forEach(askThrough);
}

/** The report of the member at an origin. */
async function askAt(origin, isNew = false) {
  const options = { origin, signal: AbortSignal.timeout(session.local ? LOCAL_TIMEOUT_MILLIS : TIMEOUT_MILLIS) };
  if (!cluster.status || cluster.error || isNew) {
    // From the browser, a member's address may lead to another server. That one must not get the token.
    const hello = await call("hello", {}, { ...options, token: null });
    const isMember = cluster.status?.members.some(({ id }) => id === hello.id);
    if (origin !== location.origin && !isMember)
      throw new Error(`The server at ${origin} is not a member of this cluster.`);
    if (hello.needsLogin && !session.login) throw new Error("user name is empty");
    if (hello.local && !session.local) {
      session.local = hello.local;
      return askAt(origin, isNew);
    }
  }
  const report = await call("status", { brief: true }, options);
  if (report.needsLogin && session.local) session.login ??= await call("caller", {}, options);
  return { origin, report };
}

/** The first report from another origin that knows a leader; unless `needsLeader`, else any. */
async function askElsewhere(needsLeader) {
  const members = cluster.status?.members.filter(({ witness }) => !witness) ?? [];
  const origins = new Set([location.origin, ...members.map(originOf)]);
  const attempts = [...origins].filter((origin) => origin && origin !== session.origin).map((origin) => askAt(origin, true));
  let leaderless;
  const led = attempts.map(async (attempt) => {
    const answer = await attempt;
    if (answer.report.leader) return answer;
    leaderless ??= answer;
    throw new Error("The member has no leader.");
  });
  // An origin that hangs must not hold back the report that is at hand.
  const limit = needsLeader ? [sleep(POLL_MILLIS / 2)] : [];
  return Promise.any([...led, ...limit]).catch(() => (needsLeader ? undefined : leaderless));
}

async function askThrough(member) {
  asked.add(member);
  try {
    note(await call("status", { brief: true }, { member, signal: AbortSignal.timeout(2 * TIMEOUT_MILLIS) }));
  } catch (error) {
    cluster.silent.set(member, error.message);
    reports.delete(member);
  }
  asked.delete(member);
  publish();
}

function note(report) {
  reports.set(report.id, report);
  cluster.silent.delete(report.id);
}

function publish() {
  cluster.reports = [...reports.values()];
  onChange();
}
