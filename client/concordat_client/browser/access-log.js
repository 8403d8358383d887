// Verifies a data subject's access log and derives what it shows, like `audit/proofs/access_log.py`.
//
//     const { facts } = await verifyAccessLog(accessLog, genesis, voters);
//
// `accessLog` is the content of the proof file that a person downloads from `/my-data`. The other
// arguments are as in `verify.js`. The voters have certified each provider's periods, the usage index
// of each period, and the grants:
//
//     root ──> all indexed grants ──> the subject tag under each grant ──> its accesses, or none
//                     └──> the state of each grant: its consumer, searches, exports and calls
//
// This proves that no indexed access is omitted or altered. That the index itself is correct is
// confirmed by another department, which recounts it from the receipts.

import { CHECKS, GRANT, RECEIPT_MODE, STATEMENTS, STATE_PART, arrayOf, bytes, fields, hashKey, hex } from "./verify.js";
import { id, join, members, number, optional, require, sha, stateRoot, unhex } from "./verify.js";
import { ROW_CONDITION, unpack, utf8, verify } from "./verify.js";
import { verifyVrf } from "./vrf.js";

/** How long the verifier works before it lets the page handle input and repaint. */
const TIME_SLICE_MS = 25;
let resumedAt = 0;

/** Yields once a time slice is used up. Unlike a timer, a message is not delayed in a background tab. */
async function yieldToPage() {
  if (performance.now() - resumedAt < TIME_SLICE_MS) return;
  const { port1, port2 } = new MessageChannel();
  await new Promise((resolve) => {
    port1.onmessage = resolve;
    port2.postMessage(null);
  });
  port1.close();
  resumedAt = performance.now();
}

/** Returns a function to call after each of the logs' tag proofs, which take most of the time. */
function trackProgress(logs, onProgress) {
  const total = logs.flatMap((log) => log.accesses.flat()).length;
  let done = 0;
  return () => onProgress(++done / total);
}

// List heads (part 7)

/** Computes a list's encoded head: its item count and the roots of its perfect subtrees. */
export async function listHead(items) {
  const roots = [];
  for (const [index, item] of items.entries()) {
    await yieldToPage();
    let hash = await sha([0], item);
    for (let carry = index; carry & 1; carry >>= 1) hash = await sha([1], roots.pop(), hash);
    roots.push(hash);
  }
  const count = items.length;
  const digits = [count >>> 24, (count >> 16) & 255, (count >> 8) & 255, count & 255];
  // MessagePack: [count, roots], with each integer and length in its shortest encoding.
  const size = count < 2 ** 7 ? 0 : count < 2 ** 8 ? 1 : count < 2 ** 16 ? 2 : 4;
  const tag = { 0: [count], 1: [0xcc], 2: [0xcd], 4: [0xce] }[size];
  const length = roots.length < 16 ? [0x90 | roots.length] : [0xdc, 0, roots.length];
  return join([0x92], tag, digits.slice(4 - size), length, ...roots.map(packBytes));
}

const packBytes = (data) => join([0xc4, data.length], data);

// Sparse Merkle trees (part 7)

/** Verifies that a key has this value under the root, or is absent if the value is null. */
export async function verifyKey(root, key, { key: declared = key, value, siblings, other }) {
  await yieldToPage();
  const keyHash = await hashKey(key);
  const bits = (data) => Array.from(data, (byte) => byte.toString(2).padStart(8, "0")).join("");
  let leaf = new Uint8Array(32);
  if (value) leaf = await sha([1], keyHash, await sha(value));
  else if (other) {
    const prefix = bits(keyHash).slice(0, siblings.length / 32);
    require(hex(other.key_hash) !== hex(keyHash) && bits(other.key_hash).startsWith(prefix), "invalid-path");
    leaf = await sha([1], other.key_hash, other.value_hash);
  }
  const hash = await stateRoot(keyHash, leaf, siblings);
  const isValid = hex(hash) === hex(root) && hex(declared) === hex(key) && !(value && other);
  require(isValid, "not-in-state");
}

