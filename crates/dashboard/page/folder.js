// Keys as folders, and the search in them. The page holds one page of keys at a time.

import { OwnPermissions } from "./access.js";
import { CODE, call, transact } from "./api.js";
import { decodeKey, fromText, prefixRange, printable, toText } from "./bytes.js";
import { refresh } from "./cluster.js";
import { count } from "./format.js";
import { writeKey } from "./key.js";
import {
  Ask,
  Breadcrumbs,
  Field,
  Form,
  KeyLink,
  Pending,
  go,
  html,
  link,
  notify,
  useLive,
  useLoad,
  useState,
} from "./ui.js";

/** A search pauses after this many calls, so that it never reads a large keyspace unasked. */
const SEARCH_CALLS = 10;
const SCOPES = { names: "in keys", values: "in keys and values", start: "by key prefix" };

export function Folder({ query, status }) {
  const { prefix = "", text = "", within = "names" } = query;
  const [read, setRead] = useState(0);
  const page = useLive((signal) => load(query, signal, setRead), [], text ? null : status.revision);
  const { entries, next } = page.data ?? {};
  const search = (fields) =>
    go("keys", { ...query, at: undefined, text: fromText(fields.text), within: fields.within });
  const nothing = text ? (next ? "No matching keys found yet." : "No matching keys.") : "No keys under this prefix.";
  return html`<div class="row">
      <${Breadcrumbs} path=${prefix} />
      <div class="row">
        <a class="button" href=${link("watch", { prefix })}>Recent changes</a>
        <a class="button" href=${link("undo", { prefix })}>Undo…</a>
        ${status.mayEdit && prefix && !text && entries?.length > 0 && html`<${DeleteFolder} prefix=${prefix} />`}
        ${status.mayEdit && html`<${NewKey} prefix=${prefix} />`}
      </div>
    </div>
    <${Form} class="row" role="search" action=${search}>
      <input class="grow" type="search" name="text" aria-label="Search" placeholder="Search this prefix"
        defaultValue=${toText(text)} />
      <${Scope} initial=${within} />
      <button>Search</button>
    <//>
    ${
      page.error?.code === CODE.denied
        ? html`<${OwnPermissions} />`
        : html`<section class="card flush entries">
      <${Pending} of=${page} />
      ${entries?.map((entry) => html`<${Entry} entry=${entry} query=${query} />`)}
      ${entries?.length === 0 && html`<p class="empty">${nothing}</p>`}
    </section>`
    }
    <div class="row">
      <span class="muted grow">${read > 0 && `Searched ${count(read, "key")}${next ? " so far" : ""}.`}</span>
      ${query.at && html`<a class="button" href=${link("keys", { ...query, at: undefined })}>First page</a>`}
      ${next && html`<a class="button" href=${link("keys", { ...query, at: atob(next) })}>
        ${text ? "Continue search" : "Next page"}
      </a>`}
    </div>`;
}

/** `from` and `end` confine the view to a range that the user may read. `at` is the first key of the page. */
async function load({ prefix = "", text = "", within, from = "", end, at = "" }, signal, onProgress) {
  const isScan = text && within !== "start";
  const range = prefixRange(isScan ? prefix : prefix + text);
  range.key = btoa([atob(range.key), from, at].sort().at(-1));
  range.range_end = btoa([atob(range.range_end), end].filter((bound) => bound && bound !== "\0").sort()[0] ?? "\0");
  if (!isScan) return call("list", { ...range, prefix: btoa(prefix + text) });
  const found = { entries: [], next: range.key, read: 0 };
  for (let calls = 0; calls < SEARCH_CALLS && found.next && found.entries.length < 100; calls += 1) {
    const page = await call("search", { ...range, key: found.next, text: btoa(text), within }, { signal });
    Object.assign(found, {
      entries: [...found.entries, ...page.entries],
      next: page.next,
      read: found.read + page.read,
    });
    onProgress(found.read);
  }
  return found;
}

function Scope({ initial }) {
  const [value, setValue] = useState(initial);
  return html`<select name="within" aria-label="Search mode" value=${value}
    onChange=${(event) => setValue(event.target.value)}>
    ${Object.entries(SCOPES).map(([name, label]) => html`<option value=${name}>${label}</option>`)}
  </select>`;
}

function Entry({ entry, query: { prefix = "", from, end } }) {
  const { key, revision, version, lease } = decodeKey(entry);
  if (entry.folder) {
    return html`<div class="item row folder">
      <a class="mono" href=${link("keys", { prefix: key, from, end })}>${printable(key.slice(prefix.length))}</a>
    </div>`;
  }
  return html`<div class="item row">
    <${KeyLink} name=${key} skip=${prefix.length} />
    ${lease !== "0" && html`<span class="badge">lease</span>`}
    <span class="muted wide">version ${version} · revision ${revision}</span>
  </div>`;
}

function NewKey({ prefix }) {
  async function create({ name, value }) {
    const key = prefix + fromText(name);
    await writeKey({ key, revision: 0 }, fromText(value));
    go("key", { name: key });
  }
  return html`<${Ask} label="New key" verb="Create" action=${create}>
    <${Field} label=${prefix ? `Key (relative to ${printable(prefix)})` : "Key"} name="name" required />
    <label>Value<textarea name="value" rows="8" spellcheck=${false}></textarea></label>
  <//>`;
}

function DeleteFolder({ prefix }) {
  // Kubernetes expects one object in a revision, and its clients would miss some of these deletions.
  if (prefix.startsWith("/registry/")) return null;
  async function remove() {
    const revision = await transact({ success: [{ request_delete_range: prefixRange(prefix) }] });
    notify(
      `Deleted all keys under ${printable(prefix)}.`,
      link("undo", { prefix, changedIn: revision, to: revision - 1 }),
    );
    refresh();
  }
  return html`<${Ask} label="Delete prefix" title="Delete all keys under ${printable(prefix)}" danger action=${remove}>
    <${KeyCount} prefix=${prefix} /><//>`;
}

function KeyCount({ prefix }) {
  const { data } = useLoad(() => call("v3/kv/range", { ...prefixRange(prefix), count_only: true }), []);
  return html`<p>
    This deletes <b>${data ? count(Number(data.count ?? 0), "key") : "all keys under the prefix"}</b>.${" "}
    You can undo the deletion until the revision history is compacted.
  </p>`;
}
