// Verifies the proof file that the user selects and displays what it proves. The file never leaves
// the browser.
//
// All messages are in the page, already translated, as `<p data-message="name">` elements in the
// template `#messages`. In them, `{name}` is a placeholder.

import { verifyAnchored } from "./anchor.js";
import { ring } from "./ring.js";
import { formatEnd, formatTime } from "./times.js";
import { InvalidProof, Newer, Unconfirmed, decodeText, verify } from "./verify.js";

const FILE_BYTES_MAX = 64 * 1024 * 1024;

const ELEMENT_IDS = ["result", "drop", "file", "attach", "attachment", "messages"];
const [resultArea, drop, input, attach, attachment, { content: messages }] = ELEMENT_IDS.map((id) =>
  document.getElementById(id),
);
// Plain "en" would format lists differently from the server-rendered pages.
const language = document.documentElement.lang.replace(/^en$/, "en-GB");

const element = (name, ...parts) => {
  const created = document.createElement(name);
  created.append(...parts);
  return created;
};
const message = (name) => messages.querySelector(`[data-message="${name}"]`).textContent;
const title = (department) =>
  messages.querySelector(`[data-department="${department}"]`)?.textContent ?? department;
/** Returns a title in the page's language (RFC 4647 §3.4). */
function localize({ title, translations }) {
  const shorten = (tag) => tag.split("-").map((_, i, parts) => parts.slice(0, parts.length - i).join("-"));
  const tags = message("language-ranges").split(" ").flatMap(shorten);
  return translations[tags.find((tag) => tag in translations)] ?? title;
}
/** Returns the label of a record kind, purpose or legal basis. */
const label = (name) => messages.querySelector(`[data-label="${name}"]`)?.textContent ?? name;
/** Names a purpose or a legal basis. A department's own words never replace the term. */
const explained = (term, text) => (text ? `${label(term)} (${text})` : label(term));
const list = (parts) => new Intl.ListFormat(language).format(parts);
const formatOperand = (value) => (value === null || /^"*null"*$/i.test(value) ? JSON.stringify(value) : value);
const formatCondition = ([field, operator, values]) => `${field} ${operator} ${values.map(formatOperand).join(", ")}`;

/** Substitutes values, in bold, for a message's placeholders. */
const interpolate = (text, values) =>
  text.split(/\{(\w+)\}/).map((part, index) => (index % 2 ? element("b", String(values[part])) : part));

/** Verifies a data subject's access log. The offline page has that verifier bundled. */
async function checkAccessLog(...files) {
  const { verifyAccessLog: verifyLog } = typeof verifyAccessLog === "function" ? { verifyAccessLog } : await import("./access-log.js");
  return verifyLog(...files);
}

/** Verifies an evidence bundle, and the content file if one is selected. */
async function checkBundle(...files) {
  const { verifyBundle: verifyFile } = typeof verifyBundle === "function" ? { verifyBundle } : await import("./bundle.js");
  return verifyFile(...files, attachment.files[0]);
}

/** Like `summarize`, for an evidence bundle. */
function summarizeBundle(facts) {
  const { write, void: voided, keys, is_acknowledged: acknowledged, is_delivery_proven: delivered } = facts;
  const call = facts.is_service && facts.content !== "matches";
  const receipt = voided || (!call && facts.grant_voids && !acknowledged); // the read may have failed
  const events = { reported: facts.is_reported, write, receipt, call, released: true };
  const applies = {
    [Object.keys(events).find((name) => events[name])]: true,
    [`write-${write?.outcome}`]: write,
    signed: keys.request?.binds_consumer,
    "signed-only": keys.request?.binds_consumer && !delivered,
    [delivered ? "acknowledged" : "report-acknowledged"]: keys.acknowledgement?.binds_consumer,
    "no-acknowledgement": !acknowledged,
    unproven: !facts.is_request_proven,
    emergency: facts.is_emergency,
    [facts.content]: true,
    voided,
    "other-voids": facts.grant_voids && !voided && !acknowledged,
  };
  const parties = { provider: title(facts.provider), consumer: title(facts.consumer) };
  const [time, requested] = [facts.time_ms, facts.requested_ms].map(formatTime);
  return [
    Object.keys(applies).filter((name) => applies[name]).map((name) => `bundle-${name}`),
    { ...parties, ...write, ...voided, dataset: facts.dataset, time, requested },
  ];
}

