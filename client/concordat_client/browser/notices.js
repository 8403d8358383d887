// Verifies that a correction left out none of its recipients, like `audit/proofs/notices.py`.
//
//     const { facts } = await verifyNotices(proof, genesis, voters);
//
// The person's verified access log says who must be notified. The holder's root on the ledger must
// contain a notice for each of them, and each confirmation must be signed by its recipient.

import { hasDisclosureBetween, listDisclosedPeriods, verifyKey } from "./access-log.js";
import { CHECKS, GRANT, STATEMENTS, STATE_PART, arrayOf, bytes, fields, hex, id, isSigned } from "./verify.js";
import { join, members, optional, require, sha, split, stateValue, unhex, unpack, utf8, verify } from "./verify.js";

const SUBJECT_REQUEST = fields("request_id record_id body event deadline_ms decision notices", {
  body: fields("addressee kind commitment"),
  decision: fields("record_id outcome commitment event", { event: fields("height time_ms department actor") }),
  notices: fields("record_id until_ms root event"),
});
const REQUEST_CONTENT = fields("draft origin sender identifiers is_represented access_commitment created_ms blinding", {
  draft: fields("kind addressee text dataset fields"),
});
const NOTICE = fields("request_id grant_id blinding subject", { subject: fields("kind identifiers fields") });
const CONFIRMATION = fields("confirmed_ms key signature");

STATEMENTS.set("notices", {
  request_id: id,
  request: STATE_PART,
  content: bytes,
  leaves: bytes,
  notices: arrayOf(members({
    notice: bytes,
    grant: STATE_PART,
    department: STATE_PART,
    confirmation: optional(members({ content: bytes, key: STATE_PART })),
  })),
  access_log: members({ kind: (kind) => require(kind === "access-log", "not-an-access-log"), ...STATEMENTS.get("access-log") }),
});

const purposePrefix = (purpose) => utf8.encode(`concordat/${purpose}/v1\0`);
const isSubset = (names, all) => names.every((name) => all.includes(name));
const getCorrectedFields = (draft) => (draft.kind === "rectification" ? draft.fields : []);

/** Returns whether a test holds for the ID of the ledger or of one of its predecessors. */
const holdsForLedger = async (trust, test) => (await Promise.all(trust.ledgers.map(unhex).map(test))).includes(true);

/** Returns the IDs of the grants that need a notice, like `audit.notices.list_recipients`. */
function listRecipients(grants, accesses, draft, until) {
  const corrected = getCorrectedFields(draft);
  const isConcerned = (access) => access.fields.some((name) => !corrected.length || corrected.includes(name));
  const readers = new Set(accesses.filter((each) => each.time_ms < until && isConcerned(each)).map((each) => each.grant_id));
  const hasExported = (grant) => grant.first_exported_ms > 0 && grant.first_exported_ms < until;
  return grants.filter((grant) => hasExported(grant) || readers.has(hex(grant.grant_id))).map((grant) => hex(grant.grant_id));
}

/** Verifies a notice's confirmation, if there is one, like `audit.notices.get_notice_state`. */
async function verifyConfirmation(trust, root, listed, consumer, noticeId) {
  await verifyKey(root, utf8.encode(`department/${consumer}`), listed.department);
  const [, status] = unpack(listed.department.value);
  if (!listed.confirmation) return { state: status === "retired" ? "retired" : "pending", confirmed_ms: null };
  const { confirmed_ms, key, signature } = CONFIRMATION(unpack(listed.confirmation.content));
  await verifyKey(root, join(utf8.encode("key/"), key), listed.confirmation.key);
  const [owner, , , revoked] = listed.confirmation.key.value ? unpack(listed.confirmation.key.value) : [];
  const payload = join(noticeId, unhex(confirmed_ms.toString(16).padStart(16, "0")));
  const hasSigned = (ledgerId) => isSigned(key, join(purposePrefix("notice-confirmation"), ledgerId, payload), signature);
  require(owner === consumer && (await holdsForLedger(trust, hasSigned)), "forged-confirmation");
  return { state: revoked === null ? "confirmed" : "key-revoked", confirmed_ms };
}

