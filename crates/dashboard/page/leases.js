// Leases with their remaining time and their keys.

import { call } from "./api.js";
import { count, duration, leaseName, number } from "./format.js";
import { Ask, KeyLink, Pending, html, link, useLive, useLoad, useState } from "./ui.js";

export function Leases({ query, status }) {
  const skip = Math.max(0, parseInt(query.skip) || 0);
  const one = /^-?\d+$/.test(query.id) && { ids: [query.id] };
  const page = useLoad(async () => one || call("leases", { skip }), []);
  const { ids, total, perPage } = page.data ?? {};
  const [round, setRound] = useState(0);
  function reload() {
    page.reload();
    setRound(round + 1);
  }
  return html`<div class="row">
      <h1 class="grow">Leases <span class="muted">${total > 0 && number(total)}</span></h1>
      ${one && html`<a class="button" href=${link("leases")}>All leases</a>`}
      <button onClick=${reload}>Refresh</button>
    </div>
    <section class="card flush">
      <${Pending} of=${page} />
      ${ids?.map((id) => html`<${Lease} key="${id} ${round}" id=${id} status=${status} />`)}
      ${ids?.length === 0 && html`<p class="empty">
        There are no active leases. When a client stops renewing a lease, the lease expires and its keys are deleted.
      </p>`}
    </section>
    <div class="row end">
      ${skip > 0 && html`<a class="button" href=${link("leases", { skip: skip - perPage })}>Previous page</a>`}
      ${skip + perPage < total && html`<a class="button" href=${link("leases", { skip: skip + perPage })}>
        Next page
      </a>`}
    </div>`;
}

function Lease({ id, status }) {
  const [shown, setShown] = useState(5);
  // A lease can have many keys, so only its time is asked for again.
  const attached = useLoad(() => call("v3/lease/timetolive", { ID: id, keys: true }), []);
  const time = useLive(() => call("v3/lease/timetolive", { ID: id }), [], Math.floor(status.past.uptime / 4));
  const keys = attached.data?.keys ?? [];
  const [left, granted] = [Number(time.data?.TTL ?? 0), Number(time.data?.grantedTTL ?? 0)];
  const revoke = () => call("v3/lease/revoke", { ID: id }).then(time.reload);
  return html`<div class="item lease">
    <div class="row">
      <b class="mono grow">${leaseName(id)}</b>
      ${left < 0 && html`<span class="badge bad">expired or revoked</span>`}
      ${
        granted > 0 &&
        html`<span class="muted">TTL ${duration(granted)}, ${duration(left)} remaining</span>
        <progress class="wide" max=${granted} value=${left} aria-label="Remaining TTL"></progress>
        ${
          status.mayEdit &&
          html`<${Ask} label="Revoke" title="Revoke lease ${leaseName(id)}" danger action=${revoke}>
          <p>
            Revoking this lease deletes ${count(keys.length, "attached key")}. Undo can restore deleted keys, but it
            cannot restore the lease.
          </p>
        <//>`
        }`
      }
    </div>
    <${Pending} of=${attached} />
    ${keys.slice(0, shown).map((key) => html`<p><${KeyLink} name=${atob(key)} /></p>`)}
    ${attached.data && keys.length === 0 && html`<p class="muted">No attached keys.</p>`}
    ${keys.length > shown && html`<button onClick=${() => setShown(shown + 200)}>
      Show more (${count(keys.length - shown, "key")} remaining)
    </button>`}
  </div>`;
}