/** Returns a row of the details table for each of a bundle's keys that was delegated or revoked. */
function listBundleKeys({ keys, height, provider }) {
  return Object.entries(keys).flatMap(([part, key]) => {
    if (!key) return [];
    const applies = {
      "key-hosted": key.host,
      "key-revoked": key.revoked_height !== null,
      "key-not-binding": key.binds_consumer === false,
    };
    const text = Object.keys(applies).filter((name) => applies[name]).map(message).join(" ");
    const values = { host: title(key.host), revoked: key.revoked_height, height, provider: title(provider) };
    return text ? [[`${part}-key`, interpolate(text, values)]] : [];
  });
}

/** Returns the rows of the details table that only an evidence bundle has. */
function listBundleDetails(facts) {
  const opened = (value, isProven = facts.is_request_proven) => {
    if (value === null) return [element("i", message("undisclosed"))];
    const source = interpolate(message("stated-by"), { department: title(isProven ? facts.consumer : facts.provider) });
    return [element("div", ...source), element("code", value)];
  };
  return [
    ...listBundleKeys(facts),
    ["dataset-title", opened(localize(facts), false)],
    ["why", [explained(facts.purpose, facts.description)]],
    ["law", [explained(facts.legal_basis, facts.legal_reference)]],
    ["case", opened(facts.case)],
    [facts.official ? `official-${facts.official.kind}` : "official", opened(facts.official?.name ?? null)],
    ...(facts.application ? [["application", opened(facts.application)]] : []),
    ["fields", opened(facts.fields && facts.fields.join(", "))],
    // Without fields, the call comes from a write's outcome, which the request's signature does not cover.
    ["request", opened(facts.query, facts.fields ? facts.is_request_proven : facts.is_delivery_proven)],
    ["grant-id", [element("code", facts.grant_id)]],
    ["grant-version", [String(facts.version)]],
    ["receipt-id", [element("code", facts.exchange_id)]],
  ];
}

/** Like `summarize`, for an access log. `verifyAccessLog` documents its facts. */
function summarizeAccessLog({ identifiers, period, periods, providers, accesses, notices, uncovered, from_ms: fromMs, until_ms: untilMs, is_whole: isWhole, has_all_lookups: hasAllLookups, is_complete: isComplete }) {
  const titles = (entries) => list(new Set(entries.map(({ provider }) => title(provider))));
  const covered = periods.filter((each) => [null, each.number].includes(period));
  const whole = providers.filter((provider) => provider.is_whole);
  const silent = titles(providers.filter((provider) => !provider.is_whole));
  const disputed = titles(providers.filter((provider) => provider.differing.length));
  const released = accesses.filter((access) => access.fields.length || access.dataset === "access-log");
  const count = released.reduce((sum, { records }) => sum + records.length, 0);
  const unopened = providers.reduce((sum, provider) => sum + provider.unopened, 0);
  const consumers = list(new Set(providers.flatMap((each) => each.unopened_grants).map(({ consumer }) => title(consumer))));
  const until = whole.length && formatTime(untilMs);
  const pending = titles(whole.filter((provider) => !provider.is_current || !provider.is_newest));
  const listUncovered = (coverage) => list(Object.keys(uncovered).filter((name) => uncovered[name] === coverage));
  const [partial, none, former] = [listUncovered("partial"), listUncovered("none"), list(identifiers.slice(1))];
  const isCovered = !partial && !none;
  const applies = {
    [period === null ? "history" : "period"]: covered.length,
    "no-period": !covered.length,
    count: identifiers.length && isWhole && isCovered,
    found: identifiers.length && isWhole && !isCovered,
    listed: identifiers.length && !isWhole,
    former,
    complete: isComplete,
    [isCovered ? "lookups" : "covered-lookups"]: hasAllLookups && !isComplete,
    partial,
    none,
    calls: notices.some((each) => each.calls),
    ends: until && !hasAllLookups,
    expired: fromMs,
    silent,
    pending,
    sources: whole.length,
    disputed,
    unopened,
    consumers,
    uncounted: whole.some((provider) => !provider.confirmed.length),
    stated: true,
    scope: true,
  };
  const names = Object.keys(applies).filter((name) => applies[name]);
  const values = { person: identifiers[0], sources: titles(whole), count, unopened, silent, disputed, until };
  const [from, start, end] = [fromMs, covered.at(-1)?.start_ms, covered[0]?.end_ms].map(formatTime);
  Object.assign(values, { from, start, end, pending, consumers, partial, none, former, periods: periods.length });
  return [names.map((name) => `uses-${name}`), values];
}

