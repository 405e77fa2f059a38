// Quantities as text, in the units of the command line.

/** @param {number} value */
export const count = value => NUMBERS.format(value);
const NUMBERS = new Intl.NumberFormat("en");

/** @param {number} value */
const rounded = value => String(Number(value.toFixed(value < 10 ? 1 : 0)));

/** @param {number} bytes */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const step = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  return `${rounded(bytes / 1024 ** step)} ${units[step]}`;
}

/** @param {number} bytesPerSec */
export function rate(bytesPerSec) {
  const mbit = bytesPerSec * 8 / 1e6;
  return mbit >= 1000 ? `${rounded(mbit / 1000)} Gbit/s` : `${rounded(mbit)} Mbit/s`;
}

/** @param {number} ms */
export function duration(ms) {
  if (ms > 0 && ms < 1000) return `${Math.round(ms)}ms`;
  if (ms < 9950) return `${rounded(ms / 1000)}s`;
  const s = Math.round(ms / 1000);
  const parts = [Math.floor(s / 86400), Math.floor(s / 3600) % 24, Math.floor(s / 60) % 60, s % 60];
  const first = parts.findIndex(Boolean);
  return [first, first + 1].filter(at => parts[at]).map(at => parts[at] + "dhms"[at]).join(" ");
}

/** @param {number} seconds */
export const span = seconds => duration(seconds * 1000);

/** @param {number | null | undefined} value @param {(value: number) => string} format */
export const optional = (value, format, otherwise = "–") =>
  value === null || value === undefined ? otherwise : format(value);

/** Puts "web-2" before "web-10". */
export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** Splits `what happened; what to do [code]`. @param {string} text @returns {Problem} */
export function parseProblem(text) {
  const [tag = "", code = ""] = / \[([a-z-]+)\]$/.exec(text) ?? [];
  const body = text.slice(0, text.length - tag.length);
  const at = code ? body.lastIndexOf("; ") : -1;
  return at < 0 ? { what: body, step: "", code } : { what: body.slice(0, at), step: body.slice(at + 2), code };
}
