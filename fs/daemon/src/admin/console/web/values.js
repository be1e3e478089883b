// Values as people type and read them.

/** Hides the characters that could make one name look like another. @param {string} name */
export const printable = (name) => name.replace(/[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu, "\ufffd") || "(no name)";

/** The last part of a key or of a folder's prefix. @param {string} key */
export const nameOf = (key) => printable(key.replace(/\/$/, "").split("/").at(-1) ?? "");

/** @param {number} ms */
export const dateOf = (ms) => DATES.format(ms);
const DATES = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

/** @param {number} count */
export const number = (count) => count.toLocaleString("en");

/** The address of a folder's page. @type {(bucket: string, prefix?: string) => string} */
export const filesLink = (bucket, prefix = "") => `#/files/${[bucket, ...prefix.split("/")].map(encodeURIComponent).join("/")}`;

/** @type {(bucket: string, name: string, prefix?: string) => string} */
export const snapshotLink = (bucket, name, prefix = "") =>
  `#/buckets/${[bucket, name, ...prefix.split("/")].map(encodeURIComponent).join("/")}`;

/** The prefix that the parts of an address name. @param {string[]} parts */
export const prefixOf = (parts) => parts.join("/") + (parts.at(-1) ? "/" : "");

/** A key as the path of a restore. The server would take these keys of a flat bucket for another path. @param {string} key */
export function restorePath(key) {
  if (key === "." || key.startsWith("/")) throw new Error("A restore cannot name this key. Restore the whole bucket instead");
  return [...new TextEncoder().encode(key)];
}

/** Reads `bucket`, `bucket/folder` or `s3://bucket/folder/`. @param {string} text */
export function parsePlace(text) {
  const [bucket, ...folders] = text
    .trim()
    .replace(/^s3:\/\/|^\//i, "")
    .replace(/\/$/, "")
    .split("/");
  return { bucket, prefix: folders.map((name) => `${name}/`).join("") };
}

/** @param {string} text */
const isUnlimited = (text) => /^(|none|unlimited|off)$/i.test(text.trim());

/** A limit such as `1.5 GiB`, in the binary units of the commands. Zero is no limit. @param {string} text */
export function parseBytes(text) {
  if (isUnlimited(text)) return 0;
  const [, amount, unit = ""] = /^(\d+\.?\d*|\.\d+)\s*(?:([kmgtp])i?)?b?$/i.exec(text.trim()) ?? [];
  const count = Math.floor(Number(amount) * 1024 ** (unit ? "kmgtp".indexOf(unit.toLowerCase()) + 1 : 0));
  if (!Number.isSafeInteger(count) || (count === 0 && Number(amount) > 0)) {
    throw new Error("Write the size as a number with K, M, G, T or P, such as 100G or 1.5T");
  }
  return count;
}

/** A limit in the largest unit that keeps it exact. @param {number} count */
export function exactSize(count, unit = 4) {
  while (count % 1024 ** unit) unit -= 1;
  return `${count / 1024 ** unit}${["", "K", "M", "G", "T"][unit]}`;
}

/** A limit such as `500,000` or `500k`. Zero is no limit. @param {string} text */
export function parseCount(text) {
  if (isUnlimited(text)) return 0;
  // Only a separator of thousands is dropped. `1,5M` and `1.000` are refused, because they have two readings.
  const [, amount, unit = ""] = /^(\d+(?:\.\d+(?=\s*[kmg]))?)\s*([kmg])?$/i.exec(text.trim().replace(/[,_ ](?=\d{3}(?!\d))/g, "")) ?? [];
  const count = Number(`${amount}e${unit ? 3 * ("kmg".indexOf(unit.toLowerCase()) + 1) : 0}`);
  if (!Number.isSafeInteger(count)) throw new Error("Write the number of files as a whole number, such as 500000, 500k or 1.5M");
  return count;
}

/** @param {string} word */
const quoted = (word) => (/^[\w.,:+@%/=-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/**
 * A command for a POSIX shell. A flag whose value is empty or false is left out.
 * @param {string} verbs
 * @param {string[]} names
 * @param {Record<string, string | boolean>} [flags]
 */
export function commandLine(verbs, names, flags = {}) {
  const options = Object.entries(flags).flatMap(([flag, value]) => {
    if (typeof value === "boolean" || !value) return value ? [`--${flag}`] : [];
    return [`--${flag}${value.startsWith("-") ? "=" : " "}${quoted(value)}`];
  });
  const words = names.filter(Boolean).map(quoted);
  const rest = names.some((name) => name.startsWith("-")) ? [...options, "--", ...words] : [...words, ...options];
  return ["holdfast", verbs, ...rest].join(" ");
}
