// The frame of the page: navigation, login and notices.

import { render } from "./vendor/preact.js";
import { Access } from "./access.js";
import { call, logIn, logOut, session } from "./api.js";
import { fromText } from "./bytes.js";
import { Clients } from "./clients.js";
import { cluster, refresh, startPolling } from "./cluster.js";
import { keepFocusIn } from "./focus.js";
import { Folder } from "./folder.js";
import { present } from "./health.js";
import { Key } from "./key.js";
import { Leases } from "./leases.js";
import { Overview } from "./overview.js";
import { Space } from "./space.js";
import { Field, Form, Pending, html, link, useLoad } from "./ui.js";
import { Undo } from "./undo.js";
import { Watch } from "./watch.js";

const TABS = {
  health: "Health",
  clients: "Clients",
  space: "Space",
  keys: "Keys",
  watch: "Watch",
  leases: "Leases",
  access: "Access",
};
const VIEWS = new Map(
  Object.entries({
    health: Overview,
    clients: Clients,
    space: Space,
    keys: Folder,
    key: Key,
    undo: Undo,
    watch: Watch,
    leases: Leases,
    access: Access,
  }),
);
const whyReadOnly = () =>
  session.local
    ? "Editing is disabled because the quorate dashboard command was started with --read-only."
    : "Editing is disabled. To allow edits, enable authentication or start the member with --dashboard-edits.";

let notice = null;

function App() {
  const { view, query } = route();
  const { status, reports, needsLogin, error } = cluster;
  const health = reports.length > 0 && !needsLogin ? present(status, reports) : null;
  const tab = view in TABS ? view : "keys";
  document.title = `${error || ["warn", "bad"].includes(health?.level) ? "⚠ " : ""}${TABS[tab]} · Quorate`;
  return html`<${Header} tab=${tab} status=${!needsLogin && status} level=${error ? "bad" : health?.level} />
    ${needsLogin && html`<${Login} />`}
    <main class="stack" hidden=${needsLogin}>
      ${status && error && html`<p class="problem" role="alert">
        The dashboard cannot reach any member and is retrying. Last error: ${error.message} The cluster may still be
        available at other endpoints. To try them, add them to <code>quorate dashboard --endpoints</code>.
      </p>`}
      ${view !== "health" && health?.level === "bad" && html`<a class="problem" href=${link("health")}>
        ${health.headline} ${health.detail}
      </a>`}
      ${status
        ? html`<${VIEWS.get(view)} key=${location.hash + session.login?.name} query=${query} status=${status}
          health=${health} />` : html`<${Pending} of=${cluster} />`}
    </main>
    <div role="status">
      ${
        notice &&
        html`<div class="notice row" onClick=${() => show(null)}>
        <span class="grow">${notice.text}</span>
        ${notice.undo && html`<a href=${notice.undo}>Undo…</a>`}
        <button aria-label="Dismiss">×</button>
      </div>`
      }
    </div>`;
}

function Header({ tab, status, level }) {
  const item = ([name, title]) => html`<a href=${link(name)} aria-current=${name === tab ? "page" : null}>${title}</a>`;
  return html`<header>
    <a class="brand" href=${link("health")}><img src="icon.svg" alt="" />Quorate</a>
    ${
      status &&
      html`<nav onClick=${() => show(null)}>${Object.entries(TABS).map(item)}</nav>
      <div class="row">
        <span class="dot ${level}" title="The dashboard is connected to this member">
          ${status.members.find(({ id }) => id === status.id)?.name}
        </span>
        ${!status.mayEdit && html`<button class="badge" onClick=${() => show({ text: whyReadOnly() })}>Read-only</button>`}
        ${status.needsLogin && html`<b>${session.login?.name}</b>`}
        ${status.needsLogin && session.login?.token && html`<button onClick=${logOut}>Log out</button>`}
      </div>`
    }
  </header>`;
}

/** Tells the user that a login cannot succeed, before they type a password. */
function Outage() {
  const { data } = useLoad(() => call("hello", {}, { token: null }), []);
  return data?.outage && html`<p class="note" role="alert">You ${data.outage}</p>`;
}

const Login =
  () => html`<${Form} class="card stack login" action=${({ name, password }) => logIn(name, password).then(refresh)}>
  <h1>Log in</h1>
  <${Outage} />
  <p class="muted">
    ${session.login ? "Your session has expired. Log in again." : "This cluster requires authentication."}
  </p>
  <${Field} label="Username" name="name" autocomplete="username" defaultValue=${session.login?.name} required autofocus />
  <${Field} label="Password" name="password" type="password" autocomplete="current-password" required />
  ${!isSecureContext && html`<p class="note">
    This connection does not use TLS. Your password will be sent over the network unencrypted.
  </p>`}
  <button class="primary">Log in</button>
<//>`;

/** The view and its parameters, which are bytes. Other characters were typed into the address, and mean UTF-8. */
function route() {
  const [, view, search] = /^#?\/?([^?]*)(.*)/.exec(location.hash);
  const entries = [...new URLSearchParams(search)].map(([name, value]) => [
    name,
    /[^\0-\xff]/.test(value) ? fromText(value) : value,
  ]);
  return { view: VIEWS.has(view) ? view : "health", query: Object.fromEntries(entries) };
}

function show(next) {
  notice = next;
  if (next) setTimeout(() => notice === next && show(null), 15_000);
  draw();
}

function draw() {
  // An open dialog would keep the keyboard from the login.
  if (cluster.needsLogin) document.querySelector("dialog")?.close();
  render(html`<${App} />`, document.getElementById("app"));
}

for (const name of ["hashchange", "resize"]) addEventListener(name, draw);
document.addEventListener("notice", (event) => show(event.detail));
keepFocusIn(document.getElementById("app"));
startPolling(draw);
draw();
