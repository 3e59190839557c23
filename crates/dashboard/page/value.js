// A value as JSON, text, hexadecimal or a Kubernetes object, and the difference between two values.
// The data of a Secret appear in no format until the user asks for them.

import { fromText, hexDump, printable, toText } from "./bytes.js";
import { count } from "./format.js";
import { decodeKubernetes, isSecret, kubernetesYaml } from "./kubernetes.js";
import { Choice, html, useMemo, useState } from "./ui.js";

const SHOWN_CHARACTERS = 50_000;
const SHOWN_LINES = 30;
const HIDDEN = "This Kubernetes Secret could not be decoded, so its entire value is hidden.";
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;

/** Each format returns a text, or null if the value is not of its kind. The first that fits is the default. */
const FORMATS = {
  Kubernetes: kubernetesYaml,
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

export function Value({ bytes, revision, children }) {
  const [chosen, setChosen] = useState();
  const [limit, setLimit] = useState(SHOWN_CHARACTERS);
  const { isHidden, toggle } = useSecrecy([bytes]);
  const formats = useMemo(
    () => (isHidden ? ["Kubernetes"] : Object.keys(FORMATS).filter((name) => name === "Hex" || FORMATS[name](bytes) !== null)),
    [bytes, isHidden],
  );
  const format = formats.includes(chosen) ? chosen : formats[0];
  const text = useMemo(
    () => FORMATS[format](bytes, { revision, isRevealed: !isHidden }) ?? HIDDEN,
    [bytes, revision, format, isHidden],
  );
  const color = text.length <= SHOWN_CHARACTERS && { JSON: colored, Kubernetes: coloredYaml }[format];
  const shown = useMemo(() => (color ? color(text) : text.slice(0, limit)), [text, limit, format]);
  return html`<div class="row">
      <${Choice} options=${formats} value=${format} onChange=${setChosen} />${toggle}
      <span class="muted">${children}</span>
    </div>
    ${bytes ? html`<pre class=${format === "Hex" ? "hex" : ""} tabindex="0">${shown}</pre>`
      : html`<p class="empty">The value is empty.</p>`}
    ${text.length > limit && html`<button onClick=${() => setLimit(Infinity)}>Show full value</button>`}`;
}

/** Says if one of the values is a Secret that the user has not asked for, and gives the button to ask. */
function useSecrecy(values) {
  const [isRevealed, setRevealed] = useState(false);
  const hasSecret = useMemo(() => values.some(isSecret), values);
  const toggle =
    hasSecret &&
    html`<button type="button" class="reveal" onClick=${() => setRevealed(!isRevealed)}>
      ${isRevealed ? "Hide" : "Show"} Secret data
    </button>`;
  return { isHidden: hasSecret && !isRevealed, toggle };
}

const coloredYaml = (yaml) =>
  yaml.split(/(?<=^[ -]*)([^\s-]\S*:)(?= |$)/m).map((part, place) => (place % 2 ? html`<span class="name">${part}</span>` : part));

const colored = (json) =>
  json
    .split(/("[^"\\]*(?:\\.[^"\\]*)*":?)/)
    .map((part, place) =>
      place % 2 ? html`<span class=${part.endsWith(":") ? "name" : "string"}>${part}</span>` : part,
    );

/** The beginning of a value, on one line. */
export function excerpt(bytes) {
  if (bytes.startsWith("k8s\0")) return `(${printable(fromText(decodeKubernetes(bytes)?.kind ?? "Kubernetes object"))})`;
  if (isSecret(bytes)) return "(Secret)";
  const start = bytes.length > 100 ? `${bytes.slice(0, 100).replace(/[\xc0-\xff][\x80-\xbf]*$/, "")}...` : bytes;
  return printable(start.replace(/[ \t\r\n]+/g, " ").trim());
}

export function Difference({ before, after }) {
  const [limit, setLimit] = useState(SHOWN_LINES);
  const { isHidden, toggle } = useSecrecy([before, after]);
  const lines = useMemo(() => differingLines(before, after, isHidden), [before, after, isHidden]);
  if (lines.length === 0) {
    const same = before ? "The value is unchanged." : "The value is empty.";
    return html`<p class="muted">${before === after ? same : "Changes to this Secret are hidden."}</p>${toggle}`;
  }
  const line = (text) =>
    html`<div class=${{ "+": "added", "-": "removed" }[text[0]]}>${text[0]} ${text.slice(1).replace(/(?<! ) +$/, (spaces) => "␣".repeat(spaces.length))}</div>`;
  return html`<pre class="difference">${lines.slice(0, limit).map(line)}</pre>
    ${toggle}
    ${lines.length > limit && html`<button type="button" onClick=${() => setLimit(limit * 10)}>
      Show more (${count(lines.length - limit, "line")} remaining)
    </button>`}`;
}

/** A unified difference in the first format that fits both values and tells them apart. */
function differingLines(before, after, isHidden) {
  for (const format of isHidden ? [kubernetesYaml] : Object.values(FORMATS)) {
    const old = before && format(before, { isRevealed: !isHidden });
    const next = after && format(after, { isRevealed: !isHidden, earlier: before });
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