async function verifyNotice(trust, root, listed, statement, { draft, identifiers }, isOnDataset) {
  const { request_id, grant_id, subject } = NOTICE(unpack(listed.notice));
  const grant = GRANT(await stateValue(root, "grant/", hex(grant_id), listed.grant));
  const [noticeId, corrected] = [await sha(purposePrefix("notice"), listed.notice), getCorrectedFields(draft)];
  const isRecorded = split(statement.leaves).map(hex).includes(hex(noticeId)) && hex(request_id) === statement.request_id;
  const matches = !subject || (subject.kind === draft.kind && isSubset(subject.identifiers, identifiers) &&
    (!corrected.length || isSubset(subject.fields, corrected)));
  require(isRecorded && isOnDataset(grant) && matches, "foreign-notice");
  const confirmation = await verifyConfirmation(trust, root, listed, grant.consumer, noticeId);
  return { grant_id: hex(grant_id), department: grant.consumer, is_named: subject !== null, ...confirmation };
}

/** Returns the holder's log of each period up to the cutoff. `listed` is undefined if it has none. */
function selectLogs(listed, until, now) {
  const periods = listed ? listDisclosedPeriods(listed, now) : [];
  return periods.filter((period) => period.unused_until_ms < until).map((period) => {
    const log = listed.indexes.find((index) => index.log.period === period.number)?.log;
    require(log, "missing-period");
    require(log.until_ms >= Math.min(until, period.end_ms) && !hasDisclosureBetween(period, log.until_ms, until), "early-index");
    return log;
  });
}

function isWholeForDataset(index, dataset) {
  const affected = index.unopened_grants.map((grant) => grant.dataset);
  const hasUnopened = affected.length ? affected.includes(dataset) : index.unopened > 0;
  return index.is_whole && !index.differing.length && !hasUnopened;
}

CHECKS.notices = async (trust, { certificate, statement }, header) => {
  const root = header.state_root;
  const { body, decision, notices } = SUBJECT_REQUEST(await stateValue(root, "subject-request/", statement.request_id, statement.request));
  const content = REQUEST_CONTENT(unpack(statement.content));
  const commitment = await sha(purposePrefix("commitment"), utf8.encode("question\0"), trust.firstLedgerId, content.blinding, statement.content);
  require(hex(commitment) === hex(body.commitment), "foreign-notice");
  require(notices && hex(notices.root) === hex(await sha(purposePrefix("notices"), statement.leaves)), "foreign-notice");
  const [holder, { draft, identifiers }] = [body.addressee, content];
  require(notices.until_ms >= decision.event.time_ms, "early-index");
  const accesses = [];
  const options = { dataset: draft.dataset, unfolded: accesses };
  const log = await CHECKS["access-log"](trust, { certificate, statement: statement.access_log }, header, options);
  const logs = selectLogs(statement.access_log.providers.find(({ provider }) => provider === holder), notices.until_ms, header.time_ms);
  const proven = log.identifiers.length ? log.identifiers : identifiers;
  require(!identifiers.length || identifiers.some((each) => proven.includes(each)), "wrong-subject");
  const isOnDataset = ({ request }) => request.provider === holder && request.dataset === draft.dataset;
  const recipients = [];
  require(new Set(statement.notices.map((each) => hex(each.notice))).size === statement.notices.length, "foreign-notice");
  for (const listed of statement.notices) recipients.push(await verifyNotice(trust, root, listed, statement, content, isOnDataset));
  const grants = statement.access_log.grants.map(({ state }) => GRANT(unpack(state.value))).filter(isOnDataset);
  const required = listRecipients(grants, accesses, draft, notices.until_ms);
  require(isSubset(required, recipients.map((each) => each.grant_id)), "missing-recipient");
  const indexes = log.providers.filter(({ provider, period }) => provider === holder && logs.some((each) => each.period === period));
  return {
    request_id: statement.request_id,
    request_kind: body.kind,
    holder,
    dataset: draft.dataset,
    fields: getCorrectedFields(draft),
    identifiers: proven,
    until_ms: notices.until_ms,
    recipients,
    is_whole: indexes.every((each) => isWholeForDataset(each, draft.dataset)) && isSubset(identifiers, proven),
    is_recounted: indexes.every((each) => each.is_newest && each.is_current && each.confirmed.length),
  };
};

/**
 * Verifies the notices of a request, with the arguments, result and errors of `verify`. The `facts` are:
 * - `recipients`: each notice's grant and department, whether it names the person, and its `state`.
 * - `is_whole`: whether the holder's access log has no known gap and is not disputed.
 * - `is_recounted`: whether that log is from up-to-date indexes, which other departments confirmed.
 */
export async function verifyNotices(...files) {
  const result = await verify(...files);
  require(result.kind === "notices", "unsupported-statement");
  return result;
}
