// Undo: asks for the keys and the moment, and gets a preview from the server. `quorate ctl undo` runs the same code.

import { call } from "./api.js";
import { fromText, printable, toText } from "./bytes.js";
import { count, parseDuration } from "./format.js";
import { Choice, Form, Problem, go, html, link, useEffect, useLoad, useState } from "./ui.js";
import { Plan } from "./undo-plan.js";

/** The ways to name keys, which are also the parameters of the view's address. */
const SCOPES = {
  prefix: { title: "Key prefix", hint: "all keys" },
  name: { title: "Single key", hint: "" },
  pattern: { title: "Prefix with wildcards", hint: "/registry/*/shop/" },
  namespace: { title: "Kubernetes namespace", hint: "shop" },
};
const TIMEOUT_MILLIS = 120_000;

/** The unticked keys, on their way to the view of another question about the same keys. */
let handedOver = null;

export function Undo({ query, status }) {
  const by = Object.keys(SCOPES).findLast((name) => name in query) ?? "prefix";
  const changedIn = (by === "prefix" && query.changedIn) || "";
  const asked = { by, keys: query[by] ?? "", changedIn, to: query.to ?? "", deletedOnly: query.only === "deleted" };
  const [form, setForm] = useState(asked);
  const [detach, setDetach] = useState(false);
  const [except, setExcept] = useState(handedOver ?? new Set());
  useEffect(() => {
    handedOver = null;
  }, []);
  // Once a part of a namespace is back, the server no longer finds the revision before its deletion.
  const [found, setFound] = useState("");
  const isComplete = Boolean(asked.to) || isNamespace(asked);
  const scope = changedIn ? { by: "revision", changedIn: Number(changedIn) } : { by };
  const request = { ...scope, keys: btoa(asked.keys), deletedOnly: asked.deletedOnly, detach };
  const preview = useLoad(async (signal) => isComplete && previewOf(request, asked.to || found, signal), [detach]);
  const isAsked = (fields) => Object.keys(asked).every((name) => fields[name] === asked[name]);
  // A preview of anything but what the form says must not be written.
  const plan = !preview.loading && isAsked(form) && preview.data;
  function choose(next) {
    setForm(next);
    if (isAsked(next)) return preview.reload();
    const isSame = next.by === by && next.keys === asked.keys;
    handedOver = isSame ? except : null;
    const to = next.to || (isSame && found) || undefined;
    const only = next.deletedOnly ? "deleted" : undefined;
    return go("undo", { [next.by]: next.keys, changedIn: next.changedIn || undefined, to, only });
  }
  const recent = by === "name" ? link("key", { name: asked.keys }) : link("watch", { prefix: query.prefix });
  return html`<h1>Undo changes to ${subject(asked)}</h1>
    <section class="card stack">
      <${Question} form=${form} onInput=${(fields) => setForm({ ...form, ...fields })}
        onSubmit=${(fields) => choose({ ...form, ...fields })} />
      <p class="muted">
        You can revert to any revision from ${Math.max(1, status.compacted)} to ${status.revision}.${" "}
        <a href=${recent}>Choose from recent changes.</a>
      </p>
      ${form.by === "prefix" && form.keys.startsWith("/registry/") && html`<p class="muted">
        Kubernetes stores the objects in a namespace under many different prefixes.${" "}
        <a href=${link("undo", { namespace: "" })}>Restore an entire namespace.</a>
      </p>`}
    </section>
    <${Problem} error=${preview.error} />
    ${isComplete && preview.loading && html`<p class="empty">Comparing the current and target revisions…</p>`}
    ${plan?.leaseEnded > 0 && html`<${EndedLeases} keys=${plan.leaseEnded} detach=${detach} onChange=${setDetach} />`}
    ${plan && html`<${Plan} plan=${plan} asked=${asked} request=${request} status=${status} except=${except}
      onExcept=${setExcept} onWrite=${() => setFound(String(plan.target))} onStale=${preview.reload} />`}`;
}

/** True for a namespace, which needs no revision: the server finds the last one before its deletion. */
const isNamespace = ({ by, keys }) =>
  (by === "namespace" && keys !== "") || (by === "pattern" && /^\/registry\/\*\/[a-z0-9-]+\/$/.test(keys));

function subject({ by, keys, changedIn }) {
  if (changedIn) return html`keys modified in revision ${changedIn}${keys && html` under ${subject({ by, keys })}`}`;
  if (!keys) return by === "namespace" ? "a namespace" : "all keys";
  const name = html`<span class="mono">${printable(keys)}${["prefix", "pattern"].includes(by) && "*"}</span>`;
  return by === "namespace" ? html`namespace ${name}` : name;
}

function Question({ form, onInput, onSubmit }) {
  const needsNoRevision = form.by === "namespace" || isNamespace(form);
  const text = toText(form.keys);
  return html`<${Form} class="stack question" action=${async () => onSubmit({})}>
    <div class="row">
      <select aria-label="Select keys by" value=${form.by}
        onChange=${(event) => onInput({ by: event.target.value, changedIn: "" })}>
        ${Object.entries(SCOPES).map(([name, { title }]) => html`<option value=${name}>${title}</option>`)}
      </select>
      <input class="grow mono" name="keys" aria-label=${SCOPES[form.by].title} placeholder=${SCOPES[form.by].hint}
        autocapitalize="off" spellcheck=${false} required=${form.by !== "prefix"} readonly=${text === null}
        value=${text ?? printable(form.keys)} onInput=${(event) => onInput({ keys: fromText(event.target.value) })} />
    </div>
    <div class="row">
      <label for="to">Revert to</label>
      <input id="to" name="to" size="20" required=${!needsNoRevision} value=${form.to}
        placeholder=${needsNoRevision ? "just before deletion" : "revision or age (5m)"}
        onInput=${(event) => onInput({ to: event.target.value.trim() })} />
      <button>Preview</button>
      <${Choice} options=${["1m", "5m", "15m", "1h"]} value=${form.to} onChange=${(to) => onSubmit({ to })} />
    </div>
    ${form.changedIn && html`<label class="row">
      <input type="checkbox" name="changedIn" checked
        onChange=${() => onSubmit({ changedIn: "" })} />Only keys written or deleted in revision ${form.changedIn}
    </label>`}
    <label class="row">
      <input type="checkbox" name="deletedOnly" checked=${form.deletedOnly}
        onChange=${() => onSubmit({ deletedOnly: !form.deletedOnly })} />Restore deleted keys only
    </label>
  <//>`;
}

const EndedLeases = ({ keys, detach, onChange }) => html`<div class="note stack">
  <p>
    ${count(keys, "key was", "keys were")} attached to a lease that has since expired or been revoked. Undo skips such
    keys by default, because they are often locks that no client would release.
  </p>
  <label class="row">
    <input type="checkbox" name="detach" checked=${detach}
      onChange=${() => onChange(!detach)} />Restore these keys without a lease (they will never expire)
  </label>
</div>`;

async function previewOf(request, to, canceled) {
  const signal = AbortSignal.any([canceled, AbortSignal.timeout(TIMEOUT_MILLIS)]);
  return call("undo/preview", { ...request, target: to ? await revisionOf(to) : 0 }, { signal });
}

async function revisionOf(to) {
  if (/^[1-9]\d{0,14}$/.test(to)) return Number(to);
  const secondsAgo = parseDuration(to);
  if (!secondsAgo)
    throw new Error("Enter a revision number (1 or higher), or how far back to revert, such as 90s, 5m or 1h30m.");
  return call("revision", { secondsAgo });
}
