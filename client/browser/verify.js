// Checks a proof in the browser, or in Node.js: no library, no network, nothing trusted but genesis.
//
//     import { verify } from "./verify.js";
//     const shown = await verify(proof, genesis, voters);
//
// Each is the text of a file: the proof of a record, a receipt or a grant; the ledger's genesis
// file; and, once the voters have changed, its voter chain. `verify` throws Refused if the proof
// proves nothing. Web Crypto needs a secure context: HTTPS, localhost or a file.
//
// "Part" means a part of docs/reference/formats.md. The contracts have checked everything
// that voters signed, so this file names those fields and does not check them again.

/** An error with a stable `code`, such as "too-few-signers", and the `values` that describe it. */
class CodedError extends Error {
  constructor(code, values = {}, options = {}) {
    super(code, options);
    this.code = code;
    this.values = values;
  }
}

/** The file does not prove its claim. */
export class Refused extends CodedError {}

/** The file could not be checked here. It may still be valid. */
export class Unchecked extends CodedError {}

export const require = (condition, code, values) => {
  if (!condition) throw new Refused(code, values);
};

// Bytes and text

export const utf8 = new TextEncoder();
export const hex = (bytes) => Array.from(bytes, (each) => each.toString(16).padStart(2, "0")).join("");
export const unhex = (text) => Uint8Array.from(text.match(/../g) ?? [], (pair) => parseInt(pair, 16));
const base64 = (bytes) => btoa(Array.from(bytes, (each) => String.fromCharCode(each)).join(""));
export const unbase64 = (text) => Uint8Array.from(atob(text), (letter) => letter.charCodeAt(0));
const same = (one, other) => hex(one) === hex(other);

export function join(...parts) {
  const joined = new Uint8Array(parts.reduce((size, part) => size + part.length, 0));
  parts.reduce((at, part) => (joined.set(part, at), at + part.length), 0);
  return joined;
}

/** Decodes MessagePack that is in its one spelling (part 1). */
export function unpack(bytes) {
  let at = 0;
  const take = (size) => {
    require(at + size <= bytes.length, "truncated");
    return bytes.subarray(at, (at += size));
  };
  const number = (width, least) => {
    const found = take(width).reduce((sum, each) => sum * 256n + BigInt(each), 0n);
    require(found >= least && found < 2n ** 63n, "non-canonical-number");
    return found <= Number.MAX_SAFE_INTEGER ? Number(found) : found;
  };
  const string = (size) => new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(take(size));
  const list = (size) => {
    require(size <= bytes.length, "truncated");
    return Array.from({ length: size }, one);
  };
  function one() {
    const [tag] = take(1);
    if (tag < 0x80) return tag;
    if (tag >= 0x90 && tag < 0xa0) return list(tag & 15);
    if (tag >= 0xa0 && tag < 0xc0) return string(tag & 31);
    switch (tag) {
      case 0xc0: return null;
      case 0xc2: return false;
      case 0xc3: return true;
      case 0xc4: return take(number(1, 0));
      case 0xc5: return take(number(2, 2 ** 8));
      case 0xc6: return take(number(4, 2 ** 16));
      case 0xcc: return number(1, 2 ** 7);
      case 0xcd: return number(2, 2 ** 8);
      case 0xce: return number(4, 2 ** 16);
      case 0xcf: return number(8, 2 ** 32);
      case 0xd9: return string(number(1, 2 ** 5));
      case 0xda: return string(number(2, 2 ** 8));
      case 0xdb: return string(number(4, 2 ** 16));
      case 0xdc: return list(number(2, 2 ** 4));
      case 0xdd: return list(number(4, 2 ** 16));
    }
    throw new Refused("unsupported-value");
  }
  const value = one();
  require(at === bytes.length, "too-long");
  return value;
}

