// The preview of an undo: its warnings, its changes with a tick each, and the button that writes the ticked ones.

import { CODE, call, getKey } from "./api.js";
import { folderOf, fromText, printable, shellWord } from "./bytes.js";
import { refresh } from "./cluster.js";
import { count, leaseName, number } from "./format.js";
import { Command, Form, Pending, go, html, link, notify, useLoad, useMemo, useState } from "./ui.js";
import { Difference } from "./value.js";

const TONES = { restore: "good", revert: "warn", delete: "bad" };
/** Headings for the warning topics that are not displayed verbatim. Keep in sync with `Warning::label` in Rust. */
const LABELS = { "Other changes": "Scope", Rights: "Permissions" };
const PAGE = 50;
/** The page offers no command with more unticked keys than this. */
const MAX_EXCEPTIONS = 200;
const WRITE_MILLIS = 600_000;

export function Plan({ plan, asked, request, status, except, onExcept, onWrite, onStale }) {
  const groups = useMemo(() => [...Map.groupBy(plan.changes, ({ kind }) => kind)], [plan]);
  const { changes, target, current, tooLarge, warnings = [] } = plan;
  if (changes.length === 0) return html`<p class="card empty">There is nothing to undo since revision ${target}.</p>`;
  const ticked = changes.filter(({ key }) => !except.has(key));
  const counts = Object.keys(TONES).map((verb) => `${number(ticked.filter((change) => change.verb === verb).length)} to ${verb}`);
  const obstacle = tooLarge
    ? "There are too many changes to undo in the dashboard. Select fewer keys, or run quorate ctl undo with --in-parts."
    : !status.mayEdit && "This dashboard is read-only. To apply these changes, run quorate ctl undo in a terminal.";
  const hasObjects = changes.some(({ kind }) => kind);
  const manner = hasObjects
    ? `The selected keys will be reverted to revision ${target}. ` +
      "Each Kubernetes object is written in a separate transaction, because Kubernetes expects one object per " +
      "revision. Owners are restored before their dependents, and a deleted namespace is restored last."
    : `The selected keys will be reverted to revision ${target} in a single transaction.`;
  const command = commandOf(plan, asked, request, except);
  function tick(some, isTicked) {
    const next = new Set(except);
    for (const { key } of some) next[isTicked ? "delete" : "add"](key);
    onExcept(next);
  }
  function apply() {
    const leases = [...new Set(ticked.flatMap(({ needsLease }) => needsLease ?? []))];
    onWrite();
    return write({ ...request, target, current, leases, except: [...except] }, { ...asked, hasObjects }, onStale);
  }
  return html`<${Form} class="card stack plan" action=${apply}>
      <h2>${tooLarge && "At least "}${counts.join(", ")}</h2>
      <p class=${obstacle ? "note" : "muted"}>${obstacle || `${manner} This operation can also be undone.`}</p>
      ${warnings.map(({ topic, text }) =>
        html`<p class="note"><b>${LABELS[topic] ?? topic}.</b> ${printable(fromText(text))}</p>`)}
      ${!obstacle && ticked.length > 0 && html`<div class="row">
        <button class="primary">Apply ${count(ticked.length, "change")}</button>
      </div>`}
      ${command && html`<${Command} text=${command} />`}
    <//>
    ${groups.map(([kind, changes]) =>
      html`<${Group} key=${kind} kind=${kind} changes=${changes} plan=${plan} except=${except} onTick=${tick} />`)}`;
}

async function write(request, { by, keys, hasObjects }, onStale) {
  const signal = AbortSignal.timeout(WRITE_MILLIS);
  const { written, before, left } = await call("undo/write", request, { signal }).catch((error) => {
    if (error.code === CODE.unavailable)
      error.message += " Some or all of the changes may have been applied. Select Preview to see which remain.";
    throw error;
  });
  const rest =
    left.length > 0
      ? ` Skipped ${count(left.length, "object")} that changed after the preview. The preview has been refreshed.`
      : "";
  // Ordinary keys were written in one revision, so taking this undo back need not touch any other key.
  const changedIn = by === "prefix" && !hasObjects ? before + 1 : request.changedIn;
  notify(
    `Reverted ${count(written, "key")} to revision ${request.target}.${rest}`,
    before && link("undo", { [by]: keys, changedIn, to: before }),
  );
  refresh();
  if (rest) onStale();
  else if (by === "name") go("key", { name: keys });
  else go("keys", { prefix: by === "namespace" ? "/registry/namespaces/" : folderOf(by === "pattern" ? keys.split("*")[0] : keys) });
}

