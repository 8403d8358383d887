// Verifies the proof file that the user selects and displays what it proves. The file never leaves
// the browser.
//
// All messages are in the page, already translated, as `<p data-message="name">` elements in the
// template `#messages`. In them, `{name}` is a placeholder.

import { verifyAnchored } from "./anchor.js";
import { ring } from "./ring.js";
import { InvalidProof, Unconfirmed, verify } from "./verify.js";

const FILE_BYTES_MAX = 64 * 1024 * 1024;

const [resultArea, drop, input, { content: messages }] = ["result", "drop", "file", "messages"].map((id) =>
  document.getElementById(id),
);
// Plain "en" would format dates differently from the server-rendered pages.
const language = document.documentElement.lang.replace(/^en$/, "en-GB");

const element = (name, ...parts) => {
  const created = document.createElement(name);
  created.append(...parts);
  return created;
};
const message = (name) => messages.querySelector(`[data-message="${name}"]`).textContent;
const title = (department) =>
  messages.querySelector(`[data-department="${department}"]`)?.textContent ?? department;
/** Returns the label of a record kind, purpose or legal basis. */
const label = (name) => messages.querySelector(`[data-label="${name}"]`)?.textContent ?? name;
const list = (parts) => new Intl.ListFormat(language).format(parts);
const formatDateTime = (time) =>
  new Intl.DateTimeFormat(language, { dateStyle: "long", timeStyle: "short" }).format(time);
const formatDate = (time) => new Intl.DateTimeFormat(language, { dateStyle: "long" }).format(time);
const formatCondition = ([field, operator, values]) => `${field} ${operator} ${values.join(", ")}`;

/** Substitutes values, in bold, for a message's placeholders. */
const interpolate = (text, values) =>
  text.split(/\{(\w+)\}/).map((part, index) => (index % 2 ? element("b", String(values[part])) : part));

/** Verifies a data subject's access log. The offline page has that verifier bundled. */
async function checkAccessLog(...files) {
  const { verifyAccessLog: verifyLog } = typeof verifyAccessLog === "function" ? { verifyAccessLog } : await import("./access-log.js");
  return verifyLog(...files);
}

/** Like `summarize`, for an access log. `verifyAccessLog` documents its facts. */
function summarizeAccessLog({ identifiers, providers, accesses, is_complete: isComplete }) {
  const titles = (entries) => list(entries.map(({ provider }) => title(provider)));
  const whole = providers.filter((provider) => provider.is_whole);
  const silent = titles(providers.filter((provider) => !provider.is_whole));
  const disputed = titles(providers.filter((provider) => provider.differing.length));
  const count = accesses.reduce((sum, { records }) => sum + records.length, 0);
  const unopened = providers.reduce((sum, provider) => sum + provider.unopened, 0);
  const until = whole.length && formatDateTime(Math.min(...whole.map((provider) => provider.until_ms)));
  const applies = {
    count: identifiers.length,
    complete: isComplete,
    ends: until && !isComplete,
    silent,
    sources: whole.length,
    disputed,
    unopened,
    uncounted: whole.some((provider) => !provider.confirmed.length),
    scope: true,
  };
  const names = Object.keys(applies).filter((name) => applies[name]);
  const values = { person: identifiers[0], sources: titles(whole), count, unopened, silent, disputed, until };
  return [names.map((name) => `uses-${name}`), values];
}

/** Returns the list of an access log's searches, exports and accesses. */
function listAccessLog({ accesses, notices }) {
  const item = (entry, applies, values) => {
    const text = Object.keys(applies).filter((name) => applies[name]).map(message).join(" ");
    const parties = { consumer: title(entry.consumer), provider: title(entry.provider), dataset: entry.dataset };
    const terms = { purpose: entry.description || label(entry.purpose), fields: list(entry.fields) };
    return element("li", ...interpolate(text, { ...parties, ...terms, ...values }));
  };
  const created = element("ul");
  created.className = "plain";
  for (const notice of notices) {
    const { searches, exports, amended } = notice;
    const rows = notice.row_filter.map(({ field, operator, values }) => formatCondition([field, operator, values]));
    const applies = { searches, exports, permitted: true, "row-filter": rows.length, amended };
    created.append(item(notice, applies, { searches, exports, day: formatDate(notice.exported_ms), rows: list(rows) }));
  }
  for (const access of accesses) {
    const [name, count] = [access.dataset === "access-log" ? "view" : access.mode, access.records.length];
    const time = (count > 1 ? formatDate : formatDateTime)(access.time_ms);
    created.append(item(access, { [`access-${name}`]: true, "access-folded": count > 1 }, { time, count }));
  }
  return created;
}

