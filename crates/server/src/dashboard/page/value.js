// A value as JSON, text, hexadecimal or a Kubernetes object, and the difference between two values.

import { hexDump, printable, toText } from "./bytes.js";
import { count } from "./format.js";
import { decodeKubernetes } from "./kubernetes.js";
import { Choice, html, useMemo, useState } from "./ui.js";

const SHOWN_CHARACTERS = 50_000;
const SHOWN_LINES = 30;
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;

/** Each format returns a text, or null if the value is not of its kind. The first that fits is the default. */
const FORMATS = {
  Kubernetes: decodeKubernetes,
  JSON: (bytes) => indentJson(toText(bytes)),
  Text: toText,
  Hex: hexDump,
};

/** True for a JSON object or array. */
export function isJson(text) {
  try {
    return JSON.parse(text) instanceof Object;
  } catch {
    return false;
  }
}

/** Changes only white space. `JSON.stringify` would round large numbers and reorder fields. */
function indentJson(text) {
  if (!isJson(text)) return null;
  let depth = 0;
  const line = (step) => `\n${"  ".repeat(Math.min(40, (depth += step)))}`;
  const spaced = (token) => {
    if (token === "{" || token === "[") return token + line(1);
    if (token === "}" || token === "]") return line(-1) + token;
    return token === "," ? token + line(0) : token === ":" ? ": " : token;
  };
  return text.match(TOKEN).map(spaced).join("");
}

export function Value({ bytes, children }) {
  const [chosen, setChosen] = useState();
  const [limit, setLimit] = useState(SHOWN_CHARACTERS);
  const formats = useMemo(
    () => Object.keys(FORMATS).filter((name) => name === "Hex" || FORMATS[name](bytes) !== null),
    [bytes],
  );
  const format = formats.includes(chosen) ? chosen : formats[0];
  const text = useMemo(() => FORMATS[format](bytes), [bytes, format]);
  const isColored = ["JSON", "Kubernetes"].includes(format) && text.length <= SHOWN_CHARACTERS;
  const shown = useMemo(() => (isColored ? colored(text) : text.slice(0, limit)), [text, limit, format]);
  return html`<div class="row">
      <${Choice} options=${formats} value=${format} onChange=${setChosen} /><span class="muted">${children}</span>
    </div>
    ${bytes ? html`<pre class=${format === "Hex" ? "hex" : ""} tabindex="0">${shown}</pre>`
      : html`<p class="empty">The value is empty.</p>`}
    ${text.length > limit && html`<button onClick=${() => setLimit(Infinity)}>Show the whole value</button>`}`;
}

const colored = (json) =>
  json
    .split(/("[^"\\]*(?:\\.[^"\\]*)*":?)/)
    .map((part, place) =>
      place % 2 ? html`<span class=${part.endsWith(":") ? "name" : "string"}>${part}</span>` : part,
    );

/** The beginning of a value, on one line. */
export function excerpt(bytes) {
  if (bytes.startsWith("k8s\0")) return "(a Kubernetes object)";
  const start = bytes.length > 100 ? `${bytes.slice(0, 100).replace(/[\xc0-\xff][\x80-\xbf]*$/, "")}...` : bytes;
  return printable(start.replace(/[ \t\r\n]+/g, " "));
}

export function Difference({ before, after }) {
  const [limit, setLimit] = useState(SHOWN_LINES);
  const lines = useMemo(() => differingLines(before, after), [before, after]);
  if (lines.length === 0)
    return html`<p class="muted">${before ? "The value is the same." : "The value is empty."}</p>`;
  const line = (text) =>
    html`<div class=${{ "+": "added", "-": "removed" }[text[0]]}>${text[0]} ${text.slice(1)}</div>`;
  return html`<pre class="difference">${lines.slice(0, limit).map(line)}</pre>
    ${lines.length > limit && html`<button type="button" onClick=${() => setLimit(limit * 10)}>
      ${count(lines.length - limit, "more line")}
    </button>`}`;
}

/** A unified difference in the first format that fits both values and tells them apart. */
function differingLines(before, after) {
  for (const format of Object.values(FORMATS)) {
    const [old, next] = [before, after].map((bytes) => bytes && format(bytes));
    if (old === null || next === null || old === next) continue;
    const patch = Diff.structuredPatch("", "", old && `${old}\n`, next && `${next}\n`, "", "", {
      context: 2,
      maxEditLength: 500,
    });
    const all = (sign, text) => (text ? text.split("\n").map((line) => sign + line) : []);
    return (
      patch?.hunks.flatMap(({ lines }, place) => (place ? [" ⋯", ...lines] : lines)) ?? [
        ...all("-", old),
        ...all("+", next),
      ]
    );
  }
  return [];
}
