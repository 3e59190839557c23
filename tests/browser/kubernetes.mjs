// The dashboard as a Kubernetes operator uses it: through `quorate dashboard`, with client certificates, and with one
// of two members in reach. run.sh kubernetes QUORATE. It needs openssl.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { connect } from "node:http2";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { DESKTOP, PHONE, check, finish, launch, newPage, screenshot } from "./browser.mjs";
import { Cluster, eventually } from "./dashboard/cluster.mjs";

const MARKUP = "<img src=x onerror=window.ran=1>";
const PASSWORD = "hunter2";

const binary = resolve(process.argv[2] ?? "target/debug/quorate");
const cluster = new Cluster(binary, ["n1", "n2"]);
const [{ host }, second] = cluster.members;
const directory = mkdtempSync(join(tmpdir(), "quorate-kubernetes it's-"));
const children = [];
process.on("exit", () => {
  children.forEach((child) => child.kill("SIGKILL"));
  rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
});

const run = (program, words, options) => String(execFileSync(program, words, { cwd: directory, stdio: "pipe", ...options }));

function start(words, env) {
  const options = { cwd: directory, env: { ...process.env, ...env }, stdio: ["ignore", "pipe", "inherit"] };
  children.push(spawn(binary, words, options));
  return children.at(-1);
}

function certify(name, ...words) {
  const key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", `${name}.key`];
  run("openssl", ["req", "-x509", ...key, "-subj", `/CN=${name}`, "-out", `${name}.crt`, ...words]);
}

certify("ca");
for (const name of ["member", "root"]) {
  const extensions = [`subjectAltName=IP:${host},IP:${second.host}`, "basicConstraints=CA:FALSE"].flatMap((text) => ["-addext", text]);
  certify(name, "-CA", "ca.crt", "-CAkey", "ca.key", ...extensions);
}
for (const member of cluster.members) {
  const flags = {
    // Nothing listens here, as behind a tunnel.
    "--advertise-client-urls": `https://${member.host}:26378`,
    "--cert-file": join(directory, "member.crt"),
    "--key-file": join(directory, "member.key"),
    "--trusted-ca-file": join(directory, "ca.crt"),
    "--election-timeout": 5000,
  };
  cluster.start(member, "--client-cert-auth", ...Object.entries(flags).flat());
}

const reach = [`--endpoints=${host}:26379`, "--cacert=ca.crt", "--command-timeout=60s"];
const ctl = (words, input) => run(binary, ["ctl", ...reach, "--cert=root.crt", "--key=root.key", ...words], { input });
const exists = (path) => ctl(["get", "--keys-only", `/registry/${path}`]) !== "";

function field(number, ...parts) {
  const varint = (value) => (value < 128 ? [value] : [(value % 128) + 128, value >> 7]);
  return String.fromCharCode(...varint(number * 8 + 2), ...varint(parts.join("").length)) + parts.join("");
}

/** Stores an object as Kubernetes does. `metadata` and `rest` are fields in protobuf. */
function store(path, [version, kind], metadata = "", rest = "") {
  const [name, namespace = ""] = path.split("/").slice(1).reverse();
  const object = field(1, field(1, name), field(2), field(3, namespace), "\x38\x00", metadata) + rest;
  const value = `k8s\0${field(1, field(1, version), field(2, kind))}${field(2, object)}`;
  ctl(["put", `/registry/${path}`], Buffer.from(value, "latin1"));
}

function storeSecret(password) {
  const copy = field(12, field(1, "kubectl.kubernetes.io/last-applied-configuration"), field(2, `{"p":"${password}"}`));
  store("secrets/shop/db", ["v1", "Secret"], copy, field(2, field(1, "password"), field(2, password)));
}