/** Reads an array whose fields have these names; inner: how to read some of them. */
const fields = (names, inner = {}) => (values) => {
  const all = names.split(" ");
  require(values.length === all.length, "wrong-fields");
  const read = (name, value) => (value !== null && inner[name] ? inner[name](value) : value);
  return Object.fromEntries(all.map((name, at) => [name, read(name, values[at])]));
};
export const each = (read) => (values) => values.map((value) => read(value));

/** Reads an array whose version stands at this place. A later one may mean something else. */
const versioned = (at, read) => (values) => {
  require(!(values[at] > 1), "unsupported-version");
  return read(values);
};

// Parts 2, 3, 4, 9 and 10

const NODE = fields("node_id proposal_key tls_key publication_key rpc_address");
const FOUNDING = "version title created_ms departments voters settings suite";
const DEPARTMENTS = {
  departments: each(fields("department title record_keys nodes recovery_key", { nodes: each(NODE) })),
};
const GENESIS = versioned(0, fields(FOUNDING, DEPARTMENTS));
const CONTINUING_GENESIS = versioned(0, fields(`${FOUNDING} continues`, DEPARTMENTS));
const HEADER = versioned(1, fields(
  "tag version ledger_id height previous_hash term entry_hash time_ms tree_size tree_root " +
    "state_root voters record_count",
));
const RECORD = versioned(0, fields(
  "version ledger_id kind department actor key created_ms valid_until_ms nonce body attached",
));
const RECEIPT_LINE = fields(
  "grant_id version purpose legal_basis count rows size_bytes items_root subjects_epoch",
);
const RECEIPT = fields(
  "tag exchange_id request response case rows size_bytes subjects subjects_root actor",
);
const ACT = fields("height time_ms department actor");
const COUNTS = fields("exchanges rows size_bytes");
const REQUEST = fields(
  "provider dataset fields purpose description legal_basis legal_reference valid_from_ms " +
    "valid_until_ms limits onward disclosure deferred_until_ms",
  {
    limits: fields(
      "exchanges_max rows_max size_bytes_max rate hours subjects_max subjects_named",
    ),
  },
);
const GRANT = fields(
  "grant_id consumer request version versions co_approvers status reason requested decided " +
    "pending emergency total before window in_window acknowledged voided denied " +
    "events receipts original_request subjects_epoch deferral also_suspended",
  {
    request: REQUEST, requested: ACT, decided: ACT, total: COUNTS, before: COUNTS,
    events: ([count]) => count, receipts: ([count]) => count,
  },
);

// Part 15: files have one spelling, so each member is judged

export const number = (value) => {
  require(Number.isSafeInteger(value) && value >= 0, "invalid-number");
  return value;
};
const id = (value) => {
  require(/^[0-9a-f]{64}$/.test(value), "invalid-id");
  return value;
};
const bytes = (value) => {
  const found = unbase64(value);
  require(base64(found) === value, "damaged");
  return found;
};
const word = (wanted) => (value) => require(value === wanted, "wrong-format", { wanted });
export const members = (forms) => (value) => {
  require(Object.keys(value).join() === Object.keys(forms).join(), "wrong-members");
  return Object.fromEntries(Object.keys(forms).map((name) => [name, forms[name](value[name])]));
};
const maybe = (form) => (value) => (value === null ? null : form(value));

const RECORD_PART = members({ leaf: bytes, leaf_index: number, path: bytes });
export const STATE_PART = members({
  value: maybe(bytes),
  siblings: bytes,
  other: maybe(members({ key_hash: bytes, value_hash: bytes })),
});
const SIGNERS = each(members({ node_id: id, timestamp_s: number, signature: bytes }));
const CERTIFICATE = members({ height: number, tree_size: number, root: bytes, signers: SIGNERS });
const BLOCK = members({ header: bytes, path: bytes });
export const STATEMENTS = new Map(Object.entries({
  record: { record: RECORD_PART },
  receipt: { item: bytes, line: number, item_index: number, path: bytes, record: RECORD_PART },
  grant: { grant_id: id, state: STATE_PART },
}));
const PROOF = members({
  format: word("concordat/proof/1"),
  ledger_id: id,
  certificate: CERTIFICATE,
  block: BLOCK,
  statement(value) {
    const known = STATEMENTS.get(value.kind);
    require(known, "unsupported-statement");
    return members({ kind: String, ...known })(value);
  },
});
const CHANGE = { certificate: CERTIFICATE, block: BLOCK };
const VOTERS = members({
  format: word("concordat/voters/1"),
  ledger_id: id,
  changes: each(members({ ...CHANGE, nodes: each(members({ node_id: id, state: STATE_PART })) })),
});

