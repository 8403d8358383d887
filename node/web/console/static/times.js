// Formats times like `Translator` in `node/web/console/i18n.py`, in the page's `data-time-zone`.

/** Returns a zone's offset at a time, such as "+08:00". The zone is an IANA name, or UTC+08:00. */
function findOffset(timeZone, time) {
  if (/^UTC[+-]/.test(timeZone)) return timeZone.slice(3);
  const parts = new Intl.DateTimeFormat("en", { timeZone, timeZoneName: "longOffset" }).formatToParts(time);
  return parts.find(({ type }) => type === "timeZoneName").value.slice(3, 9) || "+00:00";
}

/** Returns a time in words, and its zone's offset. */
function formatLocal(time, timeStyle) {
  // Plain "en" would format dates differently from the server-rendered pages.
  const language = document.documentElement.lang.replace(/^en$/, "en-GB");
  const offset = findOffset(document.querySelector("[data-time-zone]").dataset.timeZone, time);
  const local = time - Date.parse(`1970-01-01T00:00${offset}`);
  return [new Intl.DateTimeFormat(language, { dateStyle: "medium", timeStyle, timeZone: "UTC" }).format(local), offset];
}

/** Formats Unix milliseconds with year, seconds and zone. A missing time gives an empty string. */
export function formatTime(time) {
  if (time === null || time === undefined) return "";
  const [text, offset] = formatLocal(time, "medium");
  return `${text} UTC${offset.replace("+00:00", "")}`;
}

/** Formats a time for residents, without seconds. The page must name the zone once. */
export const formatMinute = (time) => formatLocal(time, "short")[0];

/** Formats the day of a time. */
export const formatDay = (time) => formatLocal(time)[0];

/** Formats the last second of a period, given its exclusive end. */
export const formatEnd = (end) => formatTime(end - 1);