await eventually(() => ctl(["get", "ready"]));
ctl(["user", "add", `root:${PASSWORD}`]);
ctl(["user", "grant-role", "root", "root"]);
ctl(["auth", "enable"]);
store("namespaces/shop", ["v1", "Namespace"]);
storeSecret("hunter1");
storeSecret(PASSWORD);
store("rolebindings/shop/staff", ["rbac.authorization.k8s.io/v1", "RoleBinding"]);
store(`configmaps/shop/${MARKUP}`, ["v1", MARKUP]);
const volume = field(1, field(1, "cache"), field(2, field(2)));
const pod = field(2, volume, field(2, field(1, "web"), field(2, "nginx:1.27")), "\x58\x00");
const managedFields = field(17, field(1, "kubectl"));
store("deployments/shop/web", ["apps/v1", "Deployment"], managedFields, field(2, "\x08\x00", field(3, pod)));

/** Starts `quorate dashboard`, and returns its address. */
async function serve(words, env) {
  const [printed] = await once(start(["dashboard", ...reach, ...words], env).stdout, "data");
  return /http:\S+/.exec(printed)[0];
}

const address = await serve(["--cert=root.crt", "--key=root.key"]);
const browser = await launch();
const page = await newPage(browser);
page.on("console", (message) => /Content Security|Trusted/.test(message.text()) && page.errors.push(message.text()));
page.on("request", (request) => request.url().startsWith("http://127.0.0.1:") || page.errors.push(request.url()));

const open = (view, at = address) => page.goto(`${at}#/${view}`);
const see = (text, within = "body") => page.locator(within).getByText(text).filter({ visible: true }).first().waitFor();
const press = (name) => page.getByRole("button", { name }).first().click();
const copiedCommand = async () => `${await page.textContent(".plan code")} --command-timeout=60s`;
const showsSecret = async () => /hunter|aHVudGVy|68 75 6e/.test(await page.content());

/** Checks that the view fits both screens, and takes its pictures. */
async function look(name) {
  for (const [device, size] of Object.entries({ phone: PHONE, desktop: DESKTOP })) {
    await page.setViewportSize(size);
    const fits = () => page.evaluate(() => document.documentElement.scrollWidth <= innerWidth);
    await eventually(async () => assert.ok(await fits(), `${name} is wider than a ${device}`));
    await screenshot(page, `kubernetes-${name}-${device}`);
  }
}

await check("the certificate logs in, and one member brings the figures of both", async () => {
  await open("health");
  await see("root", "header");
  await page.locator(".members td", { hasText: /^\d+\.\d+\.\d+/ }).nth(1).waitFor();
  await look("health");
});

await check("the certificate of a reverse proxy logs nobody in under /dashboard/", async () => {
  const [ca, cert, key] = ["ca.crt", "root.crt", "root.key"].map((name) => readFileSync(join(directory, name)));
  const session = connect(`https://${host}:26379`, { ca, cert, key });
  async function statusOf(path) {
    const call = session.request({ ":method": "POST", ":path": path, "content-type": "application/json", "quorate-ctl": "1" });
    return (await once(call.end("{}").resume(), "response"))[0][":status"];
  }
  assert.deepEqual([await statusOf("/ctl/caller"), await statusOf("/dashboard/api/caller")], [200, 400]);
  session.close();
});

await check("an object reads as kubectl prints it", async () => {
  await open("key?name=/registry/deployments/shop/web");
  await see("kind:", ".current");
  const expected = `apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  namespace: shop
  resourceVersion: "7"
spec:
  replicas: 0
  selector: null
  template:
    spec:
      containers:
      - image: nginx:1.27
        name: web
      volumes:
      - emptyDir: {}
        name: cache`;
  assert.equal(await page.textContent(".current pre"), expected);
  await look("object");
});

await check("the data of a Secret are hidden until they are asked for", async () => {
  await open("watch?prefix=/registry/");
  await see("(Secret)", ".feed");
  await page.getByText("Searching the revision history").waitFor({ state: "detached" });
  assert.equal(await showsSecret(), false);
  await open("key?name=/registry/secrets/shop/db");
  await see("password: (hidden, new)", ".history");
  assert.equal(await showsSecret(), false);
  await see("Reveal and edit");
  await look("secret");
  await press("Show Secret data");
  await see(btoa(PASSWORD), ".current");
});