function readFile(text, form) {
  const value = JSON.parse(text);
  require(`${JSON.stringify(value, null, 1)}\n` === text, "non-canonical-json");
  return form(value);
}

// Hashes and signatures: parts 1, 5 and 7

export const sha = async (...parts) => new Uint8Array(await crypto.subtle.digest("SHA-256", join(...parts)));

export function split(joined, size = 32) {
  require(joined.length % size === 0, "invalid-path");
  return Array.from({ length: joined.length / size }, (_, at) => joined.slice(size * at, size * (at + 1)));
}

/** Checks that the tree with this size and root has the leaf at this index: RFC 9162, 2.1.3.2. */
async function checkLeaf(leaf, index, size, path, root) {
  require(index < size, "index-out-of-range");
  let [reached, place, last] = [await sha([0], leaf), BigInt(index), BigInt(size) - 1n];
  for (const sibling of split(path)) {
    require(last, "path-too-long");
    if (place % 2n || place === last) {
      reached = await sha([1], sibling, reached);
      while (place && place % 2n === 0n) [place, last] = [place / 2n, last / 2n];
    } else reached = await sha([1], reached, sibling);
    [place, last] = [place / 2n, last / 2n];
  }
  require(!last && same(reached, root), "not-in-ledger");
}

/** Returns the place of a key. */
export async function placeOf(key) {
  const digest = await sha(key);
  return key.at(-33) === 47 ? join(key.slice(-32, -30), digest.slice(2)) : digest;
}

/** Returns the root to which a path leads. */
export async function rootAbove(place, reached, siblings) {
  const path = split(siblings);
  for (let at = path.length - 1; at >= 0; at--) {
    const right = (place[at >> 3] >> (7 - (at & 7))) & 1;
    reached = await sha([2], ...(right ? [path[at], reached] : [reached, path[at]]));
  }
  return reached;
}

/** Returns the value at a key that ends with an id. */
async function stateValue(root, word, keyId, { value, siblings, other }) {
  require(value && !other, "unknown-id");
  const place = await placeOf(join(utf8.encode(word), unhex(keyId)));
  const reached = await rootAbove(place, await sha([1], place, await sha(value)), siblings);
  require(same(reached, root), "not-in-state");
  return unpack(value);
}

const LOW_ORDER = [
  "00".repeat(32),
  `01${"00".repeat(31)}`,
  `ec${"ff".repeat(30)}7f`,
  "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
  "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
];

/** Tells whether a key signed. Refuses points of low order: others could sign with them too. */
async function isSigned(key, message, signature) {
  for (const point of [key, signature.slice(0, 32)]) {
    const y = hex([...point.slice(0, 31), point[31] & 127]);
    if (LOW_ORDER.includes(y) || /^(e[d-f]|f.)(ff){30}7f$/.test(y)) return false;
  }
  const known = await crypto.subtle.importKey("raw", key, "Ed25519", false, ["verify"]);
  return crypto.subtle.verify("Ed25519", known, signature, message);
}

// Voters

