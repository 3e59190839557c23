// The members' reports on their use and their past. The last answer of a member is kept when it falls silent.

import { CODE, call, session } from "./api.js";
import { cluster } from "./cluster.js";
import { useEffect, useState } from "./ui.js";

/**
 * A report that each member is asked for every `millis`, while a view uses it. `request(old)` makes the body of a call,
 * and `merge(old, answer)` the new data.
 */
export const feed = (name, millis, request = () => ({}), merge = (_, answer) => answer) => ({
  name,
  millis,
  request,
  merge,
  members: new Map(),
});

/** The busiest callers, and all else about the present, over some seconds. */
export const topOf = (seconds) => feed("top", 2000, () => ({ seconds }));
export const TOP = topOf(10);

/**
 * Follows a feed. Returns `reports`, the data of the members that have ever answered; `current`, those whose last call
 * succeeded; `missing`, the names of all others; and `denied`. Each report gets `member`, and `skew`, the seconds to add
 * to its times for the browser's clock.
 */
export function useFeed(source, members) {
  const [, setRound] = useState(0);
  const asked = members.filter((member) => !member.witness).sort((a, b) => a.name.localeCompare(b.name));
  useEffect(() => {
    const poll = () => asked.forEach(({ id }) => ask(source, id)?.then(() => setRound((round) => round + 1)));
    const timer = setInterval(poll, source.millis);
    poll();
    return () => clearInterval(timer);
  }, [source, asked.map(({ id }) => id).join()]);
  const states = asked.map((member) => ({ member, ...stateOf(source, member.id) }));
  const isMissing = ({ member, error }) => error || cluster.silent.has(member.id);
  const reportOf = ({ member, data, skew }) => (data ? [{ ...data, member, skew }] : []);
  return {
    reports: states.flatMap(reportOf),
    current: states.filter((state) => !isMissing(state)).flatMap(reportOf),
    missing: states.filter(isMissing).map(({ member }) => member.name),
    denied: states.some(({ error }) => error?.code === CODE.denied),
  };
}

/** What one user was shown is never shown to the next. */
function stateOf(source, id) {
  if (source.members.get(id)?.login !== session.login) source.members.delete(id);
  if (!source.members.has(id)) source.members.set(id, { login: session.login });
  return source.members.get(id);
}

function ask(source, id) {
  const state = stateOf(source, id);
  // Calls to a frozen member would take up the few connections that a browser allows.
  const isFutile = cluster.needsLogin || cluster.silent.has(id) || state.error?.code === CODE.denied;
  if (document.hidden || state.pending || isFutile) return null;
  state.pending = true;
  return call(source.name, source.request(state.data), { member: id, signal: AbortSignal.timeout(5000) })
    .then((answer) => {
      // Small differences are the time that the call took, and would make the plots jitter.
      const skew = Math.floor(Date.now() / 1000) - answer.now;
      if (!(Math.abs(skew - state.skew) <= 3)) state.skew = Math.abs(skew) <= 3 ? 0 : skew;
      Object.assign(state, { data: source.merge(state.data, answer), error: null });
    })
    .catch((error) => (state.error = error))
    .finally(() => (state.pending = false));
}
