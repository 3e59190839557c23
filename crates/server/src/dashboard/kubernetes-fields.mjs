// Prints page/kubernetes-fields.json: the numbers, names and types of the fields of Kubernetes' common kinds.
//
//   node kubernetes-fields.mjs API APIMACHINERY > page/kubernetes-fields.json
//
// The arguments are checkouts of the repositories kubernetes/api and kubernetes/apimachinery.

import { readFileSync } from "node:fs";

const [api, machinery] = process.argv.slice(2);
const groups = ["core", "apps", "batch", "coordination", "discovery", "networking", "policy", "rbac", "storage"];
const directories = [
  ["meta", `${machinery}/pkg/apis/meta/v1`],
  ...groups.map((group) => [group, `${api}/${group}/v1`]),
];

function typeName(group, type) {
  if (/^[a-z0-9]+$/.test(type)) return type;
  return type.includes(".") ? type.replace(".v1.", ".").split(".").slice(-2).join(".") : `${group}.${type}`;
}

const lines = [];
for (const [group, directory] of directories) {
  const source = readFileSync(`${directory}/generated.proto`, "utf8").replace(/\/\/.*/g, "");
  for (const [, message, body] of source.matchAll(/^message (\w+) \{([^}]*)\}/gm)) {
    if (/meta\.v1\.ListMeta/.test(body)) continue;
    const fields = [...body.matchAll(/(optional|repeated|map)(?:<string,)? ([\w.]+)>? (\w+) = (\d+)/g)].map(
      ([, label, type, name, number]) => [
        number,
        `${name} ${typeName(group, type)} ${label}`.replace(/ optional$/, ""),
      ],
    );
    lines.push(`"${group}.${message}":${JSON.stringify(Object.fromEntries(fields))}`);
  }
}
console.log(`{\n${lines.join(",\n")}\n}`);