/** Verifies and returns the complete list at an index key. Each item has `size` bytes. */
async function verifyList(root, key, list, size) {
  const { accesses: items, proof: { siblings, other } } = list;
  require(hex(list.key) === hex(key), "wrong-subject");
  require(items.every((item) => item.length === size), "damaged");
  const value = items.length ? join([0x92], packBytes(key), await listHead(items)) : null;
  await verifyKey(root, key, { value, siblings: join(...siblings), other });
  return items;
}

// One provider's log: `VerifiableAccessLog` in docs/reference/format-fields.md

const ACCESS_LIST = fields("key accesses proof", {
  proof: fields("siblings other", { other: fields("key_hash value_hash") }),
});
const ACCESS_LOG = fields("period until_ms covered identifiers accesses terms", {
  covered: ACCESS_LIST,
  accesses: arrayOf(arrayOf(fields("grant_id epoch tag_proof access_list", { access_list: ACCESS_LIST }))),
});
const ACCESS_TERMS = fields("version purpose legal_basis mode fields", { mode: RECEIPT_MODE });
const PROVIDER_PERIODS = fields("periods expired_until_ms", {
  periods: arrayOf(fields("number start_ms end_ms unused_until_ms grants disclosures expired_ms indexed_until_ms")),
});
const INDEX_STATE = fields("index event start_ms end_ms before_ms draw confirmed differing pending_height", {
  index: fields("period until_ms root unopened"),
});

const SUBJECT = utf8.encode("concordat/subject/v1\0");
const DAY_MS = 86_400_000;

const toEightBytes = (value) => unhex(value.toString(16).padStart(16, "0"));
const fromEightBytes = (data) => Number(`0x${hex(data)}`);
const listGrantIds = (log) => log.covered.accesses.map((item) => hex(item.slice(0, 32)));

/** Returns the person's access lists by index key, and whether no tag key was lost. */
async function verifyLists(root, provider, log, grants, advance) {
  const lists = new Map();
  const entries = log.accesses.map((all) => new Map(all.map((each) => [`${hex(each.grant_id)} ${each.epoch}`, each])));
  let isWhole = true;
  // The all-zero key lists the indexed grants: grant ID (32 bytes), epoch (8), VRF key (32), unopened receipts (8).
  for (const item of await verifyList(root, new Uint8Array(32), log.covered, 80)) {
    const [grantId, epoch, key] = [item.slice(0, 32), fromEightBytes(item.slice(32, 40)), item.slice(40, 72)];
    const grant = grants.get(hex(grantId));
    require(grant.request.provider === provider, "unindexed-use");
    for (const [i, identifier] of epoch ? log.identifiers.entries() : []) {
      const entry = entries[i].get(`${hex(grantId)} ${epoch}`);
      if (!entry && (grant.coverage === "none" || epoch <= (grant.expiry?.epoch ?? 0))) continue;
      require(entry || epoch < grant.subjects_epoch, "missing-use");
      isWhole &&= Boolean(entry);
      if (!entry) continue;
      const message = join(SUBJECT, grantId, utf8.encode(identifier));
      const output = await verifyVrf(key, message, entry.tag_proof);
      require(output, "wrong-subject");
      const indexKey = join(grantId, output.slice(0, 32));
      lists.set(hex(indexKey), { grant, items: await verifyList(root, indexKey, entry.access_list, 74) });
      advance();
    }
  }
  return { lists: [...lists.values()], isWhole };
}

const describeParties = ({ grant_id, consumer, request: { provider, dataset } }) =>
  ({ grant_id, consumer, provider, dataset });

/** Describes each access or, under a folded grant, each day's accesses with the same terms. */
function describeAccesses({ grant, items }, termsByDigest) {
  const entries = new Map();
  // An item is a record ID (32 bytes), the receipt's index (2), the time (8) and a digest (32).
  for (const [i, item] of items.entries()) {
    const [time, terms] = [fromEightBytes(item.slice(34, 42)), termsByDigest.get(hex(item.slice(42)))];
    require(terms, "missing-use");
    const { version, mode, purpose, legal_basis } = terms;
    const key = grant.request.disclosure === "folded" ? `${[Math.floor(time / DAY_MS), version, mode]}` : i;
    const { description } = version === grant.version ? grant.request : grant.earlier_terms ?? grant.request;
    const empty = { ...describeParties(grant), mode, purpose, legal_basis, description, fields: [], records: [] };
    const entry = entries.get(key) ?? empty;
    entry.records.push(item.slice(0, 32));
    const names = [...new Set([...entry.fields, ...terms.fields])].sort();
    entries.set(key, { ...entry, fields: names, time_ms: time });
  }
  return [...entries.values()];
}

