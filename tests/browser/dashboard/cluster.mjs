// Three real members on loopback, and a client of their JSON gateway.

import { spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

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
  /** All members but the last allow edits. They end with this process. */
  constructor(binary, host, names) {
    this.binary = binary;
    this.directory = mkdtempSync(join(tmpdir(), "quorate-dashboard-"));
    this.members = names.map((name, place) => ({
      name,
      place,
      url: `http://${host}:${12379 + 10 * place}`,
      peer: `http://${host}:${12380 + 10 * place}`,
    }));
    for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
    process.on("exit", () => {
      this.members.forEach((member) => this.kill(member));
      rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 });
    });
    this.members.forEach((member) => this.start(member));
  }

  start(member) {
    const flags = {
      name: member.name,
      "data-dir": join(this.directory, String(member.place)),
      "listen-client-urls": member.url,
      "advertise-client-urls": member.url,
      "listen-peer-urls": member.peer,
      "initial-advertise-peer-urls": member.peer,
      "initial-cluster": this.members.map(({ name, peer }) => `${name}=${peer}`).join(),
      "dashboard-edits": member !== this.members.at(-1),
      "bcrypt-cost": 4,
      "log-level": "error",
    };
    const words = Object.entries(flags).map(([flag, value]) => `--${flag}=${value}`);
    member.process = spawn(this.binary, ["start", ...words], { stdio: ["ignore", "ignore", "inherit"] });
    member.process.unref();
  }

  kill(member) {
    member.process?.kill("SIGKILL");
    member.process = null;
  }

  async call(method, body = {}, member = this.members.find(({ process }) => process)) {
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
    for (const member of this.members.filter(({ process }) => process)) {
      const { leader, header } = await this.call("maintenance/status", {}, member);
      if (leader === header.member_id) return member;
    }
    throw new Error("no leader");
  }
}
