// Prints page/kubernetes-fields.json: the numbers, names and types of the fields of Kubernetes' built-in kinds.
//
//   node kubernetes-fields.mjs API APIMACHINERY > page/kubernetes-fields.json
//
// The arguments are checkouts of the repositories kubernetes/api and kubernetes/apimachinery, last at v0.36.0.
// A field is "NAME TYPE FLAGS". Protobuf does not say how a field appears in JSON, so the flags come from the Go types:
//
//   l  a list      m  a map      i  its fields are those of the outer object
//   p  a pointer, whose zero is shown      r  shown even if it is zero or missing      z  not shown if it is empty

import { readFileSync, readdirSync } from "node:fs";

const [api, machinery] = process.argv.slice(2);
const groups = `admissionregistration apps autoscaling batch certificates coordination core discovery flowcontrol
  networking node policy rbac resource scheduling storage`.split(/\s+/);
const directories = [
  ["meta", `${machinery}/pkg/apis/meta/v1`],
  ...groups.map((group) => [group, `${api}/${group}/v1`]),
  ["autoscaling2", `${api}/autoscaling/v2`],
];

const read = (path) => readFileSync(path, "utf8").replace(/\/\/.*/g, "");

function typeName(group, type) {
  if (/^[a-z0-9]+$/.test(type)) return type;
  return type.includes(".") ? type.replace(".v1.", ".").split(".").slice(-2).join(".") : `${group}.${type}`;
}

/** The fields of each struct in a directory: the names in Go and in protobuf, the number, and the options for JSON. */
function structs(directory) {
  const files = readdirSync(directory).filter((name) => /(?<!_test|\.pb)\.go$/.test(name));
  const source = files.map((name) => read(`${directory}/${name}`)).join("\n");
  const field = ([, name, type, tags]) => {
    const [json, ...options] = /json:"([^"]*)"/.exec(tags)?.[1].split(",") ?? [name];
    const names = [name.split(".").at(-1), /[",]name=(\w+)/.exec(tags)?.[1] ?? "", json];
    return { names: names.map((name) => name.toLowerCase()), json, options, isPointer: type.trim().startsWith("*") };
  };
  const found = [...source.matchAll(/^type (\w+) struct \{\n([^]*?)^\}/gm)];
  return new Map(found.map(([, name, body]) => [name, [...body.matchAll(/^\t([\w.]+)([^`\n]*)`(.*)`/gm)].map(field)]));
}

function describe([, label, type, name, number], group, fields) {
  const go = fields?.find(({ names }) => names.includes(name.toLowerCase()));
  const flags = {
    l: label === "repeated",
    m: label === "map",
    // A message without a struct wraps a list.
    i: go ? go.json === "" : !fields,
    p: go?.isPointer,
    r: go?.json && !go.options.some((option) => option.startsWith("omit")),
    z: go?.options.includes("omitzero"),
  };
  const letters = Object.keys(flags).filter((letter) => flags[letter]);
  return [number, `${go?.json || name} ${typeName(group, type)} ${letters.join("")}`.trim()];
}

const lines = [];
for (const [group, directory] of directories) {
  const types = structs(directory);
  for (const [, message, body] of read(`${directory}/generated.proto`).matchAll(/^message (\w+) \{([^}]*)\}/gm)) {
    if (/meta\.v1\.ListMeta/.test(body)) continue;
    const fields = [...body.matchAll(/(optional|repeated|map)(?:<string,)? ([\w.]+)>? (\w+) = (\d+)/g)];
    const described = fields.map((field) => describe(field, group, types.get(message)));
    lines.push(`"${group}.${message}":${JSON.stringify(Object.fromEntries(described))}`);
  }
}
console.log(`{\n${lines.join(",\n")}\n}`);
