"""The formats used in proofs, with the field names and order of format-fields.md."""

from typing import Any

from concordat_client.encoding import (
    Form,
    base64_of,
    fields,
    flag,
    many,
    maybe,
    members,
    natural,
    number,
    octets,
    parts,
    text,
    unpack,
    version,
    word,
)
from concordat_client.errors import ProofRefused
from concordat_client.hashing import digest

HASH = octets(32, 32)
SIGNATURE = octets(64, 64)
NAME = text(r"[a-z0-9]([a-z0-9-]{0,62}[a-z0-9])?")
TITLE = text(least=1, most=200)
FIELD_NAME = text(r"[a-z][a-z0-9_]{0,62}")
TERM = text(r"[a-z][a-z0-9-]{0,14}:[A-Za-z][A-Za-z0-9-]{0,47}")
REASON = text(least=1, most=500)
HEAD = fields(count=natural, hashes=many(HASH, most=63))

# Part 3 and 4: blocks and founding.

NODE = fields(
    node_id=HASH,
    proposal_key=HASH,
    tls_key=HASH,
    publication_key=HASH,
    rpc_address=text(r"[A-Za-z0-9.\[\]:-]{1,253}:[0-9]{1,5}"),
)
_GENESIS = {
    "version": version,
    "title": TITLE,
    "created_ms": natural,
    "departments": many(
        fields(
            department=NAME,
            title=TITLE,
            record_keys=many(fields(key=HASH, holder=TITLE), most=32),
            nodes=many(NODE, most=8),
            recovery_key=maybe(HASH),
        ),
        least=1,
        most=1024,
    ),
    "voters": many(HASH, least=1, most=64),
    "settings": many(fields(name=NAME, value=natural)),
    "suite": version,
}
GENESIS = fields(**_GENESIS)
CONTINUING_GENESIS = fields(
    **_GENESIS,
    continues=fields(
        certificate=fields(
            ledger_id=HASH,
            height=natural,
            tree_size=natural,
            root=HASH,
            signers=many(fields(node_id=HASH, timestamp_s=natural, signature=SIGNATURE)),
        ),
        earlier=many(HASH),
        suspended=many(NAME),
    ),
)
BLOCK_HEADER = fields(
    tag=word(2),
    version=version,
    ledger_id=HASH,
    height=natural,
    previous_hash=HASH,
    term=natural,
    entry_hash=HASH,
    time_ms=natural,
    tree_size=natural,
    tree_root=HASH,
    state_root=HASH,
    voters=fields(voters=many(HASH, least=1, most=64), incoming=many(HASH, most=64)),
    record_count=natural,
)

# Part 9: bodies of records.

LIMITS = fields(
    exchanges_max=natural,
    rows_max=natural,
    size_bytes_max=natural,
    rate=maybe(fields(exchanges=number(1, 10_000_000), window_ms=number(1_000, 2_678_400_000))),
    hours=maybe(
        fields(
            from_minute=number(0, 1_439),
            until_minute=number(1, 1_440),
            utc_offset=text(r"[+-](0[0-9]|1[0-4]):[0-5][0-9]"),
        )
    ),
    subjects_max=natural,
    subjects_named=flag,
)
REQUEST = fields(
    provider=NAME,
    dataset=NAME,
    fields=many(FIELD_NAME, least=1, most=256),
    purpose=TERM,
    description=text(most=300),
    legal_basis=TERM,
    legal_reference=text(most=300),
    valid_from_ms=natural,
    valid_until_ms=natural,
    limits=LIMITS,
    onward=flag,
    disclosure=word("open", "folded", "deferred"),
    deferred_until_ms=natural,
)


def _lines(**more: Form) -> Form:
    return fields(lines=many(fields(**more), least=1, most=16))


