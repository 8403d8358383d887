// Verifies that a data subject's access log is complete, like `audit/usage_index.py`.
//
//     const result = await verifyAccessLog(accessLog, genesis, voters);
//
// `accessLog` is the content of the file that a person downloads from `/my-data`. The other arguments
// are as in `verify.js`. Each provider maintains a usage index whose root the voters have certified:
//
//     root ──> all indexed grants ──> the subject tag under each grant ──> its accesses, or none
//
// This proves that no indexed access is omitted. That the index itself is complete is confirmed by
// another department, which recounts it from the receipts.

import { CHECKS, InvalidProof, STATEMENTS, STATE_PART, arrayOf, hex, join, members, number } from "./verify.js";
import { Unchecked, hashKey, require, stateRoot, sha, split, unbase64, unhex, unpack } from "./verify.js";
import { utf8, verify } from "./verify.js";
import { verifyVrf } from "./vrf.js";

// List heads (part 7)

/** Computes a list's encoded head: its item count and the roots of its perfect subtrees. */
async function listHead(items) {
  const roots = [];
  for (const [index, item] of items.entries()) {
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
async function verifyKey(root, key, { value, siblings, other }) {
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
  const isValid = hex(hash) === hex(root) && !(value && other);
  require(isValid, "not-in-state");
}

/** Verifies and returns the complete list at an index key. Each item has `size` bytes. */
async function verifyList(root, key, { items, siblings, other }, size) {
  const list = split(unbase64(items), size);
  const value = list.length ? join([0x92], packBytes(key), await listHead(list)) : null;
  const otherLeaf = other && {
    key_hash: unbase64(other.key_hash),
    value_hash: unbase64(other.value_hash),
  };
  await verifyKey(root, key, { value, siblings: unbase64(siblings), other: otherLeaf });
  return list;
}

// The "indexes" statement for `verify.js`: the latest usage index of every provider

const INDEX_ENTRY = members({
  provider: String,
  until_ms: number,
  state: STATE_PART,
  newest: STATE_PART,
});
STATEMENTS.set("indexes", { head: STATE_PART, indexes: arrayOf(INDEX_ENTRY) });

const eightBytes = (value) => unhex(value.toString(16).padStart(16, "0"));

CHECKS.indexes = async (_, { statement: { head, indexes } }, { state_root: root }) => {
  const names = indexes.map(({ provider }) => utf8.encode(provider));
  const all = names.length ? hex(await listHead(names)) : "";
  require(hex(head.value ?? []) === all, "missing-provider");
  await verifyKey(root, utf8.encode("list/indexes"), head);
  const verified = [];
  for (const { provider, until_ms: until, state, newest } of indexes) {
    require(state.value && newest.value, "unknown-id");
    await verifyKey(root, join(utf8.encode(`index/${provider}/`), eightBytes(until)), state);
    await verifyKey(root, utf8.encode(`newest-index/${provider}`), newest);
    const isNewest = hex(newest.value) === hex(eightBytes(until));
    const [[, indexRoot, unopened], , , , confirmed, differing] = unpack(state.value);
    const status = { root: indexRoot, unopened, confirmed, differing };
    verified.push({ provider, until_ms: until, is_newest: isNewest, ...status });
  }
  return { indexes: verified };
};

// Access logs

const SUBJECT = utf8.encode("concordat/subject/v1\0");

/** Yields to the event loop every 40 ms, because each tag takes a few ms to verify. */
async function yieldToPage() {
  if (performance.now() - yieldToPage.since < 40) return;
  await new Promise((resolve) => setTimeout(resolve));
  yieldToPage.since = performance.now();
}
yieldToPage.since = 0;

/** Returns the record ID of each indexed access, and whether every tag had a proof. */
async function findAccesses(root, { covered, people }, identifiers) {
  const recordIds = [];
  let isWhole = true;
  // The all-zero key lists the indexed grants: grant ID (32 bytes), epoch (8) and VRF key (32).
  for (const item of await verifyList(root, new Uint8Array(32), covered, 72)) {
    const [grant, key] = [item.slice(0, 32), item.slice(40)];
    const epoch = Number(`0x${hex(item.slice(32, 40))}`);
    for (const identifier of identifiers) {
      const entry = people.find(
        (tag) => tag.identifier === identifier && tag.grant_id === hex(grant) && tag.epoch === epoch,
      );
      isWhole &&= Boolean(entry);
      if (!entry) continue;
      await yieldToPage();
      const message = join(SUBJECT, grant, utf8.encode(identifier));
      const output = await verifyVrf(key, message, unbase64(entry.tag_proof));
      require(output, "wrong-subject");
      const accesses = await verifyList(root, join(grant, output.slice(0, 32)), entry, 34);
      recordIds.push(...accesses.map((access) => hex(access.slice(0, 32))));
    }
  }
  return { recordIds, isWhole };
}

async function checkLog(text, genesis, voters) {
  const { format, person, providers, entries, has_more: more, proof } = JSON.parse(text);
  require(format === "concordat/uses/1" && person.identifiers.length, "not-an-access-log");
  const { facts, ...certified } = await verify(proof, genesis, voters);
  require(facts.indexes, "not-an-access-log");
  const counts = new Map(); // by record ID: indexed accesses minus those listed in the log
  const count = (record, delta) => counts.set(record, (counts.get(record) ?? 0) + delta);
  const results = [];
  for (const { provider: department, root, ...status } of facts.indexes) {
    const index = providers.find((provider) => provider.department === department)?.index;
    require(!index || index.until_ms === status.until_ms, "stale-index");
    const { recordIds, isWhole } = index
      ? await findAccesses(unhex(root), index, person.identifiers)
      : { recordIds: [], isWhole: false };
    for (const record of recordIds) count(record, 1);
    results.push({ department, ...status, uses: recordIds.length, is_whole: isWhole });
  }
  for (const { department } of providers.filter((provider) => provider.missing)) {
    const status = results.find((result) => result.department === department);
    if (status) status.is_whole = false;
    else {
      const empty = { unopened: 0, confirmed: [], differing: [], uses: 0, is_whole: false };
      results.push({ department, ...empty });
    }
  }
  for (const { record_id: record } of entries.flatMap((entry) => entry.receipts)) count(record, -1);
  const balances = [...counts.values()];
  require(balances.every((balance) => balance >= 0), "unindexed-use");
  require(more || balances.every((balance) => balance === 0), "missing-use");
  const unopened = results.reduce((sum, provider) => sum + provider.unopened, 0);
  const areWhole = results.every((provider) => provider.is_whole && !provider.differing.length);
  const isWhole = areWhole && !unopened && !more;
  const areConfirmed = results.every((provider) => provider.is_newest && provider.confirmed.length);
  const isComplete = results.length > 0 && isWhole && areConfirmed;
  const summary = { identifiers: person.identifiers, offices: results, unopened, more };
  return { ...certified, kind: "uses", ...summary, is_whole: isWhole, is_complete: isComplete };
}

/**
 * Verifies an access log. Throws InvalidProof if it omits an indexed access or has an unindexed one.
 *
 * The result has the certificate fields of `verify`, and:
 * - `offices`: for each provider, the end of its index, whether that index is its newest, which
 *   departments confirmed or disputed it, the number of accesses, and `is_whole`, which is false if
 *   the provider did not respond or a tag proof is missing.
 * - `unopened`: the number of accesses whose data subject the providers cannot prove.
 * - `is_whole`: whether the log contains everything in these indexes.
 * - `is_complete`: whether, in addition, every index is the newest and has been confirmed. If so, no
 *   access before the end of the earliest index can be missing.
 */
export async function verifyAccessLog(accessLog, genesis, voters = null) {
  try {
    return await checkLog(accessLog, genesis, voters);
  } catch (error) {
    const isExpected = error instanceof InvalidProof || error instanceof Unchecked;
    throw isExpected ? error : new InvalidProof("damaged", {}, { cause: error });
  }
}