/** Returns terms that cover all versions of a grant, like `Grant.lifetime_terms` in `contracts/grants.py`. */
function getLifetimeTerms({ request, earlier_terms }) {
  const versions = [earlier_terms ?? request, request];
  const isCommon = (condition) =>
    versions.every(({ row_filter }) => row_filter.some((each) => JSON.stringify(each) === JSON.stringify(condition)));
  const filtered = versions.flatMap((each) => each.row_filter).filter((each) => !isCommon(each)).map(([field]) => field);
  return {
    description: versions[0].description === request.description ? request.description : "",
    fields: [...new Set([...versions.flatMap((each) => each.fields), ...filtered])].sort(),
    row_filter: request.row_filter.filter(isCommon).map(ROW_CONDITION),
  };
}

function describeNotice(grant) {
  const { searches, exports, exported_ms, request } = grant;
  const terms = { purpose: request.purpose, ...getLifetimeTerms(grant), amended: grant.version > 1 };
  const calls = request.modes.includes("call") ? grant.total.exchanges : 0;
  return { ...describeParties(grant), ...terms, searches, exports, exported_ms, calls };
}

/** Returns the datasets that are not fully covered, like `find_uncovered_by_grants` in `contracts/coverage.py`. */
function findUncovered(grants) {
  const combined = new Map();
  for (const { coverage, request } of grants) {
    const name = `${request.provider}/${request.dataset}`;
    if (coverage) combined.set(name, (combined.get(name) ?? coverage) === coverage ? coverage : "partial");
  }
  return Object.fromEntries([...combined].filter(([, coverage]) => coverage !== "full").sort());
}

/** Verifies a usage index and the person's log in it. */
async function verifyIndex(root, provider, { state, log }, grants, advance) {
  require(state.value && [log.period, log.until_ms].every(Number.isSafeInteger), "unknown-id");
  await verifyKey(root, join(utf8.encode(`index/${provider}/`), toEightBytes(log.period), toEightBytes(log.until_ms)), state);
  const { index, confirmed, differing } = INDEX_STATE(unpack(state.value));
  const { lists, isWhole } = await verifyLists(index.root, provider, log, grants, advance);
  const terms = new Map();
  for (const encoded of log.terms) terms.set(hex(await sha(encoded)), ACCESS_TERMS(unpack(encoded)));
  const accesses = lists.flatMap((list) => describeAccesses(list, terms));
  const unopenedIds = log.covered.accesses.filter((item) => fromEightBytes(item.slice(72))).map((item) => hex(item.slice(0, 32)));
  const unopenedGrants = [...new Set(unopenedIds)].sort().map((grantId) => describeParties(grants.get(grantId)));
  return { cutoff: index.until_ms, unopened: index.unopened, unopenedGrants, confirmed, differing, isWhole, accesses };
}

// Periods, like `audit/proofs/access_log_periods.py`

/** Returns a listed provider's retained periods, except those whose grants are all still deferred. */
function listDisclosedPeriods({ provider, periods }, now) {
  const isDisclosed = (period) => period.grants > period.disclosures.filter((time) => time > now).length;
  return PROVIDER_PERIODS(unpack(periods.value)).periods.filter(isDisclosed).map((period) => ({ ...period, provider }));
}

const hasDisclosureBetween = (period, cutoff, now) => period.disclosures.some((time) => cutoff < time && time <= now);

/** Returns the distinct periods among all providers' parts, newest first. */
function summarizePeriods(parts, expiredUntil) {
  const periods = new Map();
  for (const { number: key, start_ms, end_ms, expired_ms } of parts) {
    const hasExpiry = periods.get(key)?.is_partly_expired || expired_ms > 0 || start_ms < expiredUntil;
    periods.set(key, { number: key, start_ms, end_ms, is_partly_expired: hasExpiry });
  }
  return [...periods.values()].sort((a, b) => b.number - a.number);
}