/** The genesis, signed by each founder, and the voters of each time. */
async function trustIn(genesis, voters) {
  const { concordat, genesis: encoded, signatures, ...file } = JSON.parse(genesis);
  const founding = unbase64(encoded);
  const values = unpack(founding);
  const continues = values.length === 8;
  const found = (continues ? CONTINUING_GENESIS : GENESIS)(values);
  require(found.suite === 1, "unsupported-version");
  const ledgerId = await sha(founding);
  const fingerprint = await fingerprintOf(ledgerId);
  const isGenesis = concordat === "genesis/1" && file.fingerprint === fingerprint;
  const [count, all] = [signatures.length, found.departments.length];
  const enough = continues ? 2 * count > all && count <= all : count === all;
  require(isGenesis && enough, "invalid-genesis");
  const [certificate, earlier] = continues ? found.continues : [[], []];
  const trust = {
    ledgerId,
    ledgers: [ledgerId, ...certificate.slice(0, 1), ...earlier].map(hex),
    fingerprint,
    lying: new Map(found.settings).get("byzantine-voters") ?? 0,
    changes: [{ height: 0, sets: [found.voters.map(hex)] }],
    owners: new Map(),
  };
  const message = join(utf8.encode("concordat/genesis/v1\0"), ledgerId);
  let valid = 0;
  for (const { department, record_keys: own, nodes, recovery_key: recovery } of found.departments) {
    for (const node of nodes) trust.owners.set(hex(node.node_id), department);
    const [by, more] = signatures.filter((entry) => entry.department === department);
    if (continues && !by) continue;
    const keys = own.map(([one]) => one).concat(continues && recovery ? [recovery] : []);
    const key = keys.find((one) => hex(one) === by?.key.toLowerCase());
    const signed = key && !more && (await isSigned(key, message, unbase64(by.signature)));
    require(signed, "missing-founder-signature", { department });
    valid += 1;
  }
  require(valid === count, "unknown-genesis-signer");
  if (voters) await follow(trust, readFile(voters, VOTERS));
  return trust;
}

/** Returns twelve groups of digits that two people can compare by telephone (part 4). */
async function fingerprintOf(ledgerId) {
  const digest = await sha(utf8.encode("concordat/fingerprint/v1\0"), ledgerId);
  let left = BigInt(`0x${hex(digest)}`);
  const groups = Array.from({ length: 12 }, () => {
    const group = `${left % 100000n}`.padStart(5, "0");
    left /= 100000n;
    return group;
  });
  return groups.join(" ");
}

/** Adds the later changes of the voters. The voters before a change have to sign it. */
async function follow(trust, chain) {
  require(chain.ledger_id === hex(trust.ledgerId), "foreign-voter-chain");
  for (const { certificate, block, nodes } of chain.changes) {
    const { header, after } = await certified(trust, certificate, block);
    const last = trust.changes.at(-1);
    const isNew = header.height > last.height && `${after}` !== `${last.sets}`;
    require(isNew, "unordered-voter-chain");
    for (const { node_id: nodeId, state } of nodes) {
      const [department] = await stateValue(header.state_root, "node/", nodeId, state);
      if (!trust.owners.has(nodeId)) trust.owners.set(nodeId, department);
    }
    trust.changes.push({ height: header.height, sets: after });
  }
}

/** Checks a block's signatures. Returns its header, the voters after it, and those that may sign. */
async function certified(trust, { height, tree_size: size, root, signers }, block) {
  const header = HEADER(unpack(block.header));
  const fits =
    header.tag === 2 &&
    header.height === height &&
    header.tree_size + header.record_count + 1 === size &&
    same(header.ledger_id, trust.ledgerId);
  require(height && fits, "wrong-block");
  await checkLeaf(block.header, size - 1, size, block.path, root);
  const after = header.voters.filter((set) => set.length).map((set) => set.map(hex));
  const sets = [...trust.changes.findLast((change) => change.height < height).sets, ...after];
  const nodes = signers.map((signer) => signer.node_id);
  const sorted = nodes.every((node, at) => !at || nodes[at - 1] < node);
  require(sorted && nodes.every((node) => sets.flat().includes(node)), "unknown-signer");
  for (const set of sets) {
    const count = set.filter((node) => nodes.includes(node)).length;
    const enough = 2 * count > set.length + trust.lying;
    require(enough, "too-few-signers", { count, all: set.length });
  }
  const note = `concordat/${hex(trust.ledgerId)}\n${size}\n${base64(root)}\nheight ${height}\n`;
  for (const { node_id: nodeId, timestamp_s: time, signature } of signers) {
    const message = utf8.encode(`cosignature/v1\ntime ${time}\n${note}`);
    require(await isSigned(unhex(nodeId), message, signature), "invalid-voter-signature");
  }
  return { header, after, voters: [...new Set(sets.flat())].sort() };
}