/** The same undo for a terminal, or null if it cannot be typed. */
function commandOf({ target, tooLarge }, { by, keys }, { changedIn, deletedOnly, detach }, except) {
  const exceptions = [...except].map((key) => atob(key).replace(/[*\\]/g, "\\$&"));
  // A shell ends a word at a zero byte, which would name other keys.
  if (exceptions.length > MAX_EXCEPTIONS || [keys, ...exceptions].some((word) => word.includes("\0"))) return null;
  const words = [
    "quorate ctl undo",
    by !== "name" && `--${by}=${shellWord(keys)}`,
    changedIn && `--changed-in ${changedIn}`,
    `--to ${target}`,
    deletedOnly && "--deleted-only",
    detach && "--ended-leases detach",
    tooLarge && "--in-parts",
    ...exceptions.map((key) => `--except=${shellWord(key)}`),
    by === "name" && `-- ${shellWord(keys)}`,
  ];
  return words.filter(Boolean).join(" ");
}

/** The changes of one kind of object, or those of the ordinary keys. */
function Group({ kind, changes, plan, except, onTick }) {
  const [shown, setShown] = useState(kind ? PAGE / 5 : PAGE);
  const ticked = changes.filter(({ key }) => !except.has(key)).length;
  return html`<section class="card flush changes">
    <label class="item row">
      <input type="checkbox" checked=${ticked === changes.length} indeterminate=${ticked > 0 && ticked < changes.length}
        onChange=${(event) => onTick(changes, event.target.checked)} />
      <b>${kind ? printable(fromText(kind)) : "Keys"}</b>
      <span class="muted grow">${ticked < changes.length && `${number(ticked)} of `}${number(changes.length)}</span>
      ${changes[0].rights && html`<span class="badge warn">affects access control</span>`}
    </label>
    ${changes.slice(0, shown).map((change, place) =>
      html`<${Change} key=${change.key} change=${change} plan=${plan} isOpen=${!kind && place < 5}
        isTicked=${!except.has(change.key)} onTick=${(isTicked) => onTick([change], isTicked)} />`)}
    ${changes.length > shown && html`<div class="item">
      <button onClick=${() => setShown(shown + 500)}>
        Show more (${count(changes.length - shown, "change")} remaining)
      </button>
    </div>`}
  </section>`;
}

function Change({ change: { key, verb, name, lease }, plan, isOpen, isTicked, onTick }) {
  const [open, setOpen] = useState(isOpen);
  const label = printable(name ? fromText(name) : atob(key));
  return html`<div class="item change">
    <input type="checkbox" aria-label="${verb} ${label}" checked=${isTicked} onChange=${() => onTick(!isTicked)} />
    <details open=${open} onToggle=${(event) => setOpen(event.target.open)}>
      <summary>
        <span class="badge ${TONES[verb]}">${verb}</span> <span class="mono">${label}</span> <span class="muted">
          ${lease && (lease === "0" ? "will be detached from its lease" : `will be attached to lease ${leaseName(lease)}`)}
        </span>
      </summary>
      ${open && html`<div class="stack">
        ${name && html`<span class="mono muted">${printable(atob(key))}</span>`}
        <${Values} name=${atob(key)} plan=${plan} />
      </div>`}
    </details>
  </div>`;
}

/** The values are read only when a change is opened. */
function Values({ name, plan: { current, target } }) {
  const both = useLoad(() => Promise.all([getKey(name, current), getKey(name, target)]), [current, target]);
  const [before, after] = both.data?.map((kv) => kv?.value ?? "") ?? [];
  return both.data ? html`<${Difference} before=${before} after=${after} />` : html`<${Pending} of=${both} />`;
}