/** Omits the parts of one period that were first used after the end of its earliest index. */
function listRequiredParts(parts) {
  const end = Math.min(...parts.map((part) => part.indexed_until_ms || Infinity));
  return parts.filter((part) => part.indexed_until_ms || part.unused_until_ms < end);
}

/** How far an index may reach beyond the signers' clocks. More shows that ledger time is ahead. */
const SIGNER_SKEW_MS_MAX = 10_000;

/** Returns the upper median of the signers' clocks, in Unix milliseconds. */
function medianTime({ signers }) {
  const seconds = signers.map((signer) => Number(signer.timestamp_s)).sort((a, b) => a - b);
  return 1000 * seconds[Math.floor(seconds.length / 2)];
}

/** Describes a provider's part of a period. `verified` is undefined if the file has no log for it. */
function describePart(part, verified, now, signedAt) {
  const { cutoff = part.indexed_until_ms, unopened = 0, confirmed = [], differing = [], isWhole = false } = verified ?? {};
  const isNewest = cutoff === part.indexed_until_ms;
  const hasEndedSince = cutoff < part.end_ms && part.end_ms <= now;
  const hasExpirySince = part.expired_ms > 0 && part.expired_ms >= cutoff; // nobody can dispute it any more
  const isPremature = Math.min(cutoff, part.end_ms) > signedAt + SIGNER_SKEW_MS_MAX;
  return {
    provider: part.provider,
    period: part.number,
    until_ms: Math.min(cutoff, part.end_ms),
    is_newest: isNewest, unopened, confirmed, differing,
    unopened_grants: verified?.unopenedGrants ?? [],
    is_current: !isPremature && !hasEndedSince && !hasExpirySince && !hasDisclosureBetween(part, cutoff, now),
    is_whole: isWhole,
  };
}

/** Returns the earliest end among the indexes of the newest indexed period, or 0. */
function findLogEnd(providers) {
  const indexed = providers.filter((each) => each.until_ms);
  const newest = indexed.filter((each) => each.period === indexed[0].period);
  return newest.length && Math.min(...newest.map((each) => each.until_ms));
}

// The "access-log" statement for `verify.js`

STATEMENTS.set("access-log", {
  period: optional(number),
  head: STATE_PART,
  providers: arrayOf(members({
    provider: String,
    periods: STATE_PART,
    indexes: arrayOf(members({ state: STATE_PART, log: (value) => ACCESS_LOG(unpack(bytes(value), { isData: true })) })),
  })),
  grants: arrayOf(members({ grant_id: id, state: STATE_PART })),
});

/** Verifies the providers and their periods. Returns the time before which accesses may have expired. */
async function verifyPeriods(root, { period, head, providers }) {
  const names = providers.map(({ provider }) => utf8.encode(provider));
  require(hex(head.value ?? []) === (names.length ? hex(await listHead(names)) : ""), "missing-provider");
  await verifyKey(root, utf8.encode("list/providers"), head);
  let expiredUntil = 0;
  for (const { provider, periods, indexes } of providers) {
    await verifyKey(root, utf8.encode(`periods/${provider}`), periods);
    const stored = PROVIDER_PERIODS(unpack(periods.value));
    expiredUntil = Math.max(expiredUntil, stored.expired_until_ms);
    let previous = Infinity;
    for (const { log } of indexes) {
      const isRetained = stored.periods.some((each) => each.number === log.period && each.grants);
      require(isRetained && log.period < previous && [null, log.period].includes(period), "wrong-period");
      previous = log.period;
    }
  }
  return expiredUntil;
}

/** Verifies that the listed grants are those that the logs cover, and returns them by ID. */
async function verifyCoveredGrants(root, listed, logs) {
  const covered = [...new Set(logs.flatMap(listGrantIds))].sort();
  require(`${listed.map((grant) => grant.grant_id)}` === `${covered}`, "missing-use");
  const grants = new Map();
  for (const { grant_id: grantId, state } of listed) {
    require(state.value, "unknown-id");
    await verifyKey(root, join(utf8.encode("grant/"), unhex(grantId)), state);
    grants.set(grantId, GRANT(unpack(state.value)));
  }
  return grants;
}

