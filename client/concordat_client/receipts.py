"""Verifies from a node's responses that an exchange's receipt is on the certified ledger.

The node returns the receipts record, its inclusion proof and the latest signed checkpoint. None of
these is trusted until its signatures and hashes are verified.

The data has been released by then, so fields and values that a later version added are ignored.
"""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any

from . import formats
from .certified_block import verify_record_signature
from .encoding import (
    array,
    from_base64,
    ignore_unknown,
    natural,
    octets,
    optional,
    to_json_value,
    unpack,
)
from .errors import InvalidProof, NewerVersion, NodeBehind
from .hashing import merkle_root, root_from_path
from .prefixes import Prefixes
from .proofs import receipt_facts
from .trust import Anchor, Checkpoint, Signer, TrustRoot, checkpoint_text

NOTE_BYTES_MAX = 1024 * 1024

CACHE_SIZE = 16
"""Verified checkpoints and records that are remembered. Concurrent lookups often share them."""

_CHECKPOINT = re.compile(r"[^\n]+\n([1-9]\d{0,18})\n([^\n]+)\nheight ([1-9]\d{0,18})\n")


def parse_attached_proof(proof: Any) -> tuple[bytes, Prefixes]:
    """Return the signed note and the prefixes in the `proof` of an exchange's result.

    Raises:
        InvalidProof: The proof is malformed.
    """
    match proof:
        case {"inclusion": dict(), "checkpoint": str(note), "subtrees": subtrees}:
            return note.encode(errors="replace"), Prefixes(subtrees)
    raise InvalidProof("the proof of the receipt is malformed")


def confirm_checkpoint(
    note: bytes, tree_size_min: int, trust: TrustRoot, trusted: Sequence[Anchor]
) -> tuple[Checkpoint, Anchor]:
    """Verify a node's signed checkpoint, and return it with the anchor that confirms it.

    Raises:
        InvalidProof: As for `verify_checkpoint`.
        NodeBehind: Its tree is smaller than `tree_size_min`.
        UnconfirmedProof: Former voters signed it.
    """
    checkpoint = verify_checkpoint(note[:NOTE_BYTES_MAX], trust)
    if checkpoint.tree_size < tree_size_min:
        raise NodeBehind(checkpoint.tree_size, tree_size_min)
    return checkpoint, trust.confirm(checkpoint, trusted)


@lru_cache(CACHE_SIZE)
def verify_checkpoint(note: bytes, trust: TrustRoot) -> Checkpoint:
    """Parse a signed note (`GET /v1/checkpoint`), and verify that a quorum of voters signed it.

    Raises:
        InvalidProof: The note is malformed, belongs to another ledger or lacks a valid quorum.
    """
    text, empty_line, lines = note.partition(b"\n\n")
    match = _CHECKPOINT.fullmatch(text.decode("ascii", errors="replace") + "\n")
    if not match or not empty_line:
        raise InvalidProof("the node's checkpoint is malformed")
    size, root, height = match.groups()
    checkpoint = Checkpoint(int(height), int(size), formats.HASH(from_base64(root)))
    if checkpoint_text(trust.ledger_id, checkpoint) != text + b"\n":
        raise InvalidProof(
            "the node's checkpoint belongs to another ledger",
            remedy=(
                "Pass the genesis file of the node's current ledger, which may be a successor "
                "ledger."
            ),
        )
    signers = []
    for line in lines.decode("utf-8", errors="replace").splitlines():
        name, _, encoded = line.removeprefix("\u2014 ").partition(" ")
        node_id, raw = name.rpartition("/")[2], from_base64(encoded)
        if re.fullmatch("[0-9a-f]{64}", node_id) and len(raw) == 4 + 8 + 64:
            timestamp_s = int.from_bytes(raw[4:12], "big")
            signers.append(Signer(bytes.fromhex(node_id), timestamp_s, raw[12:]))
    signers.sort(key=lambda signer: signer.node_id)
    voters = trust.voters_before(checkpoint.height) + trust.voters_before(checkpoint.height + 1)
    trust.verify_signers(checkpoint, signers, voters)
    return checkpoint