_LINES = _lines(grant_id=HASH, count=natural, items_root=HASH)
EXCHANGE_BODIES = {
    "exchange.receipts": _lines(
        grant_id=HASH,
        version=natural,
        purpose=TERM,
        legal_basis=TERM,
        count=natural,
        rows=natural,
        size_bytes=natural,
        items_root=HASH,
        subjects_epoch=natural,
    ),
    "exchange.acknowledgements": _LINES,
    "exchange.denials": _LINES,
    "exchange.voids": _LINES,
}
RECEIPT = fields(
    tag=word(1),
    exchange_id=HASH,
    request=HASH,
    response=HASH,
    case=HASH,
    rows=natural,
    size_bytes=natural,
    subjects=natural,
    subjects_root=HASH,
    actor=maybe(HASH),
)

# Part 10: values of the state.

_ACT = fields(height=natural, time_ms=natural, department=NAME, actor=text())
_COUNTS = fields(exchanges=natural, rows=natural, size_bytes=natural)
_SHARING = word("open", "conditional", "closed")
GRANT = fields(
    grant_id=HASH,
    consumer=NAME,
    request=REQUEST,
    version=natural,
    versions=natural,
    co_approvers=many(NAME, most=9),
    status=word("requested", "approved", "suspended", "refused", "revoked", "withdrawn"),
    reason=text(),
    requested=_ACT,
    decided=_ACT,
    pending=maybe(
        fields(
            version=natural,
            request=maybe(REQUEST),
            sharing=_SHARING,
            co_approvers=many(NAME, most=9),
            stage=word("received", "in-review", "information-asked"),
            approved_by=many(NAME, most=9),
            requested=_ACT,
            clock_from_ms=natural,
            allowed=maybe(REQUEST),
        )
    ),
    emergency=maybe(
        fields(
            situation=REASON,
            confirmed=maybe(_ACT),
            review_due_ms=natural,
            review=maybe(
                fields(verdict=word("justified", "unjustified"), findings=REASON, event=_ACT)
            ),
        )
    ),
    total=_COUNTS,
    before=_COUNTS,
    window=natural,
    in_window=natural,
    acknowledged=natural,
    voided=natural,
    denied=natural,
    events=HEAD,
    receipts=HEAD,
    original_request=maybe(REQUEST),
    subjects_epoch=natural,
    deferral=maybe(fields(until_ms=natural, reason=REASON, event=_ACT)),
    also_suspended=many(fields(reason=REASON, event=_ACT), most=8),
)
DATASET = fields(
    publisher=NAME,
    offer=fields(
        name=NAME,
        classification=word("public", "internal", "personal", "sensitive"),
        sharing=_SHARING,
        authoritative=flag,
        co_approvers=many(NAME, most=8),
        derived_from=many(HASH, most=2),
        delivery=word("nodes", "external"),
    ),
    title=text(),
    fields=many(
        fields(
            name=FIELD_NAME,
            type=word("text", "integer", "decimal", "date", "boolean", "timestamp"),
        )
    ),
    subject_field=maybe(FIELD_NAME),
    document=HASH,
    version=natural,
    status=word("offered", "withdrawn"),
    changed_height=natural,
    derivations=natural,
)
MEMBER = fields(
    title=text(most=200),
    status=word("active", "suspended", "retired"),
    nodes=many(HASH, most=8),
    record_keys=many(HASH, most=32),
    changed_height=natural,
    recovery_key=maybe(HASH),
    host=maybe(fields(department=NAME, key=HASH)),
)
NODE_STATE = fields(
    department=NAME, description=NODE, since_height=natural, retired_height=maybe(natural)
)

# Part 15: files.

