// Shared by the tests of the laboratory: the program under test, and `quorate lab` as their server.

import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";

const program = process.argv[2];
if (!program) throw new Error("the first argument must be the path of the program quorate");

/** Runs the program to its end. */
export const quorate = (words, input = "") => spawnSync(program, words, { input, encoding: "utf8", timeout: 60_000 });

/** The hash of the trace of a native replay. */
export function nativeHash(url) {
  const { status, stdout, stderr } = quorate(["sim", "replay", url]);
  if (status !== 0) throw new Error(`${url}: ${stderr}`);
  return stdout.match(/trace ([0-9a-f]{16})\n$/)[1];
}

/** Starts `quorate lab` on a free port. It ends with this process at the latest. */
export async function serve() {
  const server = spawn(program, ["lab", "--listen", "127.0.81.1:0"], { stdio: ["ignore", "pipe", "inherit"] });
  const ended = once(server, "exit");
  process.on("exit", () => server.kill());
  const [greeting] = await Promise.race([once(server.stdout, "data"), ended]);
  const address = String(greeting).match(/http:\S+/)?.[0];
  if (!address) throw new Error("`quorate lab` does not start");
  return { address, stop: () => server.kill() && ended };
}
