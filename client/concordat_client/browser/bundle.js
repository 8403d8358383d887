// Verifies an evidence bundle and derives its facts, like `audit/proofs/bundle.py`.
//
//     const { facts } = await verifyBundle(bundle, genesis, voters, contentFile);
//
// Each part must name the receipt, sign what it contains, or open one of its commitments (formats.md, part 15).

import { listHead, verifyKey } from "./access-log.js";
import { BLOCK, CHECKS, GRANT, RECEIPTS, RECORD_PART, REQUEST, SHARING, STATEMENTS, STATE_PART } from "./verify.js";
import { arrayOf, bytes, fields, hex, isSigned, itemOf, join, members, number, oneOf, optional } from "./verify.js";
import { readHeader, readRecord, require, sha, stateValue, unhex, unpack, utf8, verify, verifyLeaf } from "./verify.js";

const FILE_CHUNK_BYTES = 1024 * 1024;
const CALL_MEDIA_TYPE = "application/vnd.concordat.response";
const ROWS_MEDIA_TYPE = "application/vnd.concordat.rows+msgpack";
const REPORTED_ID_SUFFIX = "reported";

const ACKNOWLEDGEMENT = itemOf("exchange_id receipt_record request response outcome_record");
const DATASET = fields(
  "publisher offer title fields subject_field document version status changed_height derivations " +
    "about subject_kinds change_field pinned service earlier_retentions translations nested_since " +
    "in_use removed",
  {
    offer: fields("name classification sharing authoritative co_approvers derived_from delivery retention_ms", {
      sharing: SHARING, delivery: oneOf("nodes external"),
    }),
  },
);
const KEY_STATE = fields("department holder since_height revoked_height host");
const VOID = itemOf("exchange_id receipt_record delivered_bytes reason");
const WRITE_OUTCOME = fields("request outcome status response", {
  request: fields("write_id grant_id consumer application dataset operation node_id exchange_id call"),
  outcome: oneOf("completed rejected unknown"),
});
const SUMMARY = fields("lines", { lines: arrayOf(fields("grant_id count items_root")) });
const AMENDMENT = fields("grant_id request");

function string(value) {
  require(typeof value === "string", "wrong-members");
  return value;
}
const sizedBytes = (size) => (value) => {
  require(bytes(value).length === size, "damaged");
  return bytes(value);
};
const blinding = sizedBytes(32);
const actorKind = oneOf("authenticated named application");
const ITEM_PART = members(STATEMENTS.get("receipt"));
const SIGNED_ITEM_PART = members({ ...STATEMENTS.get("receipt"), key_state: STATE_PART });
const REQUEST_SIGNATURE = members({
  created_ms: number, digest: sizedBytes(32), key: sizedBytes(32), signature: sizedBytes(64), key_state: STATE_PART,
});
const OPENED_TEXT = optional(members({ text: string, blinding }));
const OPENINGS = members({
  request: optional(members({ fields: arrayOf(string), query: string, blinding })),
  case: OPENED_TEXT,
  official: optional(members({ kind: actorKind, name: string, blinding })),
  call: OPENED_TEXT,
  response: optional(members({ media_type: string, blinding, head: optional(bytes), chunks: optional(arrayOf(bytes)) })),
});
STATEMENTS.set("bundle", {
  receipt: SIGNED_ITEM_PART,
  block: BLOCK,
  grant: STATE_PART,
  events: arrayOf(RECORD_PART),
  dataset: STATE_PART,
  request_signature: optional(REQUEST_SIGNATURE),
  acknowledgement: optional(SIGNED_ITEM_PART),
  void: optional(ITEM_PART),
  outcome: optional(RECORD_PART),
  openings: OPENINGS,
});

function requirePart(belongs) {
  require(belongs, "foreign-part");
}
const requireEqual = (a, b) => requirePart(a && b && hex(a) === hex(b));