HEX_ID = text(r"[0-9a-f]{64}")
_PATH = base64_of(octets(0, 63 * 32))
RECORD_PART = members(leaf=base64_of(octets()), leaf_index=natural, path=_PATH)
STATE_PART = members(
    value=maybe(base64_of(octets())),
    siblings=base64_of(octets(0, 256 * 32)),
    other=maybe(members(key_hash=base64_of(HASH), value_hash=base64_of(HASH))),
)
_HELD = many(members(grant_id=HEX_ID, state=STATE_PART))
STATEMENTS: dict[str, dict[str, Form]] = {
    "record": {"record": RECORD_PART},
    "receipt": {
        "item": base64_of(octets()),
        "line": natural,
        "item_index": natural,
        "path": _PATH,
        "record": RECORD_PART,
    },
    "grant": {"grant_id": HEX_ID, "state": STATE_PART},
    "absence": {
        "consumer": NAME,
        "publisher": NAME,
        "dataset": NAME,
        "consumer_state": STATE_PART,
        "publisher_state": STATE_PART,
        "dataset_state": STATE_PART,
        "head": STATE_PART,
        "grants": _HELD,
    },
    "receipts": {"grant_id": HEX_ID, "state": STATE_PART, "records": many(RECORD_PART)},
    "grants": {
        "publisher": NAME,
        "dataset": NAME,
        "dataset_state": STATE_PART,
        "head": STATE_PART,
        "grants": _HELD,
    },
    "datasets": {
        "department": NAME,
        "department_state": STATE_PART,
        "head": STATE_PART,
        "datasets": many(members(dataset=NAME, state=STATE_PART)),
    },
    "timeline": {"grant_id": HEX_ID, "state": STATE_PART, "records": many(RECORD_PART)},
    "emergencies": {"head": STATE_PART, "grants": _HELD},
}


def _statement(value: Any) -> Any:
    kind = value.get("kind") if isinstance(value, dict) else None
    forms = STATEMENTS.get(kind) if isinstance(kind, str) else None
    if forms is None:
        raise ProofRefused(f"it states nothing of a known kind: {', '.join(STATEMENTS)}")
    return members(kind=text(), **forms)(value)


_CERTIFICATE = members(
    height=natural,
    tree_size=natural,
    root=base64_of(HASH),
    signers=many(
        members(node_id=HEX_ID, timestamp_s=natural, signature=base64_of(SIGNATURE)),
        least=1,
        most=128,
    ),
)
_BLOCK = members(header=base64_of(octets()), path=_PATH)
PROOF = members(
    format=word("concordat/proof/1"),
    ledger_id=HEX_ID,
    certificate=_CERTIFICATE,
    block=_BLOCK,
    statement=_statement,
)
VOTER_CHAIN = members(
    format=word("concordat/voters/1"),
    ledger_id=HEX_ID,
    changes=many(
        members(
            certificate=_CERTIFICATE,
            block=_BLOCK,
            nodes=many(members(node_id=HEX_ID, state=STATE_PART)),
        )
    ),
)

_RECORD_HEADER = {
    "version": version,
    "ledger_id": HASH,
    "kind": text(r"[a-z][a-z-]{0,30}\.[a-z][a-z-]{0,30}"),
    "department": NAME,
    "actor": text(least=1, most=128),
    "key": HASH,
    "created_ms": natural,
    "valid_until_ms": natural,
    "nonce": octets(16, 16),
    "body": None,
    "attached": maybe(
        fields(form=word("items", "document"), digest=HASH, count=natural, size_bytes=natural)
    ),
}


def read_record(leaf: bytes) -> dict[str, Any]:
    """Parse a record's leaf: `header` as bytes, `signature`, `record_id`, and the header's fields.

    `body` stays in bytes, because its form depends on the record's kind.
    """
    opened = unpack(leaf, fields(tag=word(1), header=octets(most=8192), signature=SIGNATURE))
    header = opened["header"]
    found = parts(header)
    for part in found[:1]:
        unpack(part, version)
    if len(found) != len(_RECORD_HEADER):
        raise ProofRefused("a record's header has another number of fields")
    for (name, form), part in zip(_RECORD_HEADER.items(), found, strict=True):
        opened[name] = part if form is None else unpack(part, form)
    span = opened["created_ms"] // 4096 % 65536
    opened["record_id"] = span.to_bytes(2, "big") + digest(header)[2:]
    return dict(opened)
