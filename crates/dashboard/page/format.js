// Numbers, sizes and times in words.

export const number = (value) => value.toLocaleString("en-US");
export const count = (value, one, many = `${one}s`) => `${number(value)} ${value === 1 ? one : many}`;
export const millis = (value) => `${number(Number(value.toPrecision(2)))} ms`;
export const leaseName = (id) => BigInt(id).toString(16);
export const clock = (seconds) => new Date(seconds * 1000).toLocaleTimeString("en-GB");

/** Member names for use in a sentence, such as: members "a", "b". */
export const memberList = (names) =>
  `${names.length === 1 ? "member" : "members"} ${names.map((name) => `"${name}"`).join(", ")}`;

export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, bytes)) / 3));
  return `${Number((bytes / 1000 ** power).toPrecision(3))} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

export function duration(seconds) {
  if (seconds < 120) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86_400)} days`;
}

/** The seconds in a text such as 1h30m, or null. */
export function parseDuration(text) {
  const parts = /^(?:(\d{1,6})h)?(?:(\d{1,6})m)?(?:(\d{1,9})s)?$/.exec(text);
  return parts?.slice(1).reduce((seconds, part) => seconds * 60 + Number(part ?? 0), 0) || null;
}
