// Shows a verified access log on the /verify page, with the list of `my_data_list.html` and the rules of
// `views/my_data.py`. `verifyAccessLog` documents the facts.

import { formatDay, formatMinute } from "./times.js";
import { Labels, commas, datasetName, formatPurpose, quote } from "./verify-labels.js";
import { element, formatCondition, formatNumber, list, message, plainMessage } from "./verify-messages.js";
import { select, title } from "./verify-messages.js";
import { GRANT, unbase64, unpack } from "./verify.js";

const DAY_MS = 86_400_000;

const unique = (items) => [...new Set(items)];
const total = (items, count) => items.reduce((sum, each) => sum + count(each), 0);
const when = (time) => element("time", formatMinute(time));
const times = (count) => plainMessage(count === 1 ? "once" : "times", { count: formatNumber(count) });

function groupBy(items, key) {
  const groups = new Map();
  for (const item of items) {
    const name = key(item);
    if (!groups.has(name)) groups.set(name, []);
    groups.get(name).push(item);
  }
  return groups;
}

// The list

function listMarks(access, { emergency }) {
  const isUnjustified = emergency?.[3]?.[0] === "unjustified"; // the verdict of its review
  return select({
    unjustified: isUnjustified,
    emergency: emergency && !isUnjustified,
    refused: !access.fields.length,
    search: access.mode === "search",
  });
}

/** Returns the accesses of each line: one for each department and reason, and apart for exceptions and writes. */
function groupAccesses(accesses) {
  const key = (each) => JSON.stringify([each.consumer, each.purpose, each.description, each.marks, each.mode === "write" && datasetName(each)]);
  return [...groupBy(accesses, key).values()];
}

function describeData(rows, labels) {
  const [{ mode, consumer, provider }] = rows;
  const write = mode === "write" && element("dd", message("line-write", { consumer: title(consumer), provider: title(provider) }));
  const datasets = [...groupBy(rows, datasetName)].sort(([a], [b]) => (a < b ? -1 : 1)).map(([name, same]) => {
    const fields = commas(unique(same.flatMap((each) => labels.meanings(each))));
    return element("dd.fields", labels.dataset(name), fields && element("span.soft", message("colon"), fields));
  });
  return [datasets, write];
}

/** Says how often. One occasion can read several registers, so their counts are never added up. */
function timesPerRegister(rows) {
  const counts = [...groupBy(rows, datasetName).values()].map((same) => total(same, (each) => each.records.length));
  const [registers, most] = [counts.length, Math.max(...counts)];
  return registers === 1 ? times(most) : plainMessage(most === 1 ? "each-once" : "each-times", { registers, most: formatNumber(most) });
}

function buildLine(rows, labels) {
  const [newest] = rows;
  const folded = ({ records }) => records.length > 1 && message("line-folded", { count: formatNumber(records.length) });
  const buildRow = (each) => element("li", when(each.time_ms), " ", labels.dataset(datasetName(each)), folded(each) && [" · ", folded(each)]);
  // Of a day's folded accesses, the facts have only the last time.
  const { records, time_ms: oldest } = rows.at(-1);
  const day = formatDay(records.length > 1 ? oldest - (oldest % DAY_MS) : oldest);
  const since = message(day === formatDay(newest.time_ms) ? "line-one-day" : "line-since", { times: timesPerRegister(rows), day });
  return element(
    "li",
    element("p.who", element("b", title(newest.consumer)), " ", when(newest.time_ms)),
    element("dl", element("dt", message("line-data")), describeData(rows, labels), element("dt", message("line-why")), element("dd", formatPurpose(newest))),
    newest.marks.length && element("p.marks", newest.marks.map((mark) => message(`mark-${mark}`))),
    rows.length > 1
      ? element("details", element("summary", since), element("ol", rows.map(buildRow)))
      : folded(newest) && element("p.small", folded(newest)),
  );
}

function describeCondition(notice, { field, operator, values }, labels) {
  const name = labels.field(notice, field).label;
  if (values.includes(null)) return formatCondition([name, operator, values]);
  const phrase = operator === "in" && values.length === 1 ? "=" : operator;
  return plainMessage(`condition ${phrase}`, { field: name, value: commas(values.map(quote)) });
}

function buildNotice(notice, grant, labels) {
  const { calls, searches, exports } = notice;
  const selecting = [...notice.row_filter.map((each) => each.field), ...(labels.subjectFields.get(datasetName(notice)) ?? [])];
  const values = {
    consumer: title(notice.consumer),
    provider: title(notice.provider),
    dataset: labels.dataset(datasetName(notice)),
    day: exports && when(notice.exported_ms),
    purpose: formatPurpose(notice),
    fields: commas(labels.meanings({ ...notice, fields: unique([...notice.fields, ...selecting]) })),
    rows: notice.row_filter.map((each) => describeCondition(notice, each, labels)).join(plainMessage("and")),
  };
  const copies = grant.voided ? "requested" : exports === 1 ? "one" : "other";
  const counts = { calls, searches, [`copies-${copies}`]: exports };
  const terms = { operations: calls, fields: !calls, [values.rows ? "some-rows" : "all-rows"]: !calls, amended: notice.amended };
  return element(
    "li",
    element("p", select(counts).map((name) => [message(`notice-${name}`, { ...values, times: times(counts[name]) }), " "])),
    element("p.soft", select(terms).map((name) => [message(`notice-${name}`, values), " "])),
  );
}

