"""Vectors that every implementation must accept: encoded formats and their signatures."""

from collections.abc import Iterator
from hashlib import sha256
from typing import Any

from support.factories import joining_enrolment, signer

from conformance.vectors.bodies import contract_vectors
from conformance.vectors.evidence import evidence_vectors
from conformance.vectors.governance import KEY_ADD, NEW_KEY, RECOVERY, SIGNED_MS, governance_vectors
from conformance.vectors.plain import Vector, packed, to_json, vector
from conformance.vectors.sample import (
    CERTIFICATE,
    CITY,
    DOCUMENT,
    ENTER_JOINT,
    ENTRIES,
    HEADERS,
    ITEMS,
    JOINT_CERTIFICATE,
    LEAVE_JOINT,
    NEW_VOTERS,
    OLD_VOTERS,
    PLAIN_RECORD,
    RECORD_WITH_DOCUMENT,
    RECORD_WITH_ITEMS,
    VILLAGE,
)
from conformance.vectors.trees import (
    hash_vectors,
    key_hash_vectors,
    state_vectors,
    tile_vectors,
    tree_vectors,
)
from contracts.exchanges import (
    Role,
    commitment,
    derive_exchange_id,
    group_tags,
    response_commitment,
    subjects_root,
)
from contracts.subjects import subject_tag, tag_proof
from ledger import statements, store_keys
from ledger.attachments import items_root
from ledger.blocks import Entry, block_hash
from ledger.checkpoints import cosignature_message, cosigner_name, origin
from ledger.codec import encode
from ledger.notes import COSIGNATURE_TYPE, key_id, verifier_key
from ledger.records import Record, RecordLeaf
from ledger.tree import leaf_hash
from ledger.types import Height, LeafIndex
from ledger.vrf import VrfKey


def codec_vectors() -> Iterator[Vector]:
    """Yield integers, strings, bytes and arrays at their encoding length boundaries."""
    for number in (0, 127, 128, 255, 256, 65_535, 65_536, 2**32 - 1, 2**32, 2**63 - 1):
        yield packed(
            f"codec/integer-{number}",
            "entry",
            f"The integer {number} in its shortest form, as an entry's time.",
            Entry(number, None, ()),
        )
    for length in (0, 255, 256):
        yield packed(
            f"codec/bytes-{length}",
            "attachment",
            f"Bytes of length {length} with the shortest length prefix.",
            (bytes(length),),
        )
    for length in (15, 16):
        yield packed(
            f"codec/array-{length}",
            "attachment",
            f"An array of {length} with the shortest length prefix.",
            (b"",) * length,
        )
    for length in (31, 32):
        yield packed(
            f"codec/text-{length}",
            "record header",
            f"A string of {length} bytes with the shortest length prefix, as the actor.",
            CITY.record("health", "a.b", None, actor="x" * length).header,
        )
    for label, actor in (
        ("nfc", "\u00e9"),
        ("han", "\u5e02\u6c11"),
        ("tab-and-line-feed", "a\tb\n"),
        ("last-of-unicode-14", "\U0001fae7"),
    ):
        yield packed(
            f"codec/text-{label}",
            "record header",
            f"Accepted text, as the actor: {label.replace('-', ' ')}.",
            CITY.record("health", "a.b", None, actor=actor).header,
        )


def record_vectors() -> Iterator[Vector]:
    """Yield record headers, leaves, envelopes and attachments."""
    for name, label, record in (
        ("plain", "nothing attached", PLAIN_RECORD),
        ("items", "three items attached", RECORD_WITH_ITEMS),
        ("document", "a document attached", RECORD_WITH_DOCUMENT),
    ):
        yield from _record_vectors(name, label, record)
    yield vector(
        "record/withheld",
        "record",
        "The record of record/items with its attachment replaced by nil.",
        encode((RECORD_WITH_ITEMS.leaf_bytes, None)),
        value=to_json((RECORD_WITH_ITEMS.leaf_bytes, None)),
        record_id=RECORD_WITH_ITEMS.record_id,
    )
    yield packed(
        "attachment/three-items",
        "attachment",
        "The three items of record/items, and the RFC 6962 root in its header.",
        ITEMS,
        items_root=items_root(ITEMS),
    )
    yield vector(
        "document/terms",
        "document",
        "The document of record/document: arbitrary bytes whose digest is in the header.",
        DOCUMENT,
        digest=sha256(DOCUMENT).digest(),
    )