function packNumber(value) {
  if (value < 128) return [value];
  const width = [1, 2, 4, 8].find((size) => value < 256 ** size);
  return join([0xcc + Math.log2(width)], unhex(value.toString(16).padStart(2 * width, "0")));
}

/** Encodes nested arrays of strings, bytes, natural numbers and null as MessagePack (part 1). */
function pack(value) {
  if (value === null) return [0xc0];
  if (typeof value === "number") return packNumber(value);
  const data = typeof value === "string" ? utf8.encode(value) : value;
  const size = data.length;
  const [short, long] = [[size >> 8, size & 255], [size >>> 24, (size >> 16) & 255, (size >> 8) & 255, size & 255]];
  if (Array.isArray(value)) return join(size < 16 ? [0x90 | size] : [0xdc, ...short], ...value.map(pack));
  if (typeof value === "string" && size < 32) return join([0xa0 | size], data);
  const tag = typeof value === "string" ? 0xd9 : 0xc4;
  return join(size < 2 ** 8 ? [tag, size] : size < 2 ** 16 ? [tag + 1, ...short] : [tag + 2, ...long], data);
}

const commit = (firstLedgerId, role, opened, content) =>
  sha(utf8.encode(`concordat/commitment/v1\0${role}\0`), firstLedgerId, opened.blinding, content);

/** Computes a Merkle root from one or more leaf hashes (RFC 9162 §2.1.1). */
async function merkleRoot(hashes) {
  if (hashes.length === 1) return hashes[0];
  const middle = 2 ** (31 - Math.clz32(hashes.length - 1));
  return sha([1], await merkleRoot(hashes.slice(0, middle)), await merkleRoot(hashes.slice(middle)));
}

/** Compares an iterable of chunks, which may be asynchronous, with the response commitment. */
async function matchContent(firstLedgerId, response, opened, chunks) {
  const hashes = opened.head ? [await sha([0], opened.head)] : [];
  for await (const chunk of chunks) hashes.push(await sha([0], chunk));
  if (!hashes.length && opened.media_type === ROWS_MEDIA_TYPE) return "does-not-match";
  const root = hashes.length ? await merkleRoot(hashes) : await sha([0]);
  const computed = await commit(firstLedgerId, "response", opened, pack([opened.media_type, root]));
  return hex(computed) === response ? "matches" : "does-not-match";
}

/** Returns the terms of a version. Only those that a partial approval cannot change are exact. */
async function verifyTerms(trust, { certificate, statement }, grantValues, version) {
  const grant = GRANT(grantValues);
  if (version === grant.version) {
    requirePart(!statement.events.length);
    return grant.request;
  }
  if (!statement.events.length) return { ...grant.request, description: "", legal_reference: "" };
  const events = await Promise.all(statement.events.map((part) => readRecord(trust, certificate, part)));
  const [count, roots] = unpack(await listHead(events.map((event) => event.record_id)));
  requirePart(count === grant.events);
  requireEqual(join(...roots), join(...grantValues[19][1])); // the roots in the head of `events`
  const amendments = events.filter(({ kind }) => kind === "grant.amend").map(({ body }) => AMENDMENT(body).request);
  return REQUEST([events[0].body, ...amendments][version - 1]);
}

async function verifyOpenings({ request, case: caseNumber, official, call, response }, firstLedgerId, receipt, terms, write) {
  const open = async (value, role, opened, encode = ({ text }) => utf8.encode(text)) =>
    opened && requireEqual(value, await commit(firstLedgerId, role, opened, encode(opened)));
  await open(write?.request.call, "write", call, ({ text }) => pack([terms.provider, terms.dataset, utf8.encode(text)]));
  await open(receipt.request, "request", request, ({ fields: names, query }) => pack([names, utf8.encode(query)]));
  await open(receipt.case, "case", caseNumber);
  await open(receipt.actor, "actor", official, ({ kind, name }) => pack([kind, name]));
  requirePart(!call || !request || call.text === request.query);
  requirePart(!response || (response.head !== null) === (response.media_type === CALL_MEDIA_TYPE));
  requirePart(response?.head?.length !== 0);
  return {
    fields: request?.fields ?? null,
    query: request?.query ?? call?.text ?? null,
    case: caseNumber?.text ?? null,
    official: official && { kind: official.kind, name: official.name },
  };
}