/** Returns the list of an access log's searches, exports, service calls and accesses. */
function listAccessLog({ accesses, notices }) {
  const item = (entry, applies, values) => {
    const text = Object.keys(applies).filter((name) => applies[name]).map(message).join(" ");
    const parties = { consumer: title(entry.consumer), provider: title(entry.provider), dataset: entry.dataset };
    const terms = { purpose: explained(entry.purpose, entry.description), fields: list(entry.fields) };
    return element("li", ...interpolate(text, { ...parties, ...terms, ...values }));
  };
  const created = element("ul");
  created.className = "plain";
  for (const notice of notices) {
    const { searches, exports, calls, amended } = notice;
    const rows = notice.row_filter.map(({ field, operator, values }) => formatCondition([field, operator, values]));
    const applies = { searches, exports, calls, totals: true, permitted: true, "row-filter": rows.length, amended };
    created.append(item(notice, applies, { searches, exports, calls, day: formatTime(notice.exported_ms), rows: list(rows) }));
  }
  for (const access of accesses) {
    const mode = access.fields.length ? access.mode : "refused";
    const [name, count] = [access.dataset === "access-log" ? "view" : mode, access.records.length];
    const time = formatTime(access.time_ms);
    created.append(item(access, { [`access-${name}`]: true, "access-folded": count > 1 }, { time, count }));
  }
  return created;
}

/** Like `summarize`, for a consent. */
function summarizeConsent(facts) {
  const parties = { consumer: title(facts.consumer), provider: title(facts.provider), portal: title(facts.portal) };
  const terms = { dataset: facts.dataset, fields: list(facts.fields), purpose: explained(facts.purpose, facts.description) };
  const [given, withdrawn, deregistered] = [facts.given_ms, facts.withdrawn_ms, facts.deregistered_ms].map(formatTime);
  let status = "consent-standing";
  if (facts.withdrawn_ms !== null) status = "consent-withdrawn";
  else if (facts.deregistered_ms !== null) status = "consent-ended";
  return [
    ["consent", status, "consent-anonymous"],
    { ...parties, ...terms, given, withdrawn, by: title(facts.withdrawn_by), deregistered, until: formatEnd(facts.valid_until_ms) },
  ];
}

/** Like `summarize`, for a grant. Its proof cannot show a present permission (`audit.proofs.grant`). */
function summarizeGrant({ consumer, request: terms, original_request: original, validity, version, pending }, time) {
  const requested = original ?? terms;
  const applies = {
    [validity]: true,
    usable: ["approved", "not-started"].includes(validity),
    [version > 1 ? "amendment" : "request"]: true,
    partial: original,
    pending: pending?.request,
    reasons: true,
  };
  return [
    Object.keys(applies).filter((name) => applies[name]).map((name) => `grant-${name}`),
    {
      consumer: title(consumer),
      provider: title(terms.provider),
      dataset: terms.dataset,
      time: formatTime(time),
      from: formatTime(terms.valid_from_ms),
      fields: list(requested.fields),
      until: formatEnd(requested.valid_until_ms),
      approved_fields: list(terms.fields),
      approved_until: formatEnd(terms.valid_until_ms),
    },
  ];
}

/** Returns the names of the messages that describe a result, and their placeholder values. */
function summarize({ kind, facts, time_ms: time }) {
  if (kind === "access-log") return summarizeAccessLog(facts);
  if (kind === "bundle") return summarizeBundle(facts);
  if (kind === "consent") return summarizeConsent(facts);
  if (kind === "record") {
    const created = formatTime(facts.created_ms);
    return [["record", "record-author"], { by: title(facts.department), kind: label(facts.record_kind), created }];
  }
  if (kind === "receipt") {
    const rows = new Intl.NumberFormat(language).format(facts.rows);
    return [["receipt"], { provider: title(facts.provider), rows }];
  }
  return summarizeGrant(facts, time);
}

