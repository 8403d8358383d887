"""Verifies usage index paths and omission proofs with an independent implementation.

It is based only on docs/reference/formats.md and uses hashlib, json and `msgpack`. Only the tests
run product code. `test_record_proof.py` covers certificates and inclusion in the ledger.
"""

import base64
import hashlib
import hmac
import json
from pathlib import Path
from typing import Any

import msgpack
import pytest

SUBJECT_TAG, OTHER_TAGS = (
    hashlib.sha256(b"me").digest(),
    [bytes([number]) * 32 for number in range(200)],
)
ACCESSES = [bytes([number]) * 32 + bytes(2) for number in range(5)]


def digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def subtree_roots(items: list[bytes]) -> list[bytes]:
    """Return the roots of the maximal complete subtrees of a list, largest first."""
    stack: list[tuple[int, bytes]] = []
    for item in items:
        stack.append((1, digest(b"\x00" + item)))
        while len(stack) > 1 and stack[-1][0] == stack[-2][0]:
            (size, right), (_, left) = stack.pop(), stack.pop()
            stack.append((2 * size, digest(b"\x01" + left + right)))
    return [root for _, root in stack]


def compute_index_root(proven: bytes) -> bytes:
    """Compute the index root from a data subject's access list and its path."""
    key, uses, (siblings, other) = msgpack.unpackb(proven)
    key_hash = digest(key)
    if uses:
        assert other is None
        value = msgpack.packb([key, [len(uses), subtree_roots(uses)]])
        node_hash = digest(b"\x01" + key_hash + digest(value))
    elif other is None:
        node_hash = bytes(32)
    else:
        bits = len(siblings)
        assert other[0] != key_hash, "the index has this key"
        assert int.from_bytes(other[0], "big") >> 256 - bits == (
            int.from_bytes(key_hash, "big") >> 256 - bits
        ), "the path is of another key"
        node_hash = digest(b"\x01" + other[0] + other[1])
    for depth in reversed(range(len(siblings))):
        is_right = int.from_bytes(key_hash, "big") >> 255 - depth & 1
        pair = (siblings[depth], node_hash) if is_right else (node_hash, siblings[depth])
        node_hash = digest(b"\x02" + b"".join(pair))
    return node_hash


def chunks(text: str, size: int) -> list[bytes]:
    joined = base64.b64decode(text, validate=True)
    return [joined[at : at + size] for at in range(0, len(joined), size)]


def verify_omission(statement: Any) -> str:
    """Verify an omission proof and return the provider whose index omits the access."""
    receipt = statement["receipt"]
    [leaf], [item] = chunks(receipt["record"]["leaf"], 8272), chunks(receipt["item"], 4096)
    header = msgpack.unpackb(leaf)[1]
    _, ledger_id, _, author, _, _, created_ms, _, _, [lines], _ = msgpack.unpackb(header)
    assert author == statement["provider"]
    use = (created_ms // 4096 % 65536).to_bytes(2, "big") + digest(header)[2:]
    number = sum(line[4] for line in lines[: receipt["line"]]) + receipt["item_index"]
    use += number.to_bytes(2, "big")

    [tag], [seed] = chunks(statement["tag"], 32), chunks(statement["seed"], 32)
    message = b"concordat/subject/blinding/v1\x00" + msgpack.packb(statement["fields"])
    blinding = hmac.digest(seed, message, "sha256")
    names = [name for name in statement["fields"] if name not in statement["further_fields"]]
    role = b"concordat/commitment/v1\x00subject\x00"
    node_hash = digest(b"\x00" + digest(role + ledger_id + blinding + tag + msgpack.packb(names)))
    index = statement["leaf"]
    subjects, subjects_root = msgpack.unpackb(item)[7:9]
    last = subjects - 1
    for sibling in chunks(statement["leaf_path"], 32):
        if index % 2 or index == last:
            node_hash = digest(b"\x01" + sibling + node_hash)
            while index and index % 2 == 0:
                index, last = index // 2, last // 2
        else:
            node_hash = digest(b"\x01" + node_hash + sibling)
        index, last = index // 2, last // 2
    assert (node_hash, last) == (subjects_root, 0), "the receipt is about somebody else"

    [state] = chunks(statement["index"]["value"], 262_144)
    grant_id = lines[receipt["line"]][0]
    _, version, purpose, legal_basis, *_, mode = lines[receipt["line"]]
    terms = msgpack.packb([version, purpose, legal_basis, mode, statement["fields"]])
    time_ms = msgpack.unpackb(base64.b64decode(statement["block"]["header"]))[7]
    list_item = use + time_ms.to_bytes(8, "big") + digest(terms)
    for key, listed in ((tag, "tagged"), (digest(use), "untagged")):
        uses, siblings, other = statement[listed].values()
        end = other and [chunks(each, 32)[0] for each in other.values()]
        shown = [grant_id + key, chunks(uses, 74), [chunks(siblings, 32), end]]
        assert compute_index_root(msgpack.packb(shown)) == msgpack.unpackb(state)[0][2], (
            "another index"
        )
        assert list_item not in chunks(uses, 74), f"the index has it: {listed}"
    return str(author)


@pytest.mark.parametrize("uses", [ACCESSES, ACCESSES[:1], []], ids=["five", "one", "none"])
def test_independent_verifier_computes_same_index_root(uses: list[bytes]) -> None:
    from support.index_store import index_batch

    from contracts.exchanges import Receipt, group_tags, subjects_root
    from contracts.usage_index import AccessTerms
    from contracts.usage_index_proofs import OpenedTags, PendingReceipt
    from ledger.codec import encode
    from node.privacy.usage_index.tree import ReceiptBatch, get_index_summary, prove_access_list

    def receipt(tag: bytes) -> tuple[Receipt, OpenedTags]:
        groups = group_tags({tag: ("name",)})
        root = subjects_root(bytes(32), SUBJECT_TAG, groups, count=10)
        return Receipt(*4 * [bytes(32)], 10, 10_000, 10, root), OpenedTags(SUBJECT_TAG, groups)

    about = [(use, SUBJECT_TAG) for use in uses] + [(bytes(34), tag) for tag in OTHER_TAGS]
    made = [(use, *receipt(tag)) for use, tag in about]
    terms = AccessTerms(1, "dpv:Purpose", "dpv:LegalBasis", "lookup")
    pending = [PendingReceipt(bytes(32), use, 0, terms, each, 1) for use, each, _ in made]
    store = index_batch({}, ReceiptBatch(pending, {}), [opened for *_, opened in made])
    root, _ = get_index_summary(store.get)
    assert compute_index_root(encode(prove_access_list(store.get, bytes(32) + SUBJECT_TAG))) == root


def test_omission_proof_is_valid_only_if_access_is_in_neither_list() -> None:
    vectors = Path(__file__).resolve().parent.parent / "vectors" / "proofs"
    statement = json.loads((vectors / "omission.json").read_bytes())["statement"]
    assert verify_omission(statement) == "health"
    # Whether the vector's absence path ends at the third receipt's own key depends on its hashes.
    untagged = "the index has this key|the path is of another key"
    for number, why in ((1, "the index has it: tagged"), (2, untagged)):
        honest = {**statement, "receipt": {**statement["receipt"], "item_index": number}}
        with pytest.raises(AssertionError, match=why):
            verify_omission(honest)
