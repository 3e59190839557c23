// Undo: shows the changes that bring a key or a prefix back to a revision, and then writes them.

import { session, transact } from "./api.js";
import { folderOf, prefixRange, printable, shellWord } from "./bytes.js";
import { refresh } from "./cluster.js";
import { count, leaseName, number } from "./format.js";
import { Choice, Command, Form, Problem, go, html, link, notify, useLoad, useState } from "./ui.js";
import { planUndo, transactionOf } from "./undo-plan.js";
import { Difference } from "./value.js";

const TONES = { restore: "good", revert: "warn", delete: "bad" };
const CONFLICT = "Keys have changed since this preview, so nothing was written. Press Preview to see the new changes.";

export function Undo({ query: { name, prefix = "", to }, status }) {
  const scope = name ? { name } : { prefix };
  const range = name ? { key: btoa(name) } : prefixRange(prefix);
  const [detach, setDetach] = useState(false);
  const [read, setRead] = useState(0);
  const preview = useLoad(
    async (signal) => to && planUndo({ range, to, detach, limits: status }, signal, setRead),
    [detach],
  );
  const [typed, setTyped] = useState(to);
  // A preview of another revision than the one in the field must not be written.
  const plan = !preview.loading && typed?.trim() === to && preview.data;
  function choose(next) {
    setTyped(next);
    if (next === to) preview.reload();
    else go("undo", { ...scope, to: next });
  }
  return html`<h1>
    Undo changes to ${name || prefix ? html`<span class="mono">${printable(name || `${prefix}*`)}</span>` : "all keys"}
  </h1>
    <section class="card stack">
      <${Form} class="row" action=${(fields) => choose(fields.to.trim())}>
        <label for="to">Back to</label>
        <input id="to" name="to" size="16" placeholder="revision, or 5m" value=${typed} required
          onInput=${(event) => setTyped(event.target.value)} />
        <button>Preview</button>
        <${Choice} options=${["1m", "5m", "15m", "1h"]} value=${to} onChange=${choose} />
      <//>
      <p class="muted">
        The history has the revisions ${Math.max(1, status.compacted)} to ${status.revision}.${" "}
        <a href=${name ? link("key", scope) : link("watch", scope)}>Choose from recent changes.</a>
      </p>
    </section>
    <${Problem} error=${preview.error} />
    ${to && preview.loading && html`<p class="empty">Comparing… ${count(read, "key")} so far.</p>`}
    ${
      plan?.leaseEnded > 0 &&
      html`<div class="note stack">
      <p>
        ${count(plan.leaseEnded, "key")} had a lease that has ended since.${" "}
        Such keys are often locks, and come back only if you ask.
      </p>
      <label class="row">
        <input type="checkbox" checked=${detach}
          onChange=${() => setDetach(!detach)} />Bring them back without a lease, never to expire
      </label>
    </div>`
    }
    ${plan && html`<${Plan} plan=${plan} scope=${scope} detach=${detach} status=${status} />`}`;
}

function Plan({ plan, scope, detach, status }) {
  const [shown, setShown] = useState(50);
  const { changes, target, tooLarge } = plan;
  if (changes.length === 0) return html`<p class="card empty">There is nothing to undo since revision ${target}.</p>`;
  const counts = Object.keys(TONES).map(
    (verb) => `${number(changes.filter((change) => change.verb === verb).length)} to ${verb}`,
  );
  const command = [
    `quorate ctl --endpoints ${session.origin} undo --to ${target}`,
    tooLarge && "--in-parts",
    detach && "--ended-leases detach",
    scope.name ? `-- ${shellWord(scope.name)}` : `--prefix=${shellWord(scope.prefix)}`,
  ];
  // A shell ends a word at a zero byte, which would name other keys.
  const canBeTyped = !(scope.name ?? scope.prefix).includes("\0");
  const obstacle = tooLarge
    ? "These changes do not fit into one transaction. Choose a smaller folder, or undo in parts from a terminal."
    : !status.mayEdit && "This dashboard is read-only. Undo from a terminal.";
  async function apply() {
    const revision = await transact(transactionOf(plan, status), CONFLICT);
    notify(
      `Brought ${count(changes.length, "key")} back to revision ${target}.`,
      link("undo", { ...scope, to: revision - 1 }),
    );
    refresh();
    if (scope.name) go("key", scope);
    else go("keys", { prefix: folderOf(scope.prefix) });
  }
  return html`<${Form} class="card stack plan" action=${apply}>
      <div class="row">
        <h2 class="grow">${tooLarge && "At least "}${counts.join(", ")}</h2>
        ${!obstacle && html`<button class="primary">Write ${count(changes.length, "change")}</button>`}
      </div>
      <p class=${obstacle ? "note" : "muted"}>
        ${obstacle || `One transaction brings these keys back to revision ${target}. You can undo that too.`}
      </p>
      ${canBeTyped && html`<${Command} text=${command.filter(Boolean).join(" ")} />`}
    <//>
    <section class="card flush">
      ${changes.slice(0, shown).map((change, place) => html`<${Change} change=${change} isOpen=${place < 5} />`)}
    </section>
    ${changes.length > shown && html`<button onClick=${() => setShown(shown + 500)}>
      ${count(changes.length - shown, "more change")}
    </button>`}`;
}

function Change({ change: { key, verb, now, then }, isOpen }) {
  const [open, setOpen] = useState(isOpen);
  const lease =
    then &&
    then.lease !== (now?.lease ?? "0") &&
    (then.lease === "0" ? "loses its lease" : `gets lease ${leaseName(then.lease)}`);
  return html`<details class="item" open=${open} onToggle=${(event) => setOpen(event.target.open)}>
    <summary>
      <span class="badge ${TONES[verb]}">${verb}</span> <span class="mono">${printable(key)}</span> <span
        class="muted">${lease}</span>
    </summary>
    ${open && html`<${Difference} before=${now?.value ?? ""} after=${then?.value ?? ""} />`}
  </details>`;
}