/** Returns the names of the messages that describe a result, and their placeholder values. */
function summarize({ kind, facts, time_ms: time }) {
  if (kind === "access-log") return summarizeAccessLog(facts);
  if (kind === "record") {
    const created = formatDateTime(facts.created_ms);
    return [["record"], { by: title(facts.department), kind: label(facts.record_kind), created }];
  }
  if (kind === "receipt") {
    const rows = new Intl.NumberFormat(language).format(facts.rows);
    return [["receipt"], { provider: title(facts.provider), rows }];
  }
  const { request, consumer, status } = facts;
  const ended = status === "approved" && request.valid_until_ms <= time;
  return [
    [`grant-${ended ? "ended" : status}`],
    {
      consumer: title(consumer),
      provider: title(request.provider),
      dataset: request.dataset,
      fields: list(request.fields),
      until: formatDate(request.valid_until_ms - 1),
    },
  ];
}

const describeAnchor = ({ height, time_ms: time }) =>
  interpolate(message("block"), { height, time: formatDateTime(time) });

/** Returns the rows of the details table as pairs of message name and content. */
function details({ kind, facts, voters, height, time_ms: time, fingerprint, anchor }) {
  const signers = voters.filter((voter) => voter.signed).map((voter) => title(voter.department));
  const signerValues = { signers: list(signers), count: signers.length, all: voters.length };
  const rows = [
    ["who", interpolate(message("signers"), signerValues)],
    ["when", interpolate(message("block"), { height, time: formatDateTime(time) })],
    ["anchor", describeAnchor(anchor)],
  ];
  if (kind === "grant") {
    const { description, legal_reference: law, purpose, legal_basis: basis } = facts.request;
    rows.push(["why", [description || label(purpose)]], ["law", [law || label(basis)]]);
    const { modes, row_filter: conditions, applications } = facts.request;
    rows.push(
      ["modes", [list(modes.map(label))]],
      ["conditions", [list(conditions.map(formatCondition)) || message("all-rows")]],
      ["users", interpolate(message(applications.length ? "applications" : "stewards"), { names: list(applications) })],
    );
  }
  if (kind === "access-log") return [...rows, ["ledger", [element("code", fingerprint)]]];
  const id = facts.exchange_id ?? facts.grant_id ?? facts.record_id;
  const code = element("code", id);
  return [...rows, [`${kind}-id`, [code]], ["ledger", [element("code", fingerprint)]]];
}

function buildTable(rows) {
  const created = element("dl");
  created.className = "facts";
  for (const [name, value] of rows) {
    created.append(element("dt", message(name)), element("dd", ...value));
  }
  return created;
}

function show(kind, ...parts) {
  const notice = element("div", ...parts);
  notice.className = `notice ${kind}`;
  resultArea.replaceChildren(notice);
}

/** Returns an error's translation, looked up by its code, or else its English message. */
function reason(error) {
  const translation = messages.querySelector(`[data-reason="${error.code}"]`);
  if (translation) return interpolate(translation.textContent, error.values);
  return [Object.assign(element("span", error.message), { lang: "en" })];
}

function showFailure(heading, explanation, remedy, ...more) {
  const rows = [["reason", explanation], ...more, ["remedy", [message(remedy)]]];
  show("refused", element("h2", message(heading)), buildTable(rows));
}

async function check(file) {
  if (!file) return;
  resultArea.replaceChildren(element("p", message("checking")));
  try {
    if (file.size > FILE_BYTES_MAX) throw new InvalidProof("too-long");
    const text = await file.text();
    const isAccessLog = text.includes('"kind": "access-log"');
    const result = await verifyAnchored(isAccessLog ? checkAccessLog : verify, text);
    const [names, values] = summarize(result);
    const heading = element("h2", message("valid"));
    const summary = element("p", ...interpolate(names.map(message).join(" "), values));
    summary.className = "proven";
    const entries = result.kind === "access-log" ? listAccessLog(result.facts) : "";
    show("valid", ring(result.voters), element("div", heading, summary, entries, buildTable(details(result))));
  } catch (error) {
    if (error instanceof InvalidProof) showFailure("refused", reason(error), "download-again");
    else if (error instanceof Unconfirmed)
      showFailure("unconfirmed", reason(error), "ask-node", ["anchor", describeAnchor(error.values.anchor)]);
    else showFailure("unchecked", reason(error), "use-command");
  }
}

if (globalThis.isSecureContext) {
  drop.hidden = false;
  document.getElementById("insecure")?.remove();
}
input.addEventListener("change", () => check(input.files[0]));
for (const kind of ["dragover", "dragleave", "drop"]) {
  drop.addEventListener(kind, (event) => {
    event.preventDefault();
    drop.classList.toggle("over", kind === "dragover");
    if (kind === "drop") check(event.dataTransfer.files[0]);
  });
}