CHECKS["access-log"] = async (_, { certificate, statement }, { state_root: root, time_ms: now }, onProgress) => {
  const expiredUntil = await verifyPeriods(root, statement);
  const logs = statement.providers.flatMap(({ indexes }) => indexes.map(({ log }) => log));
  const grants = await verifyCoveredGrants(root, statement.grants, logs);
  const identifiers = logs[0]?.identifiers ?? [];
  const isPerson = identifiers.length && identifiers.every((each) => typeof each === "string");
  const isSamePerson = (log) => isPerson && JSON.stringify(log.identifiers) === JSON.stringify(identifiers);
  require(logs.every(isSamePerson), "wrong-subject");
  const advance = trackProgress(logs, onProgress);
  const verified = new Map();
  for (const { provider, indexes } of statement.providers) {
    for (const index of indexes)
      verified.set(`${provider} ${index.log.period}`, await verifyIndex(root, provider, index, grants, advance));
  }
  const parts = statement.providers.flatMap((listed) => listDisclosedPeriods(listed, now));
  const periods = summarizePeriods(parts, expiredUntil);
  const providers = periods
    .filter((period) => [null, period.number].includes(statement.period))
    .flatMap((period) => listRequiredParts(parts.filter((part) => part.number === period.number)))
    .map((part) => describePart(part, verified.get(`${part.provider} ${part.number}`), now, medianTime(certificate)));
  const isWhole = providers.every((each) => each.is_whole && each.is_current && !each.differing.length && !each.unopened);
  const isConfirmed = providers.every((each) => each.is_newest && each.confirmed.length);
  const hasAllLookups = providers.length > 0 && isWhole && isConfirmed;
  const notices = [...grants.values()].map(describeNotice).filter((each) => each.searches || each.exports || each.calls);
  const uncovered = findUncovered(grants.values());
  return {
    identifiers,
    period: statement.period ?? (periods.length === 1 ? periods[0].number : null),
    periods,
    providers,
    accesses: [...verified.values()].flatMap(({ accesses }) => accesses).sort((a, b) => b.time_ms - a.time_ms),
    notices,
    uncovered,
    from_ms: expiredUntil,
    until_ms: findLogEnd(providers),
    is_whole: isWhole,
    has_all_lookups: hasAllLookups,
    is_complete: hasAllLookups && !notices.some((each) => each.calls) && !Object.keys(uncovered).length,
  };
};

/**
 * Verifies an access log, with the arguments, result and errors of `verify`. The `facts` are:
 * - `period`: the number of the period that the file covers, or null if it covers all of several.
 * - `periods`: all retained periods on the ledger, newest first, with their bounds.
 * - `providers`: for each covered period and each department whose data was used in it, the end of its
 *   index (0 if it has none), whether that is the newest, which departments confirmed or disputed it,
 *   and the number of accesses that it cannot attribute (`unopened`), with their `unopened_grants`.
 *   `is_current` is false if the period or a deferral has ended since, if receipts have expired,
 *   or if the signers' clocks had not reached the end of the index.
 *   `is_whole` is false if the log is absent or a tag key was lost.
 * - `accesses`: the person's accesses, newest first. Each has the IDs of its `records`.
 * - `notices`: the lifetime totals of searches, exports and service calls under each grant, for everybody.
 * - `uncovered`: "partial" or "none" for each "publisher/name" that was used with local numbers. Always show it.
 * - `from_ms`: accesses before this time may have expired. It is 0 if none has.
 * - `is_whole`: whether the log contains everything in these indexes, and all are current.
 * - `has_all_lookups`: whether, in addition, every index is the newest and has been confirmed. If so, no
 *   lookup in a table in the covered periods from `from_ms` to `until_ms` can be missing, except in `uncovered`.
 * - `is_complete`: whether, in addition, `uncovered` is empty and no service was called.
 *   A call can concern a person without an entry.
 */
export async function verifyAccessLog(...files) {
  const result = await verify(...files);
  require(result.kind === "access-log", "not-an-access-log");
  return result;
}
