// Keys and values. The page holds bytes as strings with one character for each byte, which sort as keys do.

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/** The UTF-8 bytes of a text. */
export const fromText = (text) =>
  Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

/** The text in bytes, or null if they are not UTF-8 or have control characters. */
export function toText(bytes) {
  if (/[\0-\x08\x0b\x0c\x0e-\x1f]/.test(bytes)) return null;
  try {
    return decoder.decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
  } catch {
    return null;
  }
}

/** Characters that cannot be seen or counted: all blanks but a single space between two words. */
const UNSEEN = /[\p{Cc}\p{Cf}\p{Default_Ignorable_Code_Point}\u2800]|[^\P{Z} ]|(?<![^\s/]) | (?![^\s/])|\\(?=x)/gu;

const byteCodes = (bytes) => bytes.replace(/[^]/g, (byte) => `\\x${hex(byte)}`);

/** Bytes as one line. Invisible characters are escaped, so that one key cannot pass for another. */
export function printable(bytes) {
  const text = toText(bytes);
  if (text !== null) return text.replace(UNSEEN, (char) => byteCodes(fromText(char)));
  return bytes.replace(/[^ -~]|(?<![^ /]) | (?![^ /])|\\(?=x)/g, byteCodes);
}

/** Bytes as one word for a shell. */
export function shellWord(bytes) {
  if (/^[\w/.:-]+$/.test(bytes)) return bytes;
  return bytes ? `$'${bytes.replace(/[^\w/.:*-]/g, (byte) => `\\x${hex(byte)}`)}'` : "''";
}

/** Bytes as pairs of hexadecimal digits. */
export const toHex = (bytes) => Array.from(bytes, hex).join(" ");

/** The reverse of `toHex`. */
export function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits))
    throw new Error("Invalid hexadecimal value. Enter two digits per byte, for example 00 ff.");
  return digits.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}

/** Lines of 16 bytes, with offsets and letters. */
export function hexDump(bytes) {
  const line = (row, place) =>
    `${(place * 16).toString(16).padStart(6, "0")}  ${toHex(row).padEnd(47)}  ${row.replace(/[^ -~]/g, ".")}`;
  return (bytes.match(/[^]{1,16}/g) ?? []).map(line).join("\n");
}

/** The range of all keys with a prefix, as the API takes it. */
export function prefixRange(prefix) {
  const end = prefix.replace(/\xff+$/, "").replace(/[^]$/, (last) => String.fromCharCode(last.charCodeAt(0) + 1));
  return { key: btoa(prefix || "\0"), range_end: btoa(end || "\0") };
}

/** The folder that contains a key. */
export const folderOf = (key) => key.slice(0, key.lastIndexOf("/") + 1);

/** The longest beginning that two keys share. */
export function commonPrefix(one, other) {
  let length = 0;
  while (length < one.length && one[length] === other[length]) length += 1;
  return one.slice(0, length);
}

/** A key of the API's JSON, which leaves out zeros. */
export const decodeKey = (kv) => ({
  key: atob(kv.key),
  value: atob(kv.value ?? ""),
  revision: Number(kv.mod_revision ?? 0),
  version: Number(kv.version ?? 0),
  lease: kv.lease ?? "0",
});
