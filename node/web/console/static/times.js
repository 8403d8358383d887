// Formats times like `Translator` in `node/web/console/i18n.py`, in the page's `data-time-zone`.

/** Returns a zone's offset at a time, such as "+08:00". The zone is an IANA name, or UTC+08:00. */
function findOffset(timeZone, time) {
  if (/^UTC[+-]/.test(timeZone)) return timeZone.slice(3);
  const parts = new Intl.DateTimeFormat("en", { timeZone, timeZoneName: "longOffset" }).formatToParts(time);
  return parts.find(({ type }) => type === "timeZoneName").value.slice(3, 9) || "+00:00";
}

/** Formats Unix milliseconds with year, seconds and zone. A missing time gives an empty string. */
export function formatTime(time) {
  if (time === null || time === undefined) return "";
  // Plain "en" would format dates differently from the server-rendered pages.
  const language = document.documentElement.lang.replace(/^en$/, "en-GB");
  const offset = findOffset(document.querySelector("[data-time-zone]").dataset.timeZone, time);
  const local = time - Date.parse(`1970-01-01T00:00${offset}`);
  const options = { dateStyle: "medium", timeStyle: "medium", timeZone: "UTC" };
  return `${new Intl.DateTimeFormat(language, options).format(local)} UTC${offset.replace("+00:00", "")}`;
}

/** Formats the last second of a period, given its exclusive end. */
export const formatEnd = (end) => formatTime(end - 1);