/** Verifies the acknowledgement, the void and the write outcome. Each may be null. */
async function verifyReplies(trust, { certificate, statement }, receipt) {
  const verifyReply = async (part, kind, tag, parse) => {
    const record = await readRecord(trust, certificate, part.record);
    requirePart(record.kind === kind);
    const { grant_id: grantId, count, items_root: root } = SUMMARY(record.body).lines[part.line];
    await verifyLeaf(part.item, part.item_index, count, part.path, root);
    const item = parse(unpack(part.item));
    requirePart(item.tag === tag);
    requireEqual(grantId, receipt.grant_id);
    requireEqual(item.receipt_record, receipt.record_id);
    requireEqual(item.exchange_id, receipt.exchange_id);
    return item;
  };
  const { acknowledgement, void: voidPart, outcome } = statement;
  const ack = acknowledgement && (await verifyReply(acknowledgement, "exchange.acknowledgements", 2, ACKNOWLEDGEMENT));
  if (ack && hex(receipt.exchange_id).endsWith(hex(utf8.encode(REPORTED_ID_SUFFIX))))
    requirePart([ack.request, ack.response, ack.outcome_record].every((value) => value === null));
  else if (ack) for (const name of ["request", "response"]) requireEqual(ack[name], receipt[name]);
  const record = outcome && (await readRecord(trust, certificate, outcome));
  requirePart(!record || record.kind === "write.outcome");
  if (ack && record) requireEqual(ack.outcome_record, record.record_id);
  const write = record && WRITE_OUTCOME(record.body);
  for (const name of write ? ["grant_id", "exchange_id"] : []) requireEqual(write.request[name], receipt[name]);
  return { ack, voided: voidPart && (await verifyReply(voidPart, "exchange.voids", 3, VOID)), write };
}

/** Verifies that the signed request is the one that the receipt describes. */
async function verifyRequestSignature(signed, ledgerId, consumer, version, receipt) {
  const { exchange_id, grant_id, request, actor, application } = receipt;
  const summary = [consumer, signed.created_ms, exchange_id, grant_id, version, request, receipt.case, actor, application, signed.digest];
  const message = join(utf8.encode("concordat/exchange-request/v1\0"), ledgerId, pack(summary));
  require(actor && (await isSigned(signed.key, message, signed.signature)), "invalid-request-signature");
}

/** Returns who held each key, and what the consumer's keys therefore prove. `height` is the receipt's. */
async function verifySigners(trust, { certificate, statement }, root, { grant, height, ack }) {
  const readKey = async (key, part) => KEY_STATE(await stateValue(root, "key/", hex(key), part.key_state));
  const readItemKey = async (part) => readKey((await readRecord(trust, certificate, part.record)).key, part);
  const receiptKey = await readItemKey(statement.receipt);
  const describe = ({ department, host, revoked_height }) => {
    requirePart(department === grant.consumer);
    const isHeldByProvider = host !== null && [grant.request.provider, receiptKey.host].includes(host);
    const isRevoked = revoked_height !== null && revoked_height < height;
    return { host, revoked_height, binds_consumer: !isHeldByProvider && !isRevoked };
  };
  const signed = statement.request_signature;
  const requestKey = signed && (await readKey(signed.key, signed));
  requirePart(!signed || requestKey.since_height <= height);
  const keys = {
    receipt: { host: receiptKey.host, revoked_height: receiptKey.revoked_height },
    request: signed && describe(requestKey),
    acknowledgement: ack && describe(await readItemKey(statement.acknowledgement)),
  };
  // The acknowledgement of an external exchange has no details.
  const isDelivered = Boolean(keys.acknowledgement?.binds_consumer && ack.response);
  return {
    keys,
    requested_ms: signed && signed.created_ms,
    is_request_proven: isDelivered || Boolean(keys.request?.binds_consumer),
    is_delivery_proven: isDelivered,
  };
}

