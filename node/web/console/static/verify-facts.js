// Puts a verified record, receipt, grant, consent or evidence bundle into words for the /verify page.

import { formatEnd, formatTime } from "./times.js";
import { Labels, commas, formatPurpose } from "./verify-labels.js";
import { buildTable, element, formatCondition, formatNumber, label, list, message, plainMessage } from "./verify-messages.js";
import { select, sentences, title } from "./verify-messages.js";

/** Returns a title in the page's language (RFC 4647 §3.4). */
function localize({ title, translations }) {
  const shorten = (tag) => tag.split("-").map((_, i, parts) => parts.slice(0, parts.length - i).join("-"));
  const tags = plainMessage("language-ranges").split(" ").flatMap(shorten);
  return translations[tags.find((tag) => tag in translations)] ?? title;
}

/** Names a purpose or a legal basis. A department's own words never replace the term. */
const explained = (term, text) => (text ? `${label(term)} (${text})` : label(term));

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
    select(applies).map((name) => `bundle-${name}`),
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
    const names = select(applies);
    const values = { host: title(key.host), revoked: key.revoked_height, height, provider: title(provider) };
    return names.length ? [[`${part}-key`, sentences(names, values)]] : [];
  });
}

/** Returns the rows of the details table that only an evidence bundle has. */
function listBundleDetails(facts) {
  const opened = (value, isProven = facts.is_request_proven) => {
    if (value === null) return [element("i", message("undisclosed"))];
    const source = sentences(["stated-by"], { department: title(isProven ? facts.consumer : facts.provider) });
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
  ];
}

/** Like `summarize`, for a consent. */
function summarizeConsent(facts) {
  const parties = { consumer: title(facts.consumer), provider: title(facts.provider), portal: title(facts.portal) };
  const [given, withdrawn, deregistered] = [facts.given_ms, facts.withdrawn_ms, facts.deregistered_ms].map(formatTime);
  let status = "consent-standing";
  if (facts.withdrawn_ms !== null) status = "consent-withdrawn";
  else if (facts.deregistered_ms !== null) status = "consent-ended";
  return [
    ["consent", status, "consent-anonymous"],
    { ...parties, given, withdrawn, by: title(facts.withdrawn_by), deregistered },
  ];
}

/** Returns a consent's terms. Loading their labels would tell the node what the person agreed to. */
function listConsentDetails(facts) {
  const labels = new Labels();
  return [
    ["line-data", commas(labels.meanings(facts))],
    ["source", labels.dataset(`${facts.provider}/${facts.dataset}`)],
    ["why", formatPurpose(facts)],
    ["valid-until", formatEnd(facts.valid_until_ms)],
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
    select(applies).map((name) => `grant-${name}`),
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
  if (kind === "bundle") return summarizeBundle(facts);
  if (kind === "consent") return summarizeConsent(facts);
  if (kind === "record") {
    const created = formatTime(facts.created_ms);
    return [["record", "record-author"], { by: title(facts.department), kind: label(facts.record_kind), created }];
  }
  if (kind === "receipt") {
    return [["receipt"], { provider: title(facts.provider), rows: formatNumber(facts.rows) }];
  }
  return summarizeGrant(facts, time);
}

/** Returns the rows that complete the summary of a grant. */
function listGrantDetails({ request, coverage }) {
  const { applications } = request;
  return [
    ["why", explained(request.purpose, request.description)],
    ["law", explained(request.legal_basis, request.legal_reference)],
    ["modes", list(request.modes.map(label))],
    ["conditions", list(request.row_filter.map(formatCondition)) || message("all-rows")],
    ["users", sentences([applications.length ? "applications" : "stewards"], { names: list(applications) })],
    ...(coverage ? [["coverage", message(`coverage-${coverage}`)]] : []),
  ];
}

function listIds({ kind, facts }) {
  const id = [`${kind === "bundle" ? "receipt" : kind}-id`, element("code", facts.exchange_id ?? facts.consent_id ?? facts.grant_id ?? facts.record_id)];
  return kind === "bundle" ? [["grant-id", element("code", facts.grant_id)], ["grant-version", String(facts.version)], id] : [id];
}

/** Returns what `verify-page.js` shows of a proof that is not an access log. */
export function describeProof(result) {
  const { kind, facts } = result;
  const rows = { bundle: listBundleDetails, consent: listConsentDetails, grant: listGrantDetails }[kind]?.(facts) ?? [];
  return {
    verdicts: {
      mismatch: facts.content === "does-not-match",
      "content-unchecked": ["no-opening", "unsupported"].includes(facts.content),
      voided: kind === "bundle" && facts.void,
      "provider-only": facts.is_request_proven === false,
      matches: facts.content === "matches",
      valid: true,
    },
    reasons: kind === "consent" && element("p", message("consent-names")),
    body: [element("p.proven", sentences(...summarize(result))), buildTable(rows)],
    technical: listIds(result),
  };
}
