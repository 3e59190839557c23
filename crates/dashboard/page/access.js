// Users and roles. Root sees and edits all of them; other users see their own permissions.

import { CODE, call, session } from "./api.js";
import { fromText, prefixRange, printable } from "./bytes.js";
import { Ask, Command, Field, KeyLink, Pending, Problem, html, link, useLoad, useState } from "./ui.js";

const RIGHTS = { READ: "read", WRITE: "write", READWRITE: "read and write" };
const PAGE = 25;

const auth = (method, request) => call(`v3/auth/${method}`, request);
const Password = () =>
  html`<${Field} label="Password" name="password" type="password" autocomplete="new-password" required />`;

export function Access({ status }) {
  const lists = useLoad(async () => ({ ...(await auth("user/list")), ...(await auth("role/list")) }), []);
  if (lists.error?.code === CODE.denied) return html`<h1>Access</h1><${OwnPermissions} />`;
  if (!lists.data) return html`<${Pending} of=${lists} />`;
  const { users = [], roles = [] } = lists.data;
  const edit = status.mayEdit && ((method, request) => auth(method, request).then(lists.reload));
  return html`<h1>Access</h1>
    ${
      !status.needsLogin &&
      html`<div class="note">
      <p><b>Authentication is disabled.</b> Any client can read and write all keys. To enable authentication, run:</p>
      <${Command} text=${["user add root", "user grant-role root root", "auth enable"].map((words) => `quorate ctl ${words}`)} />
    </div>`
    }
    <${List} title="Users" names=${users} row=${(name) =>
      html`<${User} key=${name} name=${name} lists=${lists.data} edit=${edit} />`}>
      ${edit &&
        html`<${Ask} label="Add user" action=${(fields) => edit("user/add", fields)}>
          <${Field} label="Name" name="name" required /><${Password} /><//>`}
    <//>
    <${List} title="Roles" names=${roles} row=${(role) =>
      html`<${Role} key=${role} role=${role} lists=${lists.data} edit=${edit} />`}>
      ${edit &&
        html`<${Ask} label="Add role" action=${(fields) => edit("role/add", fields)}>
          <${Field} label="Name" name="name" required /><//>`}
    <//>`;
}

/** The permissions of the user, with links to the keys. It takes the place of a view that is denied. */
export function OwnPermissions() {
  const user = useLoad(() => auth("user/get", { name: session.login?.name }), []);
  return html`<section class="card flush">
    <p class="item">
      You do not have permission to view this page.${" "}
      ${user.data &&
        (user.data.roles
          ? "Your roles grant the following permissions:"
          : "You have no roles. Ask a user with the root role to grant you a role.")}
    </p>
    <${Pending} of=${user} />
    ${user.data?.roles?.map((role) => html`<${Role} role=${role} />`)}
  </section>`;
}

function List({ title, names, row, children }) {
  const [filter, setFilter] = useState("");
  const [shown, setShown] = useState(PAGE);
  const found = names.filter((name) => name.includes(filter));
  return html`<div class="row">
      <h2 class="grow">${title}</h2>
      ${(names.length > PAGE || filter) &&
        html`<input type="search" placeholder="Filter" aria-label="Filter ${title}"
          onInput=${(event) => setFilter(event.target.value)} />`}
      ${children}
    </div>
    <section class="card flush" aria-label=${title}>
      ${found.slice(0, shown).map(row)}
      ${found.length === 0 && html`<p class="empty">No ${title.toLowerCase()} found.</p>`}
    </section>
    ${found.length > shown && html`<button onClick=${() => setShown(shown + PAGE)}>Show more</button>`}`;
}

function User({ name, lists, edit }) {
  const { data, error } = useLoad(() => auth("user/get", { name }), [lists]);
  const held = data?.roles ?? [];
  const others = [...new Set([...(lists.roles ?? []), "root"])].filter((role) => !held.includes(role));
  return html`<div class="item row">
    <div class="row grow">
      <b>${name}</b><${Problem} error=${error} />
      ${held.map(
        (role) => html`<span class="chip" key=${role}>
        ${role}${edit &&
          html`<${Ask} label="×" title="Revoke role ${role} from user ${name}" verb="Revoke" danger
            action=${() => edit("user/revoke", { name, role })} />`}
      </span>`,
      )}
    </div>
    ${
      edit &&
      html`<div class="row">
      <${Ask} label="Grant role" title="Grant a role to user ${name}"
        action=${({ role }) => edit("user/grant", { user: name, role })}>
        <label>
          Role<select name="role" required>${others.map((role) => html`<option value=${role}>
            ${role}
          </option>`)}</select>
        </label>
      <//>
      <${Ask} label="Change password" title="Change password for user ${name}" verb="Change"
        action=${({ password }) => edit("user/changepw", { name, password })}><${Password} /><//>
      <${Ask} label="Delete" title="Delete user ${name}" danger action=${() => edit("user/delete", { name })}>
        <p>This cannot be undone.</p><//>
    </div>`
    }
  </div>`;
}

function Role({ role, lists, edit }) {
  const { data, error } = useLoad(() => auth("role/get", { role }), [lists]);
  function grant({ key, permType, isPrefix }) {
    const range = isPrefix ? prefixRange(fromText(key)) : { key: btoa(fromText(key)) };
    return edit("role/grant", { name: role, perm: { permType, ...range } });
  }
  const permission = ({
    permType = "READ",
    key = "",
    range_end = "",
  }) => html`<span class="chip" key="${key} ${range_end}">
    ${RIGHTS[permType]} <${RangeLink} from=${atob(key)} end=${atob(range_end)} />
    ${edit &&
      html`<${Ask} label="×" title="Revoke permission on ${printable(atob(key))} from role ${role}" verb="Revoke" danger
        action=${() => edit("role/revoke", { role, key, range_end })} />`}
  </span>`;
  return html`<div class="item row">
    <div class="row grow">
      <b>${role}</b><${Problem} error=${error} />
      ${role === "root" ? html`<span class="chip">all permissions</span>` : data?.perm?.map(permission)}
    </div>
    ${
      edit &&
      html`<div class="row">
      <${Ask} label="Grant permission" title="Grant a permission to role ${role}" action=${grant}>
        <${Field} label="Key" name="key" />
        <label class="row"><input type="checkbox" name="isPrefix" defaultChecked />Include all keys with this prefix</label>
        <label>
          Permission
          <select name="permType">${Object.entries(RIGHTS).map(([value, text]) => html`<option value=${value}>
            ${text}
          </option>`)}</select>
        </label>
      <//>
      <${Ask} label="Delete" title="Delete role ${role}" danger action=${() => edit("role/delete", { role })}>
        <p>Users with this role will lose the permissions that it grants. This cannot be undone.</p><//>
    </div>`
    }
  </div>`;
}

function RangeLink({ from, end }) {
  if (!end) return html`<${KeyLink} name=${from} />`;
  const prefix = from === "\0" ? "" : from;
  if (prefixRange(prefix).range_end === btoa(end))
    return html`<a class="mono" href=${link("keys", { prefix })}>${printable(prefix)}*</a>`;
  return html`<a class="mono" href=${link("keys", { from, end })}>
    ${printable(from)} … ${end !== "\0" && printable(end)}
  </a>`;
}
