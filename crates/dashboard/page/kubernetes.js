// Kubernetes' objects as `kubectl get -o yaml` prints them. They are stored as JSON, or as "k8s\0" and protobuf.
//
// kubernetes-fields.json has the names of the fields, and ../kubernetes-fields.mjs explains its flags. Other fields
// appear under their numbers, with their types guessed.

import { printable, toText } from "./bytes.js";
import MESSAGES from "./kubernetes-fields.json" with { type: "json" };

const MAX_DEPTH = 40;
const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";
const ANY_OBJECT = { 1: "metadata meta.ObjectMeta" };

const text = (bytes = "") => toText(bytes) ?? printable(bytes);
const byNumber = (bytes) => Object.fromEntries(fields(bytes));

function time({ 1: seconds, 2: nanos }) {
  if (seconds === undefined) return null;
  const fraction = nanos ? `.${String(nanos / 1000n).padStart(6, "0")}` : "";
  return new Date(Number(integer(seconds)) * 1000).toISOString().replace(".000", fraction);
}

/** Messages that Kubernetes shows as plain values. */
const PLAIN = {
  "meta.Time": time,
  "meta.MicroTime": time,
  "resource.Quantity": (parts) => text(parts[1]),
  "runtime.RawExtension": (parts) => (parts[1] ? (parseJson(parts[1]) ?? text(parts[1])) : null),
  "intstr.IntOrString": (parts) => (parts[1] ? text(parts[3]) : integer(parts[2] ?? 0n)),
};

/** True if the bytes are a Secret that is not encrypted, even a damaged one. */
export const isSecret = (bytes) =>
  bytes.startsWith("k8s\0") ? bytes.slice(0, 32).includes("\x12\x06Secret") : decodeKubernetes(bytes)?.kind === "Secret";

/** The object without its `managedFields`, or null if the bytes are not a well-formed one. */
export function decodeKubernetes(bytes) {
  const object = bytes.startsWith("k8s\0") ? decodeProtobuf(bytes) : bytes.includes('"apiVersion"') && parseJson(bytes);
  if (typeof object?.apiVersion !== "string" || typeof object.kind !== "string" || !isMap(object.metadata)) return null;
  delete object.metadata.managedFields;
  return object;
}

/**
 * The object in YAML, or null. `revision` is its `resourceVersion`. Unless `isRevealed`, the data of a Secret are
 * hidden, and marked where they differ from those in the bytes `earlier`.
 */
export function kubernetesYaml(bytes, { revision, isRevealed, earlier = "" } = {}) {
  const object = decodeKubernetes(bytes);
  if (!object) return null;
  if (revision) object.metadata.resourceVersion = String(revision);
  if (object.kind === "Secret" && !isRevealed) hide(object, decodeKubernetes(earlier));
  return yaml(object, 0).join("\n");
}

function hide(secret, earlier) {
  const mask = (now, before) => (earlier && now !== before ? "(hidden, new)" : "(hidden)");
  for (const field of ["data", "stringData"].filter((field) => secret[field])) {
    const entries = isMap(secret[field]) ? Object.entries(secret[field]) : [];
    secret[field] = Object.fromEntries(entries.map(([name, data]) => [name, mask(data, earlier?.[field]?.[name])]));
  }
  // `kubectl apply` copies the whole Secret into an annotation, and other tools do likewise.
  const annotations = secret.metadata.annotations;
  for (const [name, note] of isMap(annotations) ? Object.entries(annotations) : []) {
    if (name === LAST_APPLIED || /"(data|stringData)"|token/.test(`${note}${name}`))
      annotations[name] = mask(note, earlier?.metadata.annotations?.[name]);
  }
}

function decodeProtobuf(bytes) {
  try {
    const envelope = byNumber(bytes.slice(4));
    const { 1: apiVersion, 2: kind } = byNumber(envelope[1]);
    const [, name, version] = /^(\w+).*\/v(\d)$/.exec(apiVersion) ?? [];
    const group = apiVersion === "v1" ? "core" : version === "1" ? name : name + version;
    return { ...message(envelope[2], MESSAGES[`${group}.${kind}`] ?? ANY_OBJECT, 0), apiVersion, kind };
  } catch {
    return null;
  }
}

/** Whole numbers keep all their digits. */
function parseJson(bytes) {
  const exact = (_, value, { source } = {}) => (typeof value === "number" && /^-?\d+$/.test(source) ? BigInt(source) : value);
  try {
    return JSON.parse(toText(bytes), exact);
  } catch {
    return null;
  }
}