// Statements

async function readRecord(trust, { tree_size: size, root }, { leaf, leaf_index: index, path }) {
  await checkLeaf(leaf, index, size, path, root);
  const [tag, header, signature] = unpack(leaf);
  const record = RECORD(unpack(header));
  const message = join(utf8.encode("concordat/record/v1\0"), record.ledger_id, header);
  const signed = tag === 1 && (await isSigned(record.key, message, signature));
  const ours = trust.ledgers.includes(hex(record.ledger_id));
  require(signed && ours, "invalid-record-signature");
  const span = Math.floor(record.created_ms / 4096) % 65536;
  const recordId = join([span >> 8, span & 255], (await sha(header)).slice(2));
  return { ...record, record_id: recordId, leaf_index: index };
}

export const CHECKS = {
  async record(trust, { certificate, statement }) {
    const found = await readRecord(trust, certificate, statement.record);
    const { record_id, leaf_index, kind, department, actor, created_ms } = found;
    return { record_id, leaf_index, record_kind: kind, department, actor, created_ms };
  },
  async receipt(trust, { certificate, statement }) {
    const record = await readRecord(trust, certificate, statement.record);
    require(record.kind === "exchange.receipts", "no-receipts");
    const line = RECEIPT_LINE(record.body[0][statement.line] ?? []);
    const { item, item_index: index, path } = statement;
    await checkLeaf(item, index, line.count, path, line.items_root);
    const { tag, ...receipt } = RECEIPT(unpack(item));
    require(tag === 1, "not-a-receipt");
    const { record_id, department: provider } = record;
    return { ...receipt, grant_id: line.grant_id, record_id, provider };
  },
  async grant(_, { statement }, { state_root: root }) {
    return GRANT(await stateValue(root, "grant/", statement.grant_id, statement.state));
  },
};

/**
 * What a proof shows: the ledger's fingerprint, the kind of statement, the certified block's height
 * and time, which voters signed it, and the statement itself, its ids in hexadecimal. Throws Refused
 * if it shows nothing. Texts come from the ledger's members: show them as text, never as HTML.
 */
export async function verify(proof, genesis, voters = null) {
  try {
    await crypto.subtle.generateKey("Ed25519", false, ["sign", "verify"]);
  } catch {
    throw new Unchecked("unsupported-browser");
  }
  try {
    const content = readFile(proof, PROOF);
    const trust = await trustIn(genesis, voters);
    require(content.ledger_id === hex(trust.ledgerId), "wrong-ledger");
    const block = await certified(trust, content.certificate, content.block);
    const facts = await CHECKS[content.statement.kind](trust, content, block.header);
    const signed = new Set(content.certificate.signers.map((signer) => signer.node_id));
    return {
      fingerprint: trust.fingerprint,
      kind: content.statement.kind,
      height: content.certificate.height,
      time_ms: block.header.time_ms,
      voters: block.voters.map((node) => ({
        department: trust.owners.get(node) ?? `node ${node.slice(0, 16)}…`,
        signed: signed.has(node),
      })),
      facts: readable(facts),
    };
  } catch (error) {
    throw error instanceof Refused ? error : new Refused("damaged", {}, { cause: error });
  }
}

function readable(value) {
  if (value instanceof Uint8Array) return hex(value);
  if (Array.isArray(value)) return value.map(readable);
  if (value === null || typeof value !== "object") return value;
  return Object.fromEntries(Object.entries(value).map(([name, inner]) => [name, readable(inner)]));
}