def _record_vectors(name: str, label: str, record: Record) -> Iterator[Vector]:
    yield packed(
        f"record-header/{name}",
        "record header",
        f"A record's header, {label}. The body is arbitrary; only contracts validate it.",
        record.header,
        record_id=record.record_id,
    )
    yield packed(
        f"record-leaf/{name}",
        "record leaf",
        f"The Merkle leaf of that record, {label}: tag 1, header, signature.",
        RecordLeaf(record.header_bytes, record.signature),
        leaf_hash=leaf_hash(record.leaf_bytes),
        public_key=record.header.key,
        preimage=record.statement(),
    )
    yield vector(
        f"record/{name}",
        "record",
        f"The complete record in wire format, {label}.",
        record.to_bytes(),
        value=to_json((record.leaf_bytes, record.attached)),
        record_id=record.record_id,
    )


def block_vectors() -> Iterator[Vector]:
    """Yield three entries and their blocks: two records, enter-joint and leave-joint."""
    yield packed("step/enter-joint", "step", "The step into a joint configuration.", ENTER_JOINT)
    yield packed("step/leave-joint", "step", "The step out of a joint configuration.", LEAVE_JOINT)
    names = ("records", "enter-joint", "leave-joint")
    for name, entry, header in zip(names, ENTRIES, HEADERS, strict=True):
        yield packed(
            f"entry/{name}",
            "entry",
            f"The Raft entry at index {header.height}, term {header.term}.",
            entry,
            entry_hash=header.entry_hash,
        )
        yield packed(
            f"voter-sets/{name}",
            "voter sets",
            f"The voters in force after block {header.height}.",
            header.voters,
        )
        yield packed(
            f"block-header/{name}",
            "block header",
            f"The header and last leaf of block {header.height}: tag 2.",
            header,
            block_hash=block_hash(header.to_bytes()),
            leaf_hash=leaf_hash(header.to_bytes()),
        )


def genesis_vectors() -> Iterator[Vector]:
    """Yield genesis and enrolment vectors and their files."""
    for name, consortium in (("city", CITY), ("village", VILLAGE)):
        count = len(consortium.departments)
        sample = consortium.genesis_file
        yield packed(
            f"genesis/{name}",
            "genesis",
            f"A genesis of {count} departments, {consortium.voter_count} voters.",
            sample.genesis,
            ledger_id=sample.ledger_id,
            fingerprint=sample.fingerprint,
        )
        yield vector(
            f"genesis-file/{name}",
            "genesis file",
            f"The JSON file of genesis/{name}, signed by every founder.",
            sample.to_json(),
            ledger_id=sample.ledger_id,
        )
    file = CITY.enrolment_file("health")
    yield packed(
        "enrolment/health",
        "enrolment",
        "A department's enrolment: one record key, one node.",
        file.enrolment,
        fingerprint=file.fingerprint,
    )
    joining = joining_enrolment(CITY.ledger_id, "fisheries")
    yield packed(
        "enrolment/joining",
        "enrolment",
        "The enrolment of a department that joins the ledger of genesis/city.",
        joining.enrolment,
        fingerprint=joining.fingerprint,
    )
    yield vector(
        "enrolment-file/health",
        "enrolment file",
        "The JSON file of enrolment/health, signed by each of its five keys in their order.",
        file.to_json(),
        public_keys=[key.hex() for key in file.enrolment.department.keys()],
    )


