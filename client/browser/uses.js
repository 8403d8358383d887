// Checks that a list of the uses of a person's data is complete, as `audit/usage_index.py` does.
//
//     const shown = await verifyUses(list, genesis, voters);
//
// list: the text of the file that the page `/my-data` gives to a person. The other two are those of
// `verify.js`. Each office has an index of uses, and the voters signed its root:
//
//     root ──> all grants in the index ──> the person's tag under each ──> her uses, or none
//
// So nothing can be missing that is in an index. That no index lacks a use is what another office
// counts again, from the receipts of all.

import { CHECKS, Refused, STATEMENTS, STATE_PART, each, hex, join, members, number } from "./verify.js";
import { Unchecked, placeOf, require, rootAbove, sha, split, unbase64, unhex, unpack } from "./verify.js";
import { utf8, verify } from "./verify.js";
import { verified } from "./vrf.js";

// Heads of lists (part 7)

/** Returns the head of a list with these items: their number, and the roots of whole subtrees. */
async function headOf(items) {
  const roots = [];
  for (const [at, item] of items.entries()) {
    let reached = await sha([0], item);
    for (let carry = at; carry & 1; carry >>= 1) reached = await sha([1], roots.pop(), reached);
    roots.push(reached);
  }
  const count = items.length;
  const digits = [count >>> 24, (count >> 16) & 255, (count >> 8) & 255, count & 255];
  const size = count < 2 ** 7 ? 0 : count < 2 ** 8 ? 1 : count < 2 ** 16 ? 2 : 4;
  const tag = { 0: [count], 1: [0xcc], 2: [0xcd], 4: [0xce] }[size];
  const length = roots.length < 16 ? [0x90 | roots.length] : [0xdc, 0, roots.length];
  return join([0x92], tag, digits.slice(4 - size), length, ...roots.map(packed));
}

const packed = (found) => join([0xc4, found.length], found);

// Trees of keys and values (part 7)

/** Checks that the tree with this root has a value at a key, or that it has none (null). */
async function checkKey(root, key, { value, siblings, other }) {
  const place = await placeOf(key);
  const bits = (of) => Array.from(of, (each) => each.toString(2).padStart(8, "0")).join("");
  let end = new Uint8Array(32);
  if (value) end = await sha([1], place, await sha(value));
  else if (other) {
    const shared = bits(place).slice(0, siblings.length / 32);
    require(hex(other.key_hash) !== hex(place) && bits(other.key_hash).startsWith(shared), "invalid-path");
    end = await sha([1], other.key_hash, other.value_hash);
  }
  const reached = await rootAbove(place, end, siblings);
  const stands = hex(reached) === hex(root) && !(value && other);
  require(stands, "not-in-state");
}

/** Returns all items that an index has at a key. They are of this size. */
async function listAt(root, key, { items, siblings, other }, size) {
  const found = split(unbase64(items), size);
  const value = found.length ? join([0x92], packed(key), await headOf(found)) : null;
  const beside = other && {
    key_hash: unbase64(other.key_hash),
    value_hash: unbase64(other.value_hash),
  };
  await checkKey(root, key, { value, siblings: unbase64(siblings), other: beside });
  return found;
}

// The newest indexes of all offices: another statement for `verify.js`

const LISTED = members({
  provider: String,
  until_ms: number,
  state: STATE_PART,
  newest: STATE_PART,
});
STATEMENTS.set("indexes", { head: STATE_PART, indexes: each(LISTED) });

const eightBytes = (value) => unhex(value.toString(16).padStart(16, "0"));

CHECKS.indexes = async (_, { statement: { head, indexes } }, { state_root: root }) => {
  const names = indexes.map(({ provider }) => utf8.encode(provider));
  const all = names.length ? hex(await headOf(names)) : "";
  require(hex(head.value ?? []) === all, "missing-provider");
  await checkKey(root, utf8.encode("list/indexes"), head);
  const found = [];
  for (const { provider, until_ms: until, state, newest } of indexes) {
    require(state.value && newest.value, "unknown-id");
    await checkKey(root, join(utf8.encode(`index/${provider}/`), eightBytes(until)), state);
    await checkKey(root, utf8.encode(`newest-index/${provider}`), newest);
    const isNewest = hex(newest.value) === hex(eightBytes(until));
    const [[, reached, unopened], , , , confirmed, differing] = unpack(state.value);
    const known = { root: reached, unopened, confirmed, differing };
    found.push({ provider, until_ms: until, is_newest: isNewest, ...known });
  }
  return { indexes: found };
};

