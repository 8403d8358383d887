"""The list of uses of one person's data, as a portal hands it out, from a ledger in memory."""

import json
from base64 import b64encode
from collections.abc import Sequence
from typing import Any

import msgspec

from audit.proofs.build import Prover
from audit.usage_index import (
    OpenedTags,
    ProvenUses,
    completed,
    due,
    extended,
    persons_uses,
    proven_uses,
    result,
)
from contracts.calendars import DAY_MS
from contracts.exchanges import Receipt, ReceiptLine, Receipts, subjects_root
from contracts.grants import GrantApprove
from contracts.registry import CONTRACTS
from contracts.subjects import SubjectsKey, subject_tag
from contracts.usage_index import COVERED_GRANTS_KEY, SubjectsIndex, SubjectsRecount
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.vrf import VrfKey
from support.factories import START_MS, Consortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import RIGHT, dataset, grant_request

UNTIL_MS = START_MS - START_MS % DAY_MS + DAY_MS


def persons_list(
    person: str,
    *,
    grants: int,
    uses: int,
    unopened: int = 0,
    confirmed: bool = True,
    newer: bool = False,
) -> tuple[dict[str, Any], str]:
    """Return a person's list, and the genesis file. Each other grant has no use of her data.

    unopened: of so many uses at the beginning, the provider cannot show whom they were about.
    confirmed: whether another department has counted the index again. newer: whether the provider
    has published another index since.
    """
    branch = Branch(Consortium(("civil-affairs", "health", "housing"), voter_count=3))
    sign = branch.consortium.record
    branch.block(dataset(branch.consortium, "health", "patients", subject="id_number"))
    keys = {_grant(branch, number): VrfKey(number.to_bytes(32, "big")) for number in range(grants)}
    opened: dict[bytes, OpenedTags] = {}
    listed = []
    for number in range(max(uses, grants)):
        grant_id = list(keys)[number % grants]
        is_hers = number < uses and (number % grants) % 2 == 0
        tag = subject_tag(keys[grant_id], grant_id, person if is_hers else "somebody else")
        exchange_id = number.to_bytes(32, "big")
        if number >= unopened:
            opened[exchange_id] = OpenedTags(exchange_id, (tag,))
        root = subjects_root(branch.genesis.ledger_id, exchange_id, (tag,), count=10)
        receipt = encode(Receipt(exchange_id, *3 * [bytes(32)], 10, 10_000, 10, root))
        line = ReceiptLine(
            grant_id, *RIGHT, 1, 10, 10_000, items_root((receipt,)), subjects_epoch=1
        )
        record = sign("health", "exchange.receipts", Receipts((line,)), items=(receipt,))
        branch.block(record)
        if is_hers and number >= unopened:
            names = {"record_id": record.record_id.hex(), "exchange_id": exchange_id.hex()}
            listed.append({"grant_id": grant_id.hex(), "receipts": [names]})
    store: dict[bytes, bytes] = {}
    view = branch.replay.view()
    for each in due(branch.get, view, store.get, provider="health", until_ms=UNTIL_MS):
        shown = [opened.get(receipt.exchange_id) for _, receipt in each.receipts]
        store.update(extended(store.get, each, shown))
    store.update(completed(branch.get, view, store.get, "health"))
    index = SubjectsIndex(UNTIL_MS, *result(store.get))
    branch.block(sign("health", "subjects.index", index, created_ms=UNTIL_MS), time_ms=UNTIL_MS)
    if confirmed:
        recount = SubjectsRecount("health", UNTIL_MS, index.root, index.unopened)
        again = sign("housing", "subjects.recount", recount, created_ms=UNTIL_MS)
        branch.block(again, time_ms=UNTIL_MS)
    if newer:
        until_ms = UNTIL_MS + DAY_MS
        index = SubjectsIndex(until_ms, index.root, index.unopened)
        again = sign("health", "subjects.index", index, created_ms=until_ms)
        branch.block(again, time_ms=until_ms)
    branch.certify(branch.consortium.departments)
    people = []
    for grant_id, key in keys.items():
        found = persons_uses(store.get, key, grant_id, 1, person)
        named = {"identifier": person, "grant_id": grant_id.hex(), "epoch": 1}
        people.append(named | {"tag_proof": _text(found.tag_proof)} | _path(found.shown))
    covered = _path(proven_uses(store.get, COVERED_GRANTS_KEY))
    index_view = {"until_ms": UNTIL_MS, "covered": covered, "people": people}
    return {
        "format": "concordat/uses/1",
        "person": {"identifiers": [person], "represented_until_ms": None},
        "providers": [{"department": "health", "title": "Health", "index": index_view}],
        "entries": listed,
        "has_more": False,
        "proof": Prover(branch.genesis, branch).indexes({"health": UNTIL_MS}).decode(),
    }, branch.genesis.to_json().decode()


def _grant(branch: Branch, number: int) -> bytes:
    """Make one more grant with the key of its tags. Returns its id."""
    asked = grant_request(branch.consortium, "housing", "health", "patients")
    body = CONTRACTS["grant.request"].body.decode(bytes(asked.header.body))
    body = msgspec.structs.replace(body, description=f"purpose {number}")
    sign, created_ms = branch.consortium.record, START_MS + 9_000
    asked = sign("housing", "grant.request", body, created_ms=created_ms)
    key = VrfKey(number.to_bytes(32, "big")).public_key
    branch.block(
        asked,
        sign("health", "subjects.key", SubjectsKey(asked.record_id, 1, key)),
        sign("health", "grant.approve", GrantApprove(asked.record_id), created_ms=created_ms),
    )
    return asked.record_id


def _path(shown: ProvenUses) -> dict[str, Any]:
    other = shown.proof.other
    return {
        "items": _text(*shown.uses),
        "siblings": _text(*shown.proof.siblings),
        "other": other and {"key_hash": _text(other.key_hash), "value_hash": _text(other.value_hash)},
    }


def _text(*parts: bytes) -> str:
    return b64encode(b"".join(parts)).decode()


def as_file(found: dict[str, Any], *changes: tuple[Sequence[str | int], Any]) -> str:
    """Write a list, with other values at some places."""
    changed = json.loads(json.dumps(found))
    for place, value in changes:
        *above, last = place
        inner = changed
        for each in above:
            inner = inner[each]
        inner[last] = value(inner[last]) if callable(value) else value
    return json.dumps(changed)