def certificate_vectors() -> Iterator[Vector]:
    """Yield checkpoints, cosignatures, certificates and their notes."""
    for name, sample, sets in (
        ("majority", CERTIFICATE, [OLD_VOTERS]),
        ("joint", JOINT_CERTIFICATE, [OLD_VOTERS, NEW_VOTERS]),
    ):
        first = sample.signers[0]
        key_name = cosigner_name(sample.ledger_id, first.node_id)
        yield vector(
            f"checkpoint/{name}",
            "checkpoint",
            f"The checkpoint at the end of block {sample.height}, as text.",
            sample.checkpoint.body(),
            ledger_id=sample.ledger_id,
            origin=origin(sample.ledger_id),
            height=sample.height,
            tree_size=sample.tree_size,
            root=sample.root,
        )
        yield vector(
            f"cosignature/{name}",
            "cosignature",
            f"One node's cosignature on checkpoint/{name}: timestamp, then signature.",
            first.timestamp_s.to_bytes(8, "big") + first.signature,
            public_key=bytes(first.node_id),
            timestamp_s=first.timestamp_s,
            preimage=cosignature_message(sample.checkpoint, first.timestamp_s),
            key_name=key_name,
            key_id=key_id(key_name, COSIGNATURE_TYPE, first.node_id),
            verifier_key=verifier_key(key_name, COSIGNATURE_TYPE, first.node_id),
        )
        yield packed(
            f"certificate/{name}",
            "certificate",
            f"A certificate of checkpoint/{name}; a majority of each of voter_sets signed it.",
            sample,
            voter_sets=[[node_id.hex() for node_id in voters] for voters in sets],
        )
        yield vector(
            f"note/{name}",
            "note",
            f"certificate/{name} as a signed note.",
            sample.to_note().to_bytes(),
        )


def statement_vectors() -> Iterator[Vector]:
    """Yield the preimage and a signature of every statement except cosignatures."""
    ledger_id, request = CITY.ledger_id, b"a request"
    previous = HEADERS[0].entry_hash
    data = encode(ENTRIES[1])
    enrolment = CITY.enrolment_file("health").enrolment_bytes
    record_signer = CITY.record_signer("health")
    proposal = statements.proposal_statement(
        ledger_id, term=4, index=2, previous_hash=previous, data=data
    )
    header = RECORD_WITH_DOCUMENT.header_bytes
    cases: list[tuple[str, Any, bytes, dict[str, Any]]] = [
        (
            "record",
            record_signer,
            statements.record_statement(ledger_id, header),
            {"payload": header},
        ),
        (
            "proposal",
            CITY.proposal_signer("health"),
            proposal,
            {
                "term": 4,
                "index": 2,
                "previous_hash": previous,
                "entry": data,
                "entry_hash": sha256(proposal).digest(),
            },
        ),
        (
            "term",
            CITY.proposal_signer("health"),
            statements.term_statement(ledger_id, 4),
            {"term": 4},
        ),
        (
            "exchange-request",
            record_signer,
            statements.exchange_request_statement(ledger_id, request),
            {"payload": request},
        ),
        ("genesis", record_signer, statements.genesis_statement(ledger_id), {"payload": b""}),
        (
            "enrolment",
            signer("health/0/tls"),
            statements.enrolment_statement(statements.NO_LEDGER, enrolment),
            {"payload": enrolment},
        ),
        (
            "record-key",
            NEW_KEY,
            statements.record_key_statement(ledger_id, department="health", key=NEW_KEY.public_key),
            {"payload": KEY_ADD.key.key + b"health"},
        ),
        (
            "key-recovery",
            signer("health/recovery"),
            RECOVERY,
            {
                "payload": KEY_ADD.key.key
                + sha256(b"the registry").digest()
                + SIGNED_MS.to_bytes(8, "big")
                + b"health"
            },
        ),
    ]
    for purpose, signing_key, preimage, fields in cases:
        yield vector(
            f"statement/{purpose}",
            "statement",
            "A preimage, and the signature over it by public_key.",
            preimage,
            purpose=purpose,
            ledger_id=statements.NO_LEDGER if purpose == "enrolment" else ledger_id,
            **fields,
            public_key=signing_key.public_key,
            signature=signing_key.sign(preimage),
        )