function message(bytes, schema, depth) {
  if (depth > MAX_DEPTH) throw new Error("too deep");
  const object = {};
  for (const [number, raw] of fields(bytes)) {
    const [name, type, flags = ""] = schema[number]?.split(" ") ?? [`#${number}`, "", "l"];
    if (flags.includes("m")) {
      const entry = byNumber(raw);
      (object[name] ??= Object.create(null))[text(entry[1])] = value(entry[2] ?? "", type, depth);
    } else if (flags.includes("l")) {
      (object[name] ??= []).push(value(raw, type, depth));
    } else {
      const content = value(raw, type, depth);
      if (flags.includes("i")) Object.assign(object, content);
      else if (isShown(content, type, flags)) object[name] = content;
    }
  }
  for (const name in object) if (name[0] === "#" && object[name].length === 1) object[name] = object[name][0];
  for (const field of Object.values(schema)) {
    const [name, , flags = ""] = field.split(" ");
    if (flags === "li") return object[name] ?? [];
    if (flags.includes("r") && /[lmp]/.test(flags)) object[name] ??= null;
  }
  return object;
}

/** Protobuf has every field that is no pointer. JSON leaves out its zero, unless it is a message. */
function isShown(content, type, flags) {
  if (/[pr]/.test(flags)) return true;
  if (flags.includes("z")) return isMap(content) ? Object.keys(content).length > 0 : Boolean(content);
  return type.includes(".") || Boolean(content);
}

function value(raw, type, depth) {
  if (typeof raw === "bigint") return type === "bool" ? raw !== 0n : integer(raw);
  if (type === "string") return text(raw);
  if (type === "bytes") return btoa(raw);
  if (PLAIN[type]) return PLAIN[type](byNumber(raw));
  if (MESSAGES[type]) return message(raw, MESSAGES[type], depth + 1);
  try {
    return /[\0-\x1f]/.test(raw) ? message(raw, {}, depth + 1) : text(raw);
  } catch {
    return text(raw);
  }
}

const integer = (raw) => BigInt.asIntN(64, raw);

/** The number and the content of each field: a BigInt, or bytes. Each step consumes input or throws. */
function* fields(bytes) {
  let at = 0;
  function take(length) {
    if (!(at + length <= bytes.length)) throw new Error("truncated field, or unknown wire type");
    return bytes.slice(at, (at += length));
  }
  function varint() {
    for (let result = 0n, shift = 0n; shift < 70n; shift += 7n) {
      const byte = take(1).charCodeAt(0);
      result |= BigInt(byte & 127) << shift;
      if (byte < 128) return result;
    }
    throw new Error("number too long");
  }
  while (at < bytes.length) {
    const tag = Number(varint());
    const wireType = tag % 8;
    yield [
      Math.floor(tag / 8),
      wireType === 0 ? varint() : take(wireType === 2 ? Number(varint()) : { 1: 8, 5: 4 }[wireType]),
    ];
  }
}

const isMap = (value) => typeof value === "object" && value !== null && !Array.isArray(value);
const isNested = (value) => typeof value === "object" && value !== null && Object.keys(value).length > 0;
const indented = (line) => line && `  ${line}`;

/** The lines of a map or a list that is not empty. As in kubectl, names are sorted, and a list is not indented. */
function yaml(node, depth) {
  const linesOf = (value) => (!isNested(value) ? scalar(value) : depth > 2 * MAX_DEPTH ? ["…"] : yaml(value, depth + 1));
  if (Array.isArray(node)) {
    return node.flatMap((item) => linesOf(item).map((line, place) => (place ? indented(line) : `- ${line}`)));
  }
  return Object.keys(node)
    .sort()
    .flatMap((name) => {
      const [label, lines] = [oneLine(name), linesOf(node[name])];
      if (!isNested(node[name])) return [`${label}: ${lines[0]}`, ...lines.slice(1).map(indented)];
      return [`${label}:`, ...(Array.isArray(node[name]) ? lines : lines.map(indented))];
    });
}

/** The lines of any other value. */
function scalar(value) {
  if (typeof value !== "string") return [isMap(value) ? "{}" : Array.isArray(value) ? "[]" : String(value)];
  const isBlock = value.includes("\n") && !/^\s| $| \n|\n\n$/.test(value) && !INVISIBLE.test(value.replaceAll("\n", ""));
  return isBlock ? [value.endsWith("\n") ? "|" : "|-", ...value.replace(/\n$/, "").split("\n")] : [oneLine(value)];
}

const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u;
/** Texts that YAML would read as nothing, a truth, a number or a time. */
const OTHER_TYPE =
  /^(|~|null|true|false|y|n|yes|no|on|off|[-+]?(\.inf|\.nan|0x[\da-f_]+|0o[0-7_]+|(\.\d+|\d[\d_]*(\.\d*)?)(e[-+]?\d+)?|\d+(:[0-5]?\d)+)|\d{4}-\d\d?-\d\d?([T ]\d\d?:\d\d?:\d.*)?)$/i;

function oneLine(string) {
  const escape = (char) => `\\U${char.codePointAt(0).toString(16).padStart(8, "0")}`;
  if (INVISIBLE.test(string) || OTHER_TYPE.test(string)) return JSON.stringify(string).replace(new RegExp(INVISIBLE, "gu"), escape);
  const needsQuotes = /^[\s#,[\]{}&*!|>'"%@`]|^[-?:]( |$)|^(---|\.\.\.)|:( |$)| #|\s$/.test(string);
  return needsQuotes ? `'${string.replaceAll("'", "''")}'` : string;
}
