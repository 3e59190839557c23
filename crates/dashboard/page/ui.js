// The parts that all views share. Preact makes every interpolated value a text node or an attribute, never markup.

import { useEffect, useLayoutEffect, useRef, useState } from "./vendor/hooks.js";
import htm from "./vendor/htm.js";
import { h } from "./vendor/preact.js";
import { withConnection } from "./api.js";
import { printable } from "./bytes.js";

export { useEffect, useLayoutEffect, useMemo, useRef, useState } from "./vendor/hooks.js";
export const html = htm.bind(h);

/** The address of a view. */
export function link(view, parameters = {}) {
  const query = String(new URLSearchParams(Object.entries(parameters).filter(([, value]) => value !== undefined)));
  return `#/${view}${query && "?"}${query.replaceAll("%2F", "/")}`;
}

export const go = (view, parameters) => location.assign(link(view, parameters));

/** Shows a message at the bottom. `undo` is the address of the view that takes the change back. */
export const notify = (text, undo) => document.dispatchEvent(new CustomEvent("notice", { detail: { text, undo } }));

/** Runs `load(signal)` whenever `inputs` change. The old data stay visible meanwhile. */
export function useLoad(load, inputs) {
  const [state, setState] = useState({ loading: true });
  const [round, setRound] = useState(0);
  useLayoutEffect(() => {
    const controller = new AbortController();
    const settle = (next) => controller.signal.aborted || setState(next);
    setState((old) => ({ ...old, loading: true }));
    load(controller.signal).then(
      (data) => settle({ data }),
      (error) => settle({ error }),
    );
    return () => controller.abort();
  }, [...inputs, round]);
  return { ...state, reload: () => setRound((round) => round + 1) };
}

/** Like `useLoad`, and loads again after `tick` has changed. A slow load is not interrupted by ticks. */
export function useLive(load, inputs, tick) {
  const loaded = useRef();
  const state = useLoad((signal) => {
    loaded.current = tick;
    return load(signal);
  }, inputs);
  useEffect(() => {
    if (!state.loading && loaded.current !== tick) state.reload();
  }, [tick, state.loading]);
  return state;
}

export const Problem = ({ error }) => error && html`<p class="problem" role="alert">${error.message}</p>`;

/** The error of a load, or a note while it has no data yet. */
export const Pending = ({ of }) =>
  of.error ? html`<${Problem} error=${of.error} />` : of.data === undefined && html`<p class="empty">Loading…</p>`;

export const KeyLink = ({ name, skip = 0 }) =>
  html`<a class="mono" href=${link("key", { name })}>${printable(name.slice(skip) || name)}</a>`;

/** A form that passes its fields to `action`, and shows the error of that. */
export function Form({ action, children, ...attributes }) {
  const [state, setState] = useState({});
  async function submit(event) {
    event.preventDefault();
    if (state.busy) return;
    setState({ busy: true });
    try {
      await action(Object.fromEntries(new FormData(event.target)));
      setState({});
    } catch (error) {
      setState({ error });
    }
  }
  return html`<form ...${attributes} onSubmit=${submit} aria-busy=${state.busy}>
    ${children}<${Problem} error=${state.error} />
  </form>`;
}

export const Field = ({ label, ...input }) =>
  html`<label>${label}<input autocapitalize="off" spellcheck=${false} ...${input} /></label>`;

/** A button that opens a dialog, whose form runs `action`. */
export function Ask({ label, title = label, verb = label, danger, action, children }) {
  // The action is the one of the moment at which the dialog opened, whatever the page has loaded since.
  const [open, setOpen] = useState(false);
  const dialog = useRef();
  useLayoutEffect(() => dialog.current?.showModal(), [open]);
  const close = () => dialog.current?.close();
  return html`<button type="button" title=${title} onClick=${() => setOpen({ action })}>${label}</button>
    ${
      open &&
      html`<dialog ref=${dialog} aria-label=${title} onClose=${() => setOpen(false)}>
      <${Form} class="stack" action=${(fields) => open.action(fields).then(close)}>
        <h2>${title}</h2>
        ${children}
        <div class="row end">
          <button type="button" onClick=${close}>Cancel</button>
          <button class=${danger ? "danger" : "primary"}>${verb}</button>
        </div>
      <//>
    </dialog>`
    }`;
}

/** Buttons of which one is chosen. */
export const Choice = ({ options, value, onChange }) => html`<div class="choice" role="group">
  ${options.map((option) =>
    html`<button type="button" aria-pressed=${option === value} onClick=${() => onChange(option)}>${option}</button>`)}
</div>`;

/**
 * A command to type, or a list of commands that run in turn. It gets the flags that reach this cluster.
 * Browsers offer the clipboard only with TLS or on loopback; a click selects the text anywhere.
 */
export function Command({ text: command }) {
  const text = [command].flat().map(withConnection).join(" && ");
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => notify("Copied to the clipboard."),
      () => notify("The browser denied clipboard access. Select the command and copy it manually."),
    );
  return html`<div class="command">
    <code>${text}</code>${navigator.clipboard && html`<button type="button" onClick=${copy}>Copy</button>`}
  </div>`;
}

/** The path to a key or folder, with a link for each folder. */
export function Breadcrumbs({ path }) {
  const parts = [...path.matchAll(/[^/]*\/|[^/]+$/g)].map(({ 0: part, index }) =>
    part.endsWith("/")
      ? html`<a class="mono" href=${link("keys", { prefix: path.slice(0, index) + part })}>${printable(part)}</a>`
      : html`<span class="mono">${printable(part)}</span>`,
  );
  return html`<h1 class="crumbs grow"><a href=${link("keys")}>Keys</a>${parts}</h1>`;
}
