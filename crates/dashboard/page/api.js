// Calls to the server, and the login. The token lives in this tab only, and is never a cookie.

import { decodeKey, fromText, shellWord } from "./bytes.js";

export const CODE = { denied: 7, outOfRange: 11, unavailable: 14, unauthenticated: 16 };

/**
 * The user, and the member that gets the calls. `cluster.js` chooses another one if that member fails.
 * Under `quorate dashboard`, `local` has the words for commands, and a login without a token is that command's.
 */
export const session = {
  origin: location.origin,
  login: JSON.parse(sessionStorage.getItem("quorate-login")),
  local: null,
};

/** The states of a watch, with their labels. */
export const WATCH_STATE = { live: "Live", reconnecting: "Reconnecting" };

export const sleep = (millis) => new Promise((resolve) => setTimeout(resolve, millis));

/** True if a new login would cure the error. */
export const needsLogin = (error) =>
  error.code === CODE.unauthenticated || /user name is empty|revision of auth store is old/.test(error.message);

export async function logIn(name, password) {
  const { token } = await call("v3/auth/authenticate", { name, password }, { token: null });
  session.login = { name, token };
  sessionStorage.setItem("quorate-login", JSON.stringify(session.login));
}

export function logOut() {
  sessionStorage.removeItem("quorate-login");
  location.reload();
}

/** Makes a call. With the id of a `member`, it fetches a report of that member. An error has the `code` of gRPC. */
export const call = async (name, body = {}, { member, ...options } = {}) =>
  (await post(name, { ...body, member }, options)).json();

/** A command of `quorate` with the flags that make it reach this cluster, as this user. It holds no secret. */
export function withConnection(command) {
  const user = session.login?.token ? `--user=${shellWord(fromText(session.login.name))}` : "";
  const { program = "quorate", flags = `--endpoints=${shellWord(session.origin)}` } = session.local ?? {};
  // A login that was made in the page replaces that of `quorate dashboard`.
  const all = [flags, user].filter(Boolean).join(" ");
  const [, words, operands = ""] = /^quorate ((?:ctl|member|snapshot) .*?)( -- .*)?$/.exec(command) ?? [];
  return words ? [program, words, all].filter(Boolean).join(" ") + operands : command;
}

/** A key at a revision, or null. Revision 0 is the newest one of the member. */
export async function getKey(key, revision = 0) {
  const { kvs } = await call("v3/kv/range", { key: btoa(key), revision, serializable: true });
  return kvs ? decodeKey(kvs[0]) : null;
}

/** The Unix times of revisions; null where the member does not know. */
export async function timesOf(revisions) {
  const ages = await call("times", { revisions });
  return ages.map((age) => (age === null ? null : Date.now() / 1000 - age));
}

/** Sends a transaction, and returns its revision. Throws `conflict` if a comparison fails. */
export async function transact(txn, conflict) {
  const answer = await call("v3/kv/txn", txn).catch((error) => {
    if (error.code === CODE.unavailable)
      error.message += " The change may have been applied. Check the affected keys before you retry.";
    throw error;
  });
  if (!answer.succeeded) throw new Error(conflict);
  return Number(answer.header.revision);
}

/**
 * Watches keys until `signal` aborts. After a broken connection it goes on with the next event.
 * A hidden tab holds no connection, because a browser allows only six to a server.
 * `onState` gets a `WATCH_STATE`. `onCaughtUp` is called when all past events have been delivered.
 */
export async function watch(request, signal, onEvents, { onState = () => {}, onCaughtUp } = {}) {
  const position = { revision: request.start_revision, delivered: 0 };
  let refusedLogin;
  while (!signal.aborted) {
    const attempt = new AbortController();
    for (const name of ["visibilitychange", "memberchange"]) {
      document.addEventListener(name, () => attempt.abort(), { signal: attempt.signal });
    }
    try {
      if (!document.hidden && session.login !== refusedLogin)
        await follow(request, position, AbortSignal.any([signal, attempt.signal]), { onEvents, onState, onCaughtUp });
    } catch (error) {
      if (needsLogin(error)) refusedLogin = session.login;
      else if (error.isFinal) throw error;
    } finally {
      attempt.abort();
    }
    if (signal.aborted) return;
    onState(WATCH_STATE.reconnecting);
    await sleep(1000);
  }
}

/** Delivers the past events of a watch request, up to but not including the revision `end`, and then returns. */
export function replay(request, end, signal, onEvents) {
  const done = new AbortController();
  function deliver(events) {
    onEvents(events.filter(({ revision }) => revision < end));
    if (events.at(-1).revision >= end) done.abort();
  }
  return watch(request, AbortSignal.any([signal, done.signal]), deliver, { onCaughtUp: () => done.abort() });
}

async function follow(request, position, signal, { onEvents, onState, onCaughtUp }) {
  const create_request = { ...request, start_revision: position.revision, fragment: true };
  // The server answers a progress request only after it has sent all earlier events.
  const messages = onCaughtUp ? [{ create_request }, { progress_request: {} }] : [{ create_request }];
  // A large revision arrives in fragments. If the connection broke between them, the first ones come again.
  let repeated = position.delivered;
  for await (const { result } of lines(await post("v3/watch", messages, { signal }))) {
    if (!result) return;
    if (result.canceled) {
      const compacted = Number(result.compact_revision ?? 0);
      const reason = compacted ? `History before revision ${compacted} has been compacted.` : result.cancel_reason;
      throw Object.assign(failure({ message: reason ?? "The watch was canceled." }), { isFinal: true, compacted });
    }
    onState(WATCH_STATE.live);
    if (!result.created && !result.events) onCaughtUp?.();
    const events = (result.events ?? [])
      .filter(() => repeated-- <= 0)
      .map(({ type, kv }) => ({ ...decodeKey(kv), deleted: type === "DELETE" }));
    for (const { revision } of events) {
      Object.assign(position, { revision, delivered: revision === position.revision ? position.delivered + 1 : 1 });
    }
    if (events.length === 0) continue;
    if (!result.fragment) Object.assign(position, { revision: position.revision + 1, delivered: 0 });
    onEvents(events);
  }
}

async function* lines(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    const complete = (rest + piece.value).split("\n");
    rest = complete.pop();
    yield* complete.map((line) => JSON.parse(line));
  }
}

/** `body` is one message, or an array of messages for a stream. */
async function post(
  name,
  body,
  { origin = session.origin, token = session.login?.token, signal = AbortSignal.timeout(30_000) },
) {
  const headers = { "content-type": "application/json", ...(token && { authorization: token }) };
  // A relative address keeps working behind a proxy that adds a path.
  const base = origin === location.origin ? "" : `${origin}/dashboard/`;
  const response = await fetch(`${base}api/${name}`, {
    method: "POST",
    headers,
    body: [body].flat().map((message) => JSON.stringify(message)).join("\n"),
    signal,
  }).catch(() => {
    const message = session.local
      ? "No response from the quorate dashboard process"
      : `No response from the member at ${origin}`;
    throw failure({ code: CODE.unavailable, message });
  });
  if (response.ok) return response;
  const answer = await response.json().catch(() => ({ message: `The server returned HTTP status ${response.status}` }));
  throw failure(answer.message ? answer : answer.error);
}

function failure({ code, message }) {
  return Object.assign(
    new Error(message.replace(/^(rpc error.*?= )?(etcdserver|quorate): (mvcc: )?/, "").replace(/\.?$/, ".")),
    { code },
  );
}
