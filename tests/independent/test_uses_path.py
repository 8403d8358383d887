"""Uses in an index, and the accusation that one is missing, judged by other means.

The checker knows docs/reference/formats.md alone, and uses hashlib, json and `msgpack`. The tests
alone run the product. `test_record_proof.py` judges certificates and places in the ledger.
"""

import base64
import hashlib
import json
from pathlib import Path
from typing import Any

import msgpack
import pytest

ME, OTHERS = hashlib.sha256(b"me").digest(), [bytes([number]) * 32 for number in range(200)]
USES = [bytes([number]) * 32 + bytes(2) for number in range(5)]


def digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def list_root_parts(items: list[bytes]) -> list[bytes]:
    """The roots of the largest full subtrees over a list, largest first."""
    found: list[tuple[int, bytes]] = []
    for item in items:
        found.append((1, digest(b"\x00" + item)))
        while len(found) > 1 and found[-1][0] == found[-2][0]:
            (size, right), (_, left) = found.pop(), found.pop()
            found.append((2 * size, digest(b"\x01" + left + right)))
    return [root for _, root in found]


def root_of(proven: bytes) -> bytes:
    """The index's root that a person's path leads to."""
    key, uses, (siblings, other) = msgpack.unpackb(proven)
    place = digest(key)
    if uses:
        assert other is None
        value = msgpack.packb([key, [len(uses), list_root_parts(uses)]])
        reached = digest(b"\x01" + place + digest(value))
    elif other is None:
        reached = bytes(32)
    else:
        bits = len(siblings)
        assert other[0] != place, "the index has this key"
        assert int.from_bytes(other[0], "big") >> 256 - bits == (
            int.from_bytes(place, "big") >> 256 - bits
        ), "the path is of another key"
        reached = digest(b"\x01" + other[0] + other[1])
    for depth in reversed(range(len(siblings))):
        is_right = int.from_bytes(place, "big") >> 255 - depth & 1
        pair = (siblings[depth], reached) if is_right else (reached, siblings[depth])
        reached = digest(b"\x02" + b"".join(pair))
    return reached


def chunks(text: str, size: int) -> list[bytes]:
    joined = base64.b64decode(text, validate=True)
    return [joined[at : at + size] for at in range(0, len(joined), size)]


def accused_of(statement: Any) -> str:
    """The provider whose index lacks the use, though the receipt is about the tag."""
    receipt = statement["receipt"]
    [leaf], [item] = chunks(receipt["record"]["leaf"], 8272), chunks(receipt["item"], 4096)
    header = msgpack.unpackb(leaf)[1]
    _, ledger_id, _, author, _, _, created_ms, _, _, [lines], _ = msgpack.unpackb(header)
    assert author == statement["provider"]
    use = (created_ms // 4096 % 65536).to_bytes(2, "big") + digest(header)[2:]
    number = sum(line[4] for line in lines[: receipt["line"]]) + receipt["item_index"]
    use += number.to_bytes(2, "big")

    [tag], [blinding] = chunks(statement["tag"], 32), chunks(statement["blinding"], 32)
    role = b"concordat/commitment/v1\x00subject\x00"
    reached, place = digest(b"\x00" + digest(role + ledger_id + blinding + tag)), statement["leaf"]
    *_, subjects, subjects_root, _ = msgpack.unpackb(item)
    last = subjects - 1
    for sibling in chunks(statement["leaf_path"], 32):
        if place % 2 or place == last:
            reached = digest(b"\x01" + sibling + reached)
            while place and place % 2 == 0:
                place, last = place // 2, last // 2
        else:
            reached = digest(b"\x01" + reached + sibling)
        place, last = place // 2, last // 2
    assert (reached, last) == (subjects_root, 0), "the receipt is about somebody else"

    [state] = chunks(statement["index"]["value"], 262_144)
    grant_id = lines[receipt["line"]][0]
    for key, listed in ((tag, "tagged"), (digest(use), "untagged")):
        uses, siblings, other = statement[listed].values()
        end = other and [chunks(each, 32)[0] for each in other.values()]
        shown = [grant_id + key, chunks(uses, 34), [chunks(siblings, 32), end]]
        assert root_of(msgpack.packb(shown)) == msgpack.unpackb(state)[0][1], "another index"
        assert use not in chunks(uses, 34), f"the index has it: {listed}"
    return str(author)


@pytest.mark.parametrize("uses", [USES, USES[:1], []], ids=["five", "one", "none"])
def test_a_path_leads_to_the_root_by_other_means(uses: list[bytes]) -> None:
    from audit.usage_index import (
        OpenedTags,
        ReceiptBatch,
        get_index_summary,
        index_batch,
        prove_access_list,
    )
    from contracts.exchanges import Receipt, subjects_root
    from ledger.codec import encode

    def receipt(tag: bytes) -> tuple[Receipt, OpenedTags]:
        root = subjects_root(bytes(32), ME, [tag], count=10)
        return Receipt(*4 * [bytes(32)], 10, 10_000, 10, root), OpenedTags(ME, (tag,))

    about = [(use, ME) for use in uses] + [(bytes(34), tag) for tag in OTHERS]
    made = [(use, *receipt(tag)) for use, tag in about]
    line = ReceiptBatch(bytes(32), bytes(32), 0, [(use, each) for use, each, _ in made])
    store = index_batch(lambda _: None, line, [opened for *_, opened in made])
    root, _ = get_index_summary(store.get)
    assert root_of(encode(prove_access_list(store.get, bytes(32) + ME))) == root


def test_an_accusation_holds_only_if_the_use_is_in_neither_list() -> None:
    vectors = Path(__file__).resolve().parent.parent / "vectors" / "proofs"
    statement = json.loads((vectors / "omission.json").read_bytes())["statement"]
    assert accused_of(statement) == "health"
    # Whether the vector's absence path ends at the third receipt's own key depends on its hashes.
    untagged = "the index has this key|the path is of another key"
    for number, why in ((1, "the index has it: tagged"), (2, untagged)):
        honest = {**statement, "receipt": {**statement["receipt"], "item_index": number}}
        with pytest.raises(AssertionError, match=why):
            accused_of(honest)
