"""The check that an exchange's receipt is on the certified ledger, from a node's answers.

The node sends the record of receipts, its path to the tree's root, and the newest checkpoint with
its signatures. The client trusts none of it: signatures and hashes decide.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from concordat_client import formats
from concordat_client.encoding import (
    from_base64,
    many,
    maybe,
    natural,
    octets,
    readable,
    unpack,
)
from concordat_client.errors import ProofRefused
from concordat_client.hashing import root_by_path, root_of
from concordat_client.proofs import check_record, exchange_lines, receipt_facts
from concordat_client.trust import Checkpoint, Signer, Trust, checkpoint_text

NOTE_BYTES_MAX = 1024 * 1024

_CHECKPOINT = re.compile(r"[^\n]+\n([1-9]\d{0,18})\n([^\n]+)\nheight ([1-9]\d{0,18})\n")


def read_checkpoint(note: bytes, trust: Trust) -> Checkpoint:
    """Read the checkpoint of a signed note (`GET /v1/checkpoint`) that enough voters signed.

    Raises ProofRefused.
    """
    text, empty_line, lines = note[:NOTE_BYTES_MAX].partition(b"\n\n")
    found = _CHECKPOINT.fullmatch(text.decode("ascii", errors="replace") + "\n")
    if not found or not empty_line:
        raise ProofRefused("the node's checkpoint is none")
    size, root, height = found.groups()
    checkpoint = Checkpoint(int(height), int(size), formats.HASH(from_base64(root)))
    if checkpoint_text(trust.ledger_id, checkpoint) != text + b"\n":
        raise ProofRefused(
            "the node's checkpoint is another ledger's",
            remedy="Give the genesis file of the node's present ledger; the departments may have "
            "continued it.",
        )
    signers = []
    for line in lines.decode("utf-8", errors="replace").splitlines():
        name, _, encoded = line.removeprefix("\u2014 ").partition(" ")
        node_id, raw = name.rpartition("/")[2], from_base64(encoded)
        if re.fullmatch("[0-9a-f]{64}", node_id) and len(raw) == 4 + 8 + 64:
            timestamp_s = int.from_bytes(raw[4:12], "big")
            signers.append(Signer(bytes.fromhex(node_id), timestamp_s, raw[12:]))
    signers.sort(key=lambda each: each.node_id)
    voters = trust.voters_before(checkpoint.height) + trust.voters_before(checkpoint.height + 1)
    trust.check_signers(checkpoint, signers, voters)
    return checkpoint


def read_path(proof: Mapping[str, Any]) -> tuple[int, int, list[bytes]]:
    """Parse the response of `GET /v1/records/{record_id}/inclusion`.

    Returns:
        Tree size, leaf index and inclusion path. The caller must check that the root to which
        the path leads is certified.

    Raises:
        ProofRefused: The response is malformed.
    """
    path = many(from_base64, most=63)(proof.get("hashes"))
    size, index = natural(proof.get("tree_size")), natural(proof.get("leaf_index"))
    return size, index, [formats.HASH(digest) for digest in path]


def find_receipt(
    raw: bytes,
    exchange_id: bytes,
    path: tuple[int, int, Sequence[bytes]],
    ledger_ids: Sequence[bytes],
) -> tuple[tuple[int, bytes], dict[str, Any]]:
    """Find an exchange's receipt in its record.

    Returns the tree that has it, as size and root, and the receipt's content, with the ledger for
    which it was made. raw: the bytes of the record, with its attachment. path: of `read_path`.
    ledger_ids: of the ledger, and of those that it continues. Raises ProofRefused.
    """
    leaf, attached = unpack(raw, many(maybe(octets()), least=2, most=2))
    if leaf is None or attached is None:
        raise ProofRefused("the record came without its receipts")
    record = check_record(leaf, *ledger_ids)
    items = unpack(attached, many(octets(most=4096), least=1, most=10_000))
    start = 0
    for line in exchange_lines(record) if record["kind"] == "exchange.receipts" else ():
        own = items[start : start + line["count"]]
        start += line["count"]
        for item in own:
            facts = receipt_facts(record, line, item)
            if facts["exchange_id"] == exchange_id:
                if root_of(own) != line["items_root"]:
                    raise ProofRefused("the receipts are not those that the provider signed")
                size, index, hashes = path
                more = {"ledger_id": record["ledger_id"]}
                return (size, root_by_path(leaf, index, size, hashes)), readable(facts | more)
    raise ProofRefused(f"exchange {exchange_id.hex()} has no receipt in its record")