CHECKS.bundle = async (trust, proof, { state_root: root }) => {
  const { certificate, statement } = proof;
  const { firstLedgerId } = trust;
  const receipt = await CHECKS.receipt(trust, { certificate, statement: statement.receipt });
  const { body, leaf_index: index, ledger_id: ledgerId } = await readRecord(trust, certificate, statement.receipt.record);
  const { version, mode } = RECEIPTS(body).lines[statement.receipt.line];
  const header = await readHeader(certificate, statement.block);
  requirePart(header.tree_size <= index && index < header.tree_size + header.record_count);
  const { ack, voided, write } = await verifyReplies(trust, proof, receipt);
  const grantValues = await stateValue(root, "grant/", hex(receipt.grant_id), statement.grant);
  const [grant, terms] = [GRANT(grantValues), await verifyTerms(trust, proof, grantValues, version)];
  await verifyKey(root, utf8.encode(`dataset/${terms.provider}/${terms.dataset}`), statement.dataset);
  const { offer, title, service, translations } = DATASET(unpack(statement.dataset.value));
  const signed = statement.request_signature;
  if (signed) await verifyRequestSignature(signed, ledgerId, grant.consumer, version, receipt);
  const [{ response }, opened] = [write ?? receipt, statement.openings.response];
  const { provider, dataset, purpose, description, legal_basis, legal_reference } = terms;
  const { exchange_id, grant_id, application, rows } = receipt;
  return {
    exchange_id, grant_id, application, rows, version, mode, title, response,
    provider, dataset, purpose, description, legal_basis, legal_reference,
    ...(await verifyOpenings(statement.openings, firstLedgerId, receipt, terms, write)),
    ...(await verifySigners(trust, proof, root, { grant, height: header.height, ack })),
    translations: Object.fromEntries(translations),
    first_ledger_id: firstLedgerId,
    height: header.height,
    time_ms: header.time_ms,
    consumer: grant.consumer,
    is_reported: offer.delivery === "external",
    is_service: service !== null,
    is_emergency: grant.emergency !== null,
    write: write && { operation: write.request.operation, outcome: write.outcome, status: write.status },
    content: opened?.chunks ? await matchContent(firstLedgerId, response && hex(response), opened, opened.chunks) : "not-attached",
    is_acknowledged: ack !== null,
    void: voided && { reason: voided.reason, delivered_bytes: voided.delivered_bytes },
    grant_voids: grant.voided,
  };
};

async function* readChunks(file) {
  for (let start = 0; start < file.size; start += FILE_CHUNK_BYTES)
    yield new Uint8Array(await file.slice(start, start + FILE_CHUNK_BYTES).arrayBuffer());
}

/**
 * Verifies an evidence bundle, with the arguments, result and errors of `verify`. The fact `content`
 * is "matches", "does-not-match", "not-attached", "no-opening", or "unsupported" for separate rows.
 * `file` is a Blob with content to check instead of any that the bundle contains.
 */
export async function verifyBundle(bundle, genesis, voters = null, file = null) {
  const result = await verify(bundle, genesis, voters);
  require(result.kind === "bundle", "unsupported-statement");
  const [{ facts }, { response: opened }] = [result, OPENINGS(JSON.parse(bundle).statement.openings)];
  if (file && !opened) facts.content = "no-opening";
  else if (file && opened.media_type === ROWS_MEDIA_TYPE) facts.content = "unsupported";
  else if (file) facts.content = await matchContent(unhex(facts.first_ledger_id), facts.response, opened, readChunks(file));
  return result;
}
