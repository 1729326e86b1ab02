// Formats numbers, sizes and times. A missing value is shown as "–".

const UNITS = ["B", "kB", "MB", "GB", "TB", "PB"];

/** Return a number with separators, such as 8,204. */
export function count(number) {
  return number == null ? "–" : number.toLocaleString("en");
}

/** Return a number of files, such as "1 file" or "8,204 files". */
export const files = number => (number === 1 ? "1 file" : `${count(number)} files`);

/** Return a number of days, such as "1 day" or "30 days". */
export const days = number => (number === 1 ? "1 day" : `${count(number)} days`);

/** Return a size in bytes with a fitting unit, such as 3.4 MB. */
export function size(bytes) {
  if (bytes == null) return "–";
  let unit = 0;
  while (bytes >= 999.5 && unit < UNITS.length - 1) {
    bytes /= 1000;
    unit += 1;
  }
  const digits = unit && bytes < 9.95 ? 1 : 0;
  return `${bytes.toFixed(digits)} ${UNITS[unit]}`;
}

/** Return a duration given in seconds, such as 41 s, 12 min or 9 days. */
export function duration(seconds) {
  if (seconds == null) return "–";
  for (const [length, unit] of [[172800, "days"], [5400, "h"], [90, "min"]]) {
    if (seconds < length) continue;
    const whole = {days: 86400, h: 3600, min: 60}[unit];
    return `${Math.round(seconds / whole)} ${unit}`;
  }
  return `${Math.round(seconds)} s`;
}

/** Return a time such as 15:37:52, or the day and the time if it was not today. */
export function time(iso, now = new Date()) {
  if (!iso) return "–";
  const then = new Date(iso);
  const clock = then.toLocaleTimeString("en-GB");
  if (then.toDateString() === now.toDateString()) return clock;
  const year = then.getFullYear() === now.getFullYear() ? undefined : "numeric";
  return `${then.toLocaleDateString("en-GB", {day: "numeric", month: "short", year})} ${clock}`;
}

/** Return a time with its year and zone, such as "31 Jan 2027, 12:00:00 UTC". */
export const exactTime = iso => new Date(iso).toLocaleString("en-GB", {dateStyle: "medium", timeStyle: "long"});

/** Return a day as people say it, such as "today 15:37", "yesterday 9:05" or "12 Dec". */
export function day(iso, now = new Date()) {
  if (!iso) return "–";
  const then = new Date(iso);
  const clock = then.toLocaleTimeString("en-GB", {hour: "2-digit", minute: "2-digit"});
  const yesterday = new Date(now);
  yesterday.setDate(now.getDate() - 1);
  for (const [word, date] of [["today", now], ["yesterday", yesterday]]) {
    if (then.toDateString() === date.toDateString()) return `${word} ${clock}`;
  }
  const year = then.getFullYear() === now.getFullYear() ? undefined : "numeric";
  return then.toLocaleDateString("en-GB", {day: "numeric", month: "short", year});
}

/** Return a share between 0 and 1 as a percentage, such as 31 %. */
export function percent(share) {
  return share == null || Number.isNaN(share) ? "–" : `${Math.round(share * 100)} %`;
}

/** Format a latency given in seconds, such as 21 ms or 1.4 s. */
export function wait(seconds) {
  if (seconds == null) return "–";
  return seconds < 0.9995 ? `${Math.max(1, Math.round(seconds * 1000))} ms` : `${seconds.toFixed(1)} s`;
}

/** Format names as "n1, n2 and n3". Names beyond `most` are only counted. */
export function names(list, most = 5) {
  const said = list.length > most ? [...list.slice(0, most - 1), `${count(list.length - most + 1)} others`] : list;
  return said.length > 1 ? `${said.slice(0, -1).join(", ")} and ${said.at(-1)}` : said[0] ?? "";
}