// A person's list

const SUBJECT = utf8.encode("concordat/subject/v1\0");

/** Lets the page do other things every 40 ms: a tag takes a few of them. */
async function pause() {
  if (performance.now() - pause.since < 40) return;
  await new Promise((resolve) => setTimeout(resolve));
  pause.since = performance.now();
}
pause.since = 0;

/** Returns the record of each use in an office's index, and whether no key was lost. */
async function usesIn(root, { covered, people }, identifiers) {
  const found = [];
  let isWhole = true;
  for (const item of await listAt(root, new Uint8Array(32), covered, 72)) {
    const [grant, key] = [item.slice(0, 32), item.slice(40)];
    const epoch = Number(`0x${hex(item.slice(32, 40))}`);
    for (const identifier of identifiers) {
      const shown = people.find(
        (one) => one.identifier === identifier && one.grant_id === hex(grant) && one.epoch === epoch,
      );
      isWhole &&= Boolean(shown);
      if (!shown) continue;
      await pause();
      const message = join(SUBJECT, grant, utf8.encode(identifier));
      const output = await verified(key, message, unbase64(shown.tag_proof));
      require(output, "wrong-subject");
      const uses = await listAt(root, join(grant, output.slice(0, 32)), shown, 34);
      found.push(...uses.map((use) => hex(use.slice(0, 32))));
    }
  }
  return { found, isWhole };
}

async function readList(text, genesis, voters) {
  const { format, person, providers, entries, has_more: more, proof } = JSON.parse(text);
  require(format === "concordat/uses/1" && person.identifiers.length, "not-an-access-log");
  const { facts, ...certified } = await verify(proof, genesis, voters);
  require(facts.indexes, "not-an-access-log");
  const counts = new Map();
  const count = (record, by) => counts.set(record, (counts.get(record) ?? 0) + by);
  const shown = [];
  for (const { provider: department, root, ...known } of facts.indexes) {
    const index = providers.find((office) => office.department === department)?.index;
    require(!index || index.until_ms === known.until_ms, "stale-index");
    const { found, isWhole } = index
      ? await usesIn(unhex(root), index, person.identifiers)
      : { found: [], isWhole: false };
    for (const record of found) count(record, 1);
    shown.push({ department, ...known, uses: found.length, is_whole: isWhole });
  }
  for (const { department } of providers.filter((office) => office.missing)) {
    const known = shown.find((one) => one.department === department);
    if (known) known.is_whole = false;
    else {
      const nothing = { unopened: 0, confirmed: [], differing: [], uses: 0, is_whole: false };
      shown.push({ department, ...nothing });
    }
  }
  for (const { record_id: record } of entries.flatMap((one) => one.receipts)) count(record, -1);
  const left = [...counts.values()];
  require(left.every((each) => each >= 0), "unindexed-use");
  require(more || left.every((each) => each === 0), "missing-use");
  const unopened = shown.reduce((sum, office) => sum + office.unopened, 0);
  const areWhole = shown.every((office) => office.is_whole && !office.differing.length);
  const isWhole = areWhole && !unopened && !more;
  const areCounted = shown.every((office) => office.is_newest && office.confirmed.length);
  const isComplete = shown.length > 0 && isWhole && areCounted;
  const found = { identifiers: person.identifiers, offices: shown, unopened, more };
  return { ...certified, kind: "uses", ...found, is_whole: isWhole, is_complete: isComplete };
}

/**
 * What the list shows: as `verify`, and for each office until when its index goes, whether that is
 * its newest one, who has counted it again, how many uses it has, and whether it is whole. An office
 * that did not answer is not. `unopened` counts the uses of which the offices cannot show whom they
 * were about. `is_whole` is true if the list has all that these indexes have. `is_complete` is true
 * if they are also the newest ones, and other departments have confirmed each: then no use before
 * the end of the earliest index can be missing. Throws Refused if the list lacks a use, or has one
 * too many.
 */
export async function verifyUses(list, genesis, voters = null) {
  try {
    return await readList(list, genesis, voters);
  } catch (error) {
    const isOurs = error instanceof Refused || error instanceof Unchecked;
    throw isOurs ? error : new Refused("damaged", {}, { cause: error });
  }
}