def commitment_vectors() -> Iterator[Vector]:
    """Yield a commitment for each role, a subject tag and a subjects root."""
    blinding = sha256(b"blinding").digest()
    roles: tuple[Role, ...] = ("request", "response", "case", "actor", "subject")
    for role in roles:
        yield vector(
            f"commitment/{role}",
            "commitment",
            "A commitment to content under a blinding.",
            commitment(CITY.ledger_id, role=role, blinding=blinding, content=b"the content"),
            role=role,
            ledger_id=CITY.ledger_id,
            blinding=blinding,
            content=b"the content",
        )
    hashes = [sha256(b"\x00name\nAda\n").digest()]
    yield vector(
        "commitment/response-file",
        "commitment",
        "A commitment to a CSV file of one chunk: its media type and the root over its chunks.",
        response_commitment(
            CITY.ledger_id, blinding=blinding, media_type="text/csv", hashes=hashes
        ),
        role="response",
        ledger_id=CITY.ledger_id,
        blinding=blinding,
        content=b"\x92\xa8text/csv\xc4\x20" + hashes[0],
    )
    identifier, grant_id = "110101199003070000", bytes(range(32))
    key = VrfKey(blinding)
    yield vector(
        "subject-tag/person",
        "subject tag",
        "A data subject's tag under a grant, and its proof.",
        subject_tag(key, grant_id, identifier),
        seed=blinding,
        public_key=key.public_key,
        grant_id=grant_id,
        identifier=identifier,
        proof=tag_proof(key, grant_id, identifier),
    )
    tags = [sha256(name).digest() for name in (b"other", b"one")]
    fields = ("name", "status")
    yield vector(
        "subjects-root/two",
        "subjects root",
        "The root over two subjects' tags, each with the same fields, in a tree of ten leaves.",
        subjects_root(CITY.ledger_id, blinding, group_tags(dict.fromkeys(tags, fields)), count=10),
        ledger_id=CITY.ledger_id,
        blinding=blinding,
        tags=b"".join(tags),
        fields=encode(fields),
    )


def exchange_id_vector() -> Vector:
    """Return an exchange id with the values from which it is derived."""
    grant_id, node_id, nonce = (sha256(name).digest() for name in (b"grant", b"node", b"nonce"))
    created_ms = 1_790_000_000_000
    return vector(
        "exchange-id/derived",
        "exchange id",
        "The id of an exchange under a grant at a provider's node.",
        derive_exchange_id(grant_id=grant_id, node_id=node_id, created_ms=created_ms, nonce=nonce),
        grant_id=grant_id,
        node_id=node_id,
        created_ms=created_ms,
        nonce=nonce,
    )


def store_vectors() -> Iterator[Vector]:
    """Yield one store key of each kind."""
    digest, page = bytes(range(32)), b"\x02\xab"
    leaf, height = LeafIndex(258), Height(7)
    for kind, key in (
        ("attached", store_keys.attached_key(leaf)),
        ("block", store_keys.block_key(height)),
        ("certificate", store_keys.certificate_key(height)),
        ("document", store_keys.document_key(digest)),
        ("entry", store_keys.entry_key(7)),
        ("list-item", store_keys.list_item_key(digest, number=3)),
        ("leaf", store_keys.leaf_key(leaf)),
        ("mark", store_keys.FORMAT_MARK),
        ("nonce", store_keys.nonce_key(digest, bytes(16))),
        ("own-signature", store_keys.own_signature_key(height)),
        ("state-page", store_keys.state_page_key(page)),
        ("record", store_keys.record_key(digest)),
        ("tile", store_keys.tile_key(level=1, index=258)),
        ("state-value", store_keys.state_key(b"setting/grace-ms")),
        ("promise", store_keys.promise_key(digest)),
        ("evidence", store_keys.evidence_key(1)),
    ):
        yield vector(f"store-key/{kind}", "store key", "A key of the node's store.", key)


def accepted_vectors() -> Iterator[Vector]:
    """Yield all accepted vectors, with each format after those that it builds on."""
    yield from codec_vectors()
    yield from hash_vectors()
    yield from key_hash_vectors()
    yield from record_vectors()
    yield from block_vectors()
    yield from genesis_vectors()
    yield from certificate_vectors()
    yield from tree_vectors()
    yield from tile_vectors()
    yield from state_vectors()
    yield from statement_vectors()
    yield from commitment_vectors()
    yield exchange_id_vector()
    yield from store_vectors()
    yield from governance_vectors()
    yield from evidence_vectors()
    yield from contract_vectors()
