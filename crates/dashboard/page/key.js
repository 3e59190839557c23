// One key: its value, and the editor.

import { getKey, transact } from "./api.js";
import { fromHex, fromText, printable, toHex, toText } from "./bytes.js";
import { refresh } from "./cluster.js";
import { leaseName, size } from "./format.js";
import { History } from "./history.js";
import { isSecret } from "./kubernetes.js";
import { Ask, Breadcrumbs, Form, Pending, html, link, notify, useLayoutEffect, useLive, useRef, useState } from "./ui.js";
import { Value, isJson } from "./value.js";

export function Key({ query: { name = "" }, status }) {
  const current = useLive(() => getKey(name), [], status.revision);
  const [edited, setEdited] = useState(null);
  const kv = current.data;
  const editButton = useRef();
  const wasEditing = useRef(false);
  useLayoutEffect(() => {
    if (wasEditing.current) editButton.current?.focus();
    wasEditing.current = Boolean(edited);
  }, [edited]);
  function close() {
    setEdited(null);
    current.reload();
  }
  return html`<div class="row">
      <${Breadcrumbs} path=${name} />
      ${
        status.mayEdit &&
        kv &&
        !edited &&
        html`<button ref=${editButton} onClick=${() => setEdited(kv)}>${isSecret(kv.value) ? "Reveal and edit" : "Edit"}</button>
        <${Ask} label="Delete" title="Delete ${printable(name)}" danger action=${() => writeKey(kv, null).then(close)}>
          <p>You can undo the deletion until the revision history is compacted.</p>
        <//>`
      }
    </div>
    <section class="card stack current">
      <${Pending} of=${current} />
      ${kv === null && html`<p class="empty">This key does not exist at the current revision.</p>`}
      ${
        edited
          ? html`<${Editor} kv=${edited} onClose=${close} />`
          : kv &&
            html`<${Value} bytes=${kv.value} revision=${kv.revision}>
        ${size(kv.value.length)} · version ${kv.version} · revision ${kv.revision}
        ${kv.lease !== "0" && html` · <a href=${link("leases", { id: kv.lease })}>lease ${leaseName(kv.lease)}</a>`}
      <//>`
      }
    </section>
    ${kv !== undefined && html`<${History} name=${name} current=${kv} status=${status} />`}`;
}

/** Writes a value, or deletes the key if it is null. Fails if the key has changed since `revision`. */
export async function writeKey({ key: name, revision, lease }, value) {
  const key = btoa(name);
  const compare = [{ key, target: "MOD", result: "EQUAL", mod_revision: revision }];
  const operation =
    value === null ? { request_delete_range: { key } } : { request_put: { key, value: btoa(value), lease } };
  const conflict = revision
    ? "Another client modified this key, so your change was not applied. The key's history shows the modification. " +
      "To overwrite it, copy any text that you want to keep, select Cancel, and try again."
    : "This key already exists.";
  const written = await transact({ compare, success: [operation] }, conflict);
  notify(`${value === null ? "Deleted" : "Saved"} ${printable(name)}.`, link("undo", { name, to: written - 1 }));
  refresh();
}

function Editor({ kv, onClose }) {
  // A text area turns every line end into \n, so a value with \r is edited as bytes.
  const [original] = useState(() => (kv.value.includes("\r") ? null : toText(kv.value)));
  const [text, setText] = useState(() => original ?? toHex(kv.value));
  const save = () => writeKey(kv, original === null ? fromHex(text) : fromText(text)).then(onClose);
  return html`<${Form} class="stack" action=${save}>
    <label>
      ${original === null ? "Value (hexadecimal)" : "Value"}
      <textarea rows="12" spellcheck=${false} ref=${focus} value=${text}
        onInput=${(event) => setText(event.target.value)}></textarea>
    </label>
    ${isJson(original) && !isJson(text) && html`<p class="note">
      The original value was JSON, but the edited value is not a valid JSON object or array.
    </p>`}
    <div class="row end">
      <button type="button" onClick=${onClose}>Cancel</button><button class="primary">Save</button>
    </div>
  <//>`;
}

const focus = (element) => element?.focus();
