// The WebAssembly module: calls (see src/api.rs), and copies of its memory.

/** An assertion of the production code has failed. The engine must be restored or dropped. */
export class Crash extends Error {}

const GZIP_MAGIC = 0x1f;
const PAGE_BYTES = 65536;
const BLOCK_WORDS = 1024;
const MOST_UNUSED_BYTES = 16 << 20;
const [encoder, decoder] = [new TextEncoder(), new TextDecoder()];

/** Compiles the response for lab.wasm.gz. Some servers make the browser unpack it, and others do not. */
export async function compile(response) {
  const bytes = new Uint8Array(await response.arrayBuffer());
  if (bytes[0] !== GZIP_MAGIC) return WebAssembly.compile(bytes);
  const unpacked = new Response(bytes).body.pipeThrough(new DecompressionStream("gzip"));
  return WebAssembly.compile(await new Response(unpacked).arrayBuffer());
}

export class Engine {
  #module;
  #exports;
  #hasCrashed;

  constructor(module) {
    this.#module = module;
    this.#instantiate();
  }

  /** Returns the answer to a call, or throws its refusal. */
  call(line) {
    const request = encoder.encode(line);
    this.#buffer(request.length).set(request);
    try {
      this.#exports.lab_call();
    } catch (trap) {
      this.#hasCrashed = true;
      throw new Crash(`The simulation stopped because an assertion failed. ${this.#text() || trap}`);
    }
    const answer = JSON.parse(this.#text());
    if (answer?.error) throw new Error(answer.error);
    return answer;
  }

  /** Copies the memory in blocks. It shares the blocks that equal those of an earlier copy. */
  save(earlier = []) {
    const words = new Int32Array(this.#exports.memory.buffer);
    return Array.from({ length: words.length / BLOCK_WORDS }, (_, number) => {
      const start = number * BLOCK_WORDS;
      const known = earlier[number];
      return known && isAt(known, words, start) ? known : words.slice(start, start + BLOCK_WORDS);
    });
  }

  restore(blocks) {
    const missing = () => blocks.length * BLOCK_WORDS * 4 - this.#exports.memory.buffer.byteLength;
    // A trap leaves the stack pointer wrong. And memory never shrinks, while the restored allocator forgets the rest.
    if (this.#hasCrashed || -missing() > MOST_UNUSED_BYTES) this.#instantiate();
    if (missing() > 0) this.#exports.memory.grow(missing() / PAGE_BYTES);
    const words = new Int32Array(this.#exports.memory.buffer);
    blocks.forEach((block, number) => words.set(block, number * BLOCK_WORDS));
  }

  #instantiate() {
    this.#exports = new WebAssembly.Instance(this.#module).exports;
    this.#hasCrashed = false;
  }

  #buffer(length) {
    // The call may grow the memory, so it comes first.
    const address = this.#exports.lab_buffer(length);
    return new Uint8Array(this.#exports.memory.buffer, address, length);
  }

  #text() {
    return decoder.decode(this.#buffer(this.#exports.lab_length()));
  }
}

function isAt(block, words, start) {
  for (let at = 0; at < BLOCK_WORDS; at++) if (block[at] !== words[start + at]) return false;
  return true;
}