await check("keys that differ only in blanks look different", async () => {
  const names = ["trail", "trail ", " trail", "trail\u00a0", "trail\\x20", "tr ail", "tr  ail"];
  names.forEach((name) => ctl(["put", `blanks/${name}`, "1"]));
  await open("keys?prefix=blanks/");
  await see("tr ail", ".entries");
  const shown = await page.locator(".entries a").allInnerTexts();
  assert.equal(new Set(shown.map((text) => text.trim())).size, names.length, String(shown));
});

await check("a namespace comes back without what is unticked", async () => {
  store("namespaces/shop", ["v1", "Namespace"], field(9, "\x08\x01"));
  for (const kind of ["secrets", "rolebindings", "configmaps", "deployments", "namespaces"]) {
    ctl(["del", "--prefix", `/registry/${kind}/`]);
  }
  await open("undo?prefix=/registry/");
  await page.getByText("Restore an entire namespace").click();
  await see("Undo changes to a namespace");
  await page.fill("[name=keys]", "shop");
  await press("Preview");
  await see("5 to restore");
  for (const text of ["restore RoleBinding shop/staff", "every five minutes"]) await see(text, ".plan");
  // The heading differs from the topic in the JSON response, which is "Rights".
  await see("Permissions.", ".plan");
  await page.getByText("shop/db", { exact: true }).click();
  await see("password: (hidden)");
  assert.equal(await showsSecret(), false);
  await page.getByLabel("restore shop/staff").uncheck();
  await page.locator(".changes > label", { hasText: MARKUP }).click();
  await page.getByLabel("Restore deleted keys only").check();
  await see("--deleted-only", ".plan");
  const previewed = page.waitForResponse(/undo\/preview/);
  await press("Preview");
  await previewed;
  await see("3 to restore");
  await look("undo");
  assert.equal(await page.locator("main img").count(), 0);
  const command = await copiedCommand();
  assert.match(run("bash", ["-c", `${command} --dry-run`], { cwd: "/" }), /3 to restore/);
  await press("Apply 3 changes");
  await see("Reverted 3 keys to revision");
  assert.deepEqual(["namespaces/shop", "secrets/shop/db", "rolebindings/shop/staff"].map(exists), [true, true, false]);
});

await check("only deleted keys come back if asked, and a copied command has no password", async () => {
  storeSecret("newer");
  const env = { ETCDCTL_USER: `root:${PASSWORD}`, ETCDCTL_CERT: "member.crt" };
  await open("undo?pattern=/registry/*s/shop/&to=7", await serve(["--key=member.key", "--read-only"], env));
  await see("2 to restore, 1 to revert");
  await page.getByLabel("Restore deleted keys only").check();
  await see("2 to restore, 0 to revert");
  await see("read-only", ".plan");
  const command = await copiedCommand();
  assert.equal(await showsSecret(), false);
  run("bash", ["-c", command], { cwd: "/", input: `${PASSWORD}\ny\n` });
  assert.equal(exists("rolebindings/shop/staff"), true);
  assert.match(run("bash", ["-c", command], { cwd: "/", env: { ...process.env, ...env } }), /Nothing to undo/);
  assert.match(ctl(["get", "/registry/secrets/shop/db"]), /newer/);
});

await check("a namespace that came back in part gets a new preview", async () => {
  store("namespaces/mall", ["v1", "Namespace"]);
  store("configmaps/mall/prices", ["v1", "ConfigMap"]);
  store("namespaces/mall", ["v1", "Namespace"], field(9, "\x08\x01"));
  for (const path of ["configmaps/mall/prices", "namespaces/mall"]) ctl(["del", `/registry/${path}`]);
  await open("undo?namespace=mall");
  await see("2 to restore");
  store("configmaps/mall/prices", ["v1", "ConfigMap"], field(2, "newer"));
  await press("Apply 2 changes");
  await see("0 to restore, 1 to revert");
});

await check("the page threw no exception, and called no other address", () => assert.deepEqual(page.errors, []));

await browser.close();
finish();
process.exit();