function buildNotices(notices, grants, labels) {
  const count = total(notices, (each) => each.searches + each.exports + each.calls);
  const consumer = commas(unique(notices.map((each) => each.consumer)).map(title));
  const summary = element("summary", message(count === 1 ? "notices-one" : "notices-other", { count, consumer }));
  const items = notices.map((each) => buildNotice(each, grants.get(each.grant_id), labels));
  const details = element("details", summary, element("p", message("notices-about")), element("ul", items));
  return Object.assign(element("li", element("p.who", element("b", message("notices"))), details), { id: "notices" });
}

// What the file covers

const listProviders = (parts) => list(unique(parts.map(({ provider }) => title(provider))));

/** Returns the paragraphs that say what the log lacks, and what it can prove at all. */
function listReasons({ providers, notices, uncovered }, hasExpired, labels) {
  const whole = providers.filter((each) => each.is_whole);
  const describe = (name) => `${labels.dataset(name)} (${title(name.split("/")[0])})`;
  const listUncovered = (coverage) => list(Object.keys(uncovered).filter((name) => uncovered[name] === coverage).map(describe));
  const values = {
    silent: listProviders(providers.filter((each) => !each.is_whole)),
    pending: listProviders(whole.filter((each) => !each.is_current || !each.is_newest)),
    disputed: listProviders(providers.filter((each) => each.differing.length)),
    unopened: total(providers, (each) => each.unopened),
    consumers: list(unique(providers.flatMap((each) => each.unopened_grants).map(({ consumer }) => title(consumer)))),
    partial: listUncovered("partial"),
    none: listUncovered("none"),
  };
  const applies = {
    ...values,
    calls: notices.some((each) => each.calls),
    expired: hasExpired,
    uncounted: whole.some((each) => !each.confirmed.length),
    unproven: !providers.some((each) => each.until_ms),
    stated: true,
    scope: true,
    wording: true,
  };
  return [...select(applies).map((name) => element("p", message(`log-${name}`, values))), message("time-zone")];
}

function listTechnicalDetails({ providers, periods, accesses }, covered, entries) {
  const describe = ([name, same]) => element("div", element("code", `${name}: ${unique(same.flatMap((each) => each.fields)).join(", ")}`));
  const views = total(accesses, (each) => (each.dataset === "access-log" ? each.records.length : 0));
  return [
    ["log-sources", listProviders(providers.filter((each) => each.is_whole))],
    ["log-periods", message("log-share", { count: covered.length, all: periods.length })],
    ["log-views", formatNumber(views)],
    ["log-names", [...groupBy(entries, datasetName)].map(describe)],
  ].filter(([, content]) => content.length);
}

function buildHeader({ identifiers: [person, ...former], period }, covered, until) {
  const whose = person ? [message("log-person", { person }), former.length && [" ", message("log-former", { former: commas(former) })]] : message("log-nobody");
  const start = covered.length && formatDay(covered.at(-1).start_ms);
  const dates = start && (period === null ? message("log-history", { start }) : `${start} – ${formatDay(covered[0].end_ms - 1)}`);
  return [
    Object.assign(element("p", whose), { id: "searched" }),
    dates && element("p.period", dates, until && [" · ", message("log-later", { until })]),
  ];
}

/** Returns what `verify-page.js` shows of an access log, given the content of the verified file. */
export async function describeAccessLog({ facts }, text) {
  const { statement } = JSON.parse(text);
  const grants = new Map(statement.grants.map((each) => [each.grant_id, GRANT(unpack(unbase64(each.state.value)))]));
  const labels = new Labels();
  if (location.protocol !== "file:") await labels.load([...grants.keys()]).catch(() => {});

  const { notices } = facts;
  const covered = facts.periods.filter((each) => [null, each.number].includes(facts.period));
  const hasExpired = covered.some((each) => each.is_partly_expired) || (facts.from_ms > 0 && statement.period === null);
  const isLimited = hasExpired || notices.some((each) => each.calls) || Object.keys(facts.uncovered).length > 0;
  const accesses = facts.accesses
    .filter((each) => each.dataset !== "access-log")
    .map((each) => ({ ...each, marks: listMarks(each, grants.get(each.grant_id)) }));
  const until = facts.until_ms && when(facts.until_ms);
  const isEmpty = !facts.providers.some((each) => each.until_ms);
  const none = !facts.is_whole || isEmpty ? "log-none-shown" : isLimited || notices.length || !facts.is_complete ? "log-none-named" : "log-no-access";
  const lines = groupAccesses(accesses).map((rows) => buildLine(rows, labels));
  return {
    verdicts: {
      "log-gaps": !facts.is_whole && !isEmpty,
      "log-empty": isEmpty,
      "log-limited": isLimited,
      "log-unconfirmed": !facts.is_complete,
      "log-complete": true,
    },
    values: { until },
    reasons: listReasons(facts, hasExpired, labels),
    body: [
      buildHeader(facts, covered, until),
      !lines.length && element("p.empty", message(none, { until })),
      lines.length + notices.length && element("ol.accesses", lines, notices.length && buildNotices(notices, grants, labels)),
    ],
    technical: listTechnicalDetails(facts, covered, [...accesses, ...notices]),
  };
}
