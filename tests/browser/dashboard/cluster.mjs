// Real members from tests/cluster/command.py, and a client of their JSON gateway.

import { execFileSync, spawnSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

const LAUNCHER = fileURLToPath(new URL("../../cluster/command.py", import.meta.url));

export const base64 = (data) => Buffer.from(data).toString("base64");

export async function eventually(attempt) {
  for (let left = 200; ; left -= 1) {
    try {
      return await attempt();
    } catch (error) {
      if (left === 0) throw error;
      await sleep(100);
    }
  }
}

export class Cluster {
  /** Starts no member yet. The members and the directory end with this process. */
  constructor(binary, names, ...flags) {
    this.flags = ["--bcrypt-cost=4", "--log-level=error", ...flags];
    this.directory = join(tmpdir(), `quorate-dashboard-${randomUUID()}`);
    const network = this.command("open", process.pid, binary, ...names);
    this.members = names.map((name, place) => {
      const host = `${network}.${place + 1}`;
      return { name, number: place + 1, host, url: `http://${host}:26379` };
    });
    for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
    process.on("exit", (code) => {
      // After Ctrl-C the launcher has already closed the cluster, so these may fail.
      for (const verb of code ? ["log", "close"] : ["close"]) {
        spawnSync(LAUNCHER, [verb, this.directory], { stdio: ["ignore", "inherit", "ignore"] });
      }
    });
  }

  command(verb, ...words) {
    return String(execFileSync(LAUNCHER, [verb, this.directory, ...words.map(String)])).trim();
  }

  /** Starts the members that do not run. All but the last allow edits. */
  startAll() {
    for (const member of this.members.filter(({ pid }) => !pid)) {
      this.start(member, `--dashboard-edits=${member !== this.members.at(-1)}`);
    }
    return this;
  }

  start(member, ...flags) {
    member.pid = Number(this.command("start", member.number, ...this.flags, ...flags));
  }

  kill(member) {
    this.command("kill", member.number);
    delete member.pid;
  }

  async call(method, body = {}, member = this.members.find(({ pid }) => pid)) {
    const headers = this.token ? { authorization: this.token } : {};
    const response = await fetch(`${member.url}/v3/${method}`, {
      method: "POST",
      headers,
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(20_000),
    });
    if (!response.ok) throw new Error(`${method}: ${await response.text()}`);
    return response.json();
  }

  async put(key, value, lease) {
    return Number((await this.call("kv/put", { key: base64(key), value: base64(value), lease })).header.revision);
  }

  async get(key) {
    const { kvs } = await this.call("kv/range", { key: base64(key) });
    return kvs ? Buffer.from(kvs[0].value ?? "", "base64").toString() : null;
  }

  async leader() {
    for (const member of this.members.filter(({ pid }) => pid)) {
      const { leader, header } = await this.call("maintenance/status", {}, member);
      if (leader === header.member_id) return member;
    }
    throw new Error("no leader");
  }
}
