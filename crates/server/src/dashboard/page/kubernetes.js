// Reads the protobuf in which Kubernetes stores objects: "k8s\0", then an envelope with the kind and the object.
//
// Fields have the names in kubernetes-fields.json. Others appear under their numbers, with their types guessed.

import { printable, toText } from "./bytes.js";
import MESSAGES from "./kubernetes-fields.json" with { type: "json" };

const MAX_DEPTH = 40;
const ANY_OBJECT = { 1: "metadata meta.ObjectMeta" };

const text = (bytes = "") => toText(bytes) ?? printable(bytes);
const byNumber = (bytes) => Object.fromEntries(fields(bytes));

function time({ 1: seconds, 2: nanos }) {
  if (seconds === undefined) return null;
  const fraction = nanos ? `.${String(nanos / 1000n).padStart(6, "0")}` : "";
  return new Date(integer(seconds) * 1000).toISOString().replace(".000", fraction);
}

/** Messages that Kubernetes shows as plain values. */
const PLAIN = {
  "meta.Time": time,
  "meta.MicroTime": time,
  "meta.FieldsV1": (parts) => text(parts[1]),
  "resource.Quantity": (parts) => text(parts[1]),
  "runtime.RawExtension": (parts) => text(parts[1]),
  "intstr.IntOrString": (parts) => (parts[1] ? text(parts[3]) : integer(parts[2] ?? 0n)),
};

/** The object as indented JSON, or null if the bytes are not a well-formed one. */
export function decodeKubernetes(bytes) {
  if (!bytes.startsWith("k8s\0")) return null;
  try {
    const envelope = byNumber(bytes.slice(4));
    const { 1: apiVersion, 2: kind } = byNumber(envelope[1]);
    const group = apiVersion === "v1" ? "core" : /^(\w+).*\/v1$/.exec(apiVersion)?.[1];
    const object = message(envelope[2], MESSAGES[`${group}.${kind}`] ?? ANY_OBJECT, 0);
    return JSON.stringify({ apiVersion, kind, ...object }, null, 2);
  } catch {
    return null;
  }
}

function message(bytes, schema, depth) {
  if (depth > MAX_DEPTH) throw new Error("too deep");
  const object = {};
  for (const [number, raw] of fields(bytes)) {
    const [name, type, label] = schema[number]?.split(" ") ?? [`#${number}`, "", "repeated"];
    if (label === "map") {
      const entry = byNumber(raw);
      (object[name] ??= Object.create(null))[text(entry[1])] = value(entry[2] ?? "", type, depth);
    } else if (label === "repeated") {
      (object[name] ??= []).push(value(raw, type, depth));
    } else if (raw !== "" || type !== "string") {
      object[name] = value(raw, type, depth);
    }
  }
  for (const name in object) if (name[0] === "#" && object[name].length === 1) object[name] = object[name][0];
  return object;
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

function integer(raw) {
  const signed = BigInt.asIntN(64, raw);
  return Number.isSafeInteger(Number(signed)) ? Number(signed) : String(signed);
}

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