const describeAnchor = ({ height, time_ms: time }) =>
  interpolate(message("block"), { height, time: formatTime(time) });

/** Returns the rows of the details table as pairs of message name and content. */
function details({ kind, facts, voters, height, time_ms: time, fingerprint, anchor }) {
  const signers = voters.filter((voter) => voter.signed).map((voter) => title(voter.department));
  const signerValues = { signers: list(signers), count: signers.length, all: voters.length };
  const rows = [
    ...(kind === "bundle" ? listBundleDetails(facts) : []),
    ["who", interpolate(message("signers"), signerValues)],
    ["when", interpolate(message("block"), { height, time: formatTime(time) })],
    ["anchor", describeAnchor(anchor)],
  ];
  if (kind === "grant") {
    const { description, legal_reference: law, purpose, legal_basis: basis } = facts.request;
    rows.push(["why", [explained(purpose, description)]], ["law", [explained(basis, law)]]);
    const { modes, row_filter: conditions, applications } = facts.request;
    rows.push(
      ["modes", [list(modes.map(label))]],
      ["conditions", [list(conditions.map(formatCondition)) || message("all-rows")]],
      ["users", interpolate(message(applications.length ? "applications" : "stewards"), { names: list(applications) })],
    );
    if (facts.coverage) rows.push(["coverage", [message(`coverage-${facts.coverage}`)]]);
  }
  if (["access-log", "bundle"].includes(kind)) return [...rows, ["ledger", [element("code", fingerprint)]]];
  const id = facts.exchange_id ?? facts.consent_id ?? facts.grant_id ?? facts.record_id;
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

let checkedFile = null;

async function check(file) {
  if (!file) return;
  if (file !== checkedFile) attachment.value = "";
  [checkedFile, attach.hidden] = [file, true];
  const progress = element("progress");
  progress.setAttribute("aria-live", "off");
  resultArea.replaceChildren(element("p", element("label", message("checking"), progress)));
  // The user can select another file in the meantime, whose verdict must not be overwritten.
  const isSuperseded = () => !progress.isConnected;
  const showProgress = (share) => {
    if (isSuperseded()) throw new Error("another file was selected");
    progress.value = share;
  };
  const verifiers = { "access-log": (...files) => checkAccessLog(...files, showProgress), bundle: checkBundle };
  try {
    if (file.size > FILE_BYTES_MAX) throw new InvalidProof("too-long");
    const text = decodeText(new Uint8Array(await file.arrayBuffer()));
    const [, kind] = text.match(/"kind": "(access-log|bundle)"/) ?? [];
    const result = await verifyAnchored(verifiers[kind] ?? verify, text);
    if (isSuperseded()) return;
    attach.hidden = kind !== "bundle";
    const isMismatch = result.facts.content === "does-not-match";
    const [names, values] = summarize(result);
    let verdict = result.facts.is_whole === false ? "incomplete" : "valid";
    if (result.facts.is_request_proven === false) verdict = "provider-only";
    const heading = element("h2", message(isMismatch ? "mismatch" : verdict));
    const summary = element("p", ...interpolate(names.map(message).join(" "), values));
    summary.className = "proven";
    const entries = result.kind === "access-log" ? listAccessLog(result.facts) : "";
    const body = element("div", heading, summary, entries, buildTable(details(result)));
    if (isMismatch) show("refused", body);
    else show("valid", ring(result.voters), body);
  } catch (error) {
    if (isSuperseded()) return;
    if (error instanceof InvalidProof) showFailure("refused", reason(error), "download-again");
    else if (error instanceof Unconfirmed)
      showFailure("unconfirmed", reason(error), "ask-node", ["anchor", describeAnchor(error.values.anchor)]);
    else if (error instanceof Newer) showFailure("unchecked", reason(error), "use-newer");
    else showFailure("unchecked", reason(error), "use-command");
  }
}

if (globalThis.isSecureContext) {
  drop.hidden = false;
  document.getElementById("insecure")?.remove();
}
input.addEventListener("change", () => check(input.files[0]));
attachment.addEventListener("change", () => check(checkedFile));
for (const kind of ["dragover", "dragleave", "drop"]) {
  drop.addEventListener(kind, (event) => {
    event.preventDefault();
    drop.classList.toggle("over", kind === "dragover");
    if (kind === "drop") check(event.dataTransfer.files[0]);
  });
}
