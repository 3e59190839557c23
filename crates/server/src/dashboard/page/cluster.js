// Asks every member for its report while the page is visible, and chooses the member for all other calls.

import { call, needsLogin, session } from "./api.js";

const POLL_MILLIS = 2000;
const PATIENCE_MILLIS = 3000;
export const KEPT_SECONDS = 900;

/** `status` is the report of the member in use, and `reports` are those of all members that answer. */
export const cluster = { status: null, reports: [], error: null, needsLogin: false };

/** The members by origin: `id`, the Unix time `started`, the `load` of each second, and the last `report`. */
export const sources = new Map();

let onChange;

export function startPolling(listener) {
  onChange = listener;
  const poll = () => document.hidden || cluster.needsLogin || refresh();
  setInterval(poll, POLL_MILLIS);
  document.addEventListener("visibilitychange", poll);
  refresh();
}

/** Asks all members. One that hangs does not delay the others. Resolves with the answer of the member in use. */
export async function refresh() {
  const isFirst = !cluster.status;
  const own = sources.get(location.origin);
  const others = (cluster.status?.members ?? []).filter((member) => member.id !== own.id && !member.witness);
  const wanted = new Map(others.map((member) => [originOf(member), member.id]));
  wanted.delete(null);
  wanted.set(location.origin, null);
  for (const origin of sources.keys()) if (!wanted.has(origin)) sources.delete(origin);
  for (const [origin, id] of wanted) {
    if (!sources.has(origin)) sources.set(origin, { origin, load: [] });
    const source = sources.get(origin);
    source.pending ??= ask(source, id).then(() => {
      source.pending = null;
      publish();
    });
  }
  await sources.get(session.origin)?.pending;
  if (isFirst && cluster.status) await refresh();
}

/** The address at which the browser asks a member. A page with TLS never sends its token without. */
export function originOf(member) {
  const urls = member.urls.filter((url) => url.startsWith(`${location.protocol}//`) && URL.canParse(url));
  const url = urls.find((url) => !/\/\/(localhost|127\.0\.0\.1):/.test(url)) ?? urls[0];
  return url ? new URL(url).origin : null;
}

async function ask(source, expectedId) {
  const options = { origin: source.origin, signal: AbortSignal.timeout(PATIENCE_MILLIS) };
  try {
    if (!source.report) {
      // From the browser, a member's address may lead to another server. That one must not get the token.
      const hello = await call("hello", {}, { ...options, token: null });
      if (expectedId && hello.id !== expectedId) throw new Error(`Another server answers at ${source.origin}.`);
      if (hello.needsLogin && !session.login) throw new Error("user name is empty");
    }
    const report = await call("status", { since: (source.load.at(-1)?.second ?? -1) + 1 }, options);
    const started = Math.round(Date.now() / 1000) - report.past.uptime;
    const isSameRun = source.id === report.id && Math.abs(started - source.started) <= 4;
    // After a restart the member counts its seconds anew, so the next call asks for all of them.
    const load =
      isSameRun || source.load.length === 0 ? [...source.load, ...report.past.load].slice(-KEPT_SECONDS) : [];
    if (!isSameRun) source.started = started;
    Object.assign(source, { id: report.id, load, error: null, report: { ...report, syncMillis: syncMillis(load) } });
  } catch (error) {
    Object.assign(source, { report: null, error });
  }
}

/** The median time of a sync in the last five seconds that had any. */
function syncMillis(load) {
  const medians = load
    .filter(({ syncs }) => syncs[0] > 0)
    .slice(-5)
    .map(({ syncs }) => syncs[1] / 1000);
  return medians.sort((a, b) => a - b)[medians.length >> 1];
}

function publish() {
  const inUse = sources.get(session.origin);
  const answering = [...sources.values()].filter((source) => source.report);
  const candidates = inUse?.report ? [inUse, ...answering] : answering;
  const chosen = candidates.find((source) => source.report.leader) ?? candidates[0];
  cluster.needsLogin = Boolean(inUse?.error && needsLogin(inUse.error));
  cluster.reports = answering.map((source) => source.report);
  cluster.error = chosen || cluster.needsLogin ? null : inUse?.error;
  if (chosen && !cluster.needsLogin) {
    cluster.status = chosen.report;
    session.origin = chosen.origin;
    if (chosen !== inUse) document.dispatchEvent(new Event("memberchange"));
  }
  onChange();
}