def parse_inclusion_proof(proof: Mapping[str, Any]) -> tuple[int, int, list[bytes]]:
    """Parse the response of `GET /v1/records/{record_id}/inclusion`.

    Returns:
        Tree size, leaf index and inclusion path. The caller must check that the root to which
        the path leads is certified.

    Raises:
        InvalidProof: The response is malformed.
    """
    path = array(from_base64, maximum=63)(proof.get("hashes"))
    size, index = natural(proof.get("tree_size")), natural(proof.get("leaf_index"))
    return size, index, [formats.HASH(digest) for digest in path]


def verify_grant_request(raw: bytes, grant_id: str) -> Any:
    """Return the terms in the record whose hash is a grant's ID. Raises `InvalidProof`."""
    leaf, _ = unpack(raw, array(optional(octets()), minimum=2, maximum=2))
    record = formats.parse_record(leaf or b"", strict=False)
    if record["record_id"].hex() != grant_id:
        raise InvalidProof("the record is not the grant's request")
    if record["kind"] == "emergency.start":
        return ignore_unknown(unpack, record["body"], formats.EMERGENCY_START)["request"]
    if record["kind"] not in formats.RECORD_KINDS:
        raise NewerVersion(f"record kind {record['kind']}")
    return ignore_unknown(unpack, record["body"], formats.REQUEST)


def find_receipt(
    raw: bytes,
    exchange_id: bytes,
    path: tuple[int, int, Sequence[bytes]],
    ledger_ids: Sequence[bytes],
) -> tuple[tuple[int, bytes], dict[str, Any]]:
    """Find an exchange's receipt in its record, and verify the record.

    Args:
        raw: The encoded record with its attachment.
        path: The result of `parse_inclusion_proof`.
        ledger_ids: IDs of the ledger and its predecessors, newest first.

    Returns:
        The (size, root) of the tree that includes the record, and the receipt. That has the
        `ledger_id` of its record, the `first_ledger_id` of its commitments and the `grant_version`.
        The caller must check that the tree is certified.

    Raises:
        InvalidProof: The record is invalid or does not contain the receipt.
    """
    leaf, record, lines = _verify_receipts_record(raw, tuple(ledger_ids))
    for line, items, root in lines:
        for item in items:
            if exchange_id not in item:  # others may be of a type that this version does not know
                continue
            facts = receipt_facts(record, line, ignore_unknown(unpack, item, formats.RECEIPT))
            if facts["exchange_id"] == exchange_id:
                if root != line["items_root"]:
                    raise InvalidProof(
                        "the receipts do not match the root that the provider signed"
                    )
                size, index, hashes = path
                extra = {"ledger_id": record["ledger_id"], "first_ledger_id": ledger_ids[-1]}
                extra["grant_version"] = line["version"]
                return (size, root_from_path(leaf, index, size, hashes)), to_json_value(
                    facts | extra
                )
    raise InvalidProof(f"exchange {exchange_id.hex()} has no receipt in its record")


@lru_cache(CACHE_SIZE)
def _verify_receipts_record(
    raw: bytes, ledger_ids: tuple[bytes, ...]
) -> tuple[bytes, Any, list[tuple[Any, list[bytes], bytes]]]:
    """Return the leaf, the record, and each line that has items, with them and their root."""
    leaf, attached = unpack(raw, array(optional(octets()), minimum=2, maximum=2))
    if leaf is None or attached is None:
        raise InvalidProof("the record's attachment is missing")
    record = verify_record_signature(leaf, *ledger_ids, strict=False)
    items = unpack(attached, array(octets(maximum=4096), minimum=1, maximum=10_000))
    if record["kind"] != "exchange.receipts":
        raise InvalidProof(f"a {record['kind']} record has no receipts")
    lines, start = [], 0
    for line in ignore_unknown(unpack, record["body"], formats.RECEIPTS)["lines"]:
        if line_items := items[start : start + line["count"]]:
            lines.append((line, line_items, merkle_root(line_items)))
        start += line["count"]
    return leaf, record, lines
