"""Builds a data subject's access log, as a portal returns it, from an in-memory ledger."""

import json
from base64 import b64encode
from collections.abc import Sequence
from typing import Any

import msgspec

from audit.proofs.build import Prover
from audit.usage_index import (
    AccessListProof,
    OpenedTags,
    finalize_index,
    get_index_summary,
    index_batch,
    iter_pending_batches,
    prove_access_list,
    prove_subject_accesses,
)
from contracts.calendars import DAY_MS
from contracts.exchanges import Receipt, ReceiptLine, Receipts, group_tags, subjects_root
from contracts.grants import GrantApprove
from contracts.registry import CONTRACTS
from contracts.subjects import SubjectsKey, subject_tag
from contracts.usage_index import COVERED_GRANTS_KEY, SubjectsIndex, SubjectsRecount
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.vrf import VrfKey
from support.factories import START_MS, Consortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import GRANT_TERMS, dataset, grant_request

UNTIL_MS = START_MS - START_MS % DAY_MS + DAY_MS


def make_access_log(
    person: str,
    *,
    grants: int,
    uses: int,
    unopened: int = 0,
    confirmed: bool = True,
    newer: bool = False,
) -> tuple[dict[str, Any], str]:
    """Return a data subject's access log and the ledger's genesis file.

    Args:
        grants: Number of grants. Only even-numbered grants access this person's data.
        uses: Number of exchanges, assigned to the grants in round-robin order.
        unopened: Number of initial exchanges whose subject tags the provider cannot open.
        confirmed: Whether another department has recounted the usage index.
        newer: Whether the provider has since published a newer index.
    """
    branch = Branch(Consortium(("civil-affairs", "health", "housing"), voter_count=3))
    sign = branch.consortium.record
    branch.block(dataset(branch.consortium, "health", "patients", subject="id_number"))
    keys = {
        _add_grant(branch, number): VrfKey(number.to_bytes(32, "big")) for number in range(grants)
    }
    opened: dict[bytes, OpenedTags] = {}
    entries = []
    for number in range(max(uses, grants)):
        grant_id = list(keys)[number % grants]
        is_about_person = number < uses and (number % grants) % 2 == 0
        tag = subject_tag(keys[grant_id], grant_id, person if is_about_person else "somebody else")
        exchange_id = number.to_bytes(32, "big")
        groups = group_tags({tag: ("status",)})
        if number >= unopened:
            opened[exchange_id] = OpenedTags(exchange_id, groups)
        root = subjects_root(branch.genesis.ledger_id, exchange_id, groups, count=10)
        receipt = encode(Receipt(exchange_id, *3 * [bytes(32)], 10, 10_000, 10, root))
        line = ReceiptLine(
            grant_id, *GRANT_TERMS, 1, 10, 10_000, items_root((receipt,)), subjects_epoch=1
        )
        record = sign("health", "exchange.receipts", Receipts((line,)), items=(receipt,))
        branch.block(record)
        if is_about_person and number >= unopened:
            receipt_ids = {"record_id": record.record_id.hex(), "exchange_id": exchange_id.hex()}
            entries.append({"grant_id": grant_id.hex(), "receipts": [receipt_ids]})
    store: dict[bytes, bytes] = {}
    view = branch.replay.view()
    for pending in iter_pending_batches(
        branch.get, view, store.get, provider="health", until_ms=UNTIL_MS
    ):
        openings = [opened.get(receipt.exchange_id) for _, receipt in pending.receipts]
        store.update(index_batch(store.get, pending, openings))
    store.update(finalize_index(branch.get, view, store.get, "health"))
    index = SubjectsIndex(UNTIL_MS, *get_index_summary(store.get))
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
        accesses = prove_subject_accesses(store.get, key, grant_id, 1, person)
        subject = {"identifier": person, "grant_id": grant_id.hex(), "epoch": 1}
        people.append(
            subject | {"tag_proof": _base64(accesses.tag_proof)} | _proof_json(accesses.access_list)
        )
    covered = _proof_json(prove_access_list(store.get, COVERED_GRANTS_KEY))
    index_view = {"until_ms": UNTIL_MS, "covered": covered, "people": people}
    return {
        "format": "concordat/uses/1",
        "person": {"identifiers": [person], "represented_until_ms": None},
        "providers": [{"department": "health", "title": "Health", "index": index_view}],
        "entries": entries,
        "has_more": False,
        "proof": Prover(branch.genesis, branch).indexes({"health": UNTIL_MS}).decode(),
    }, branch.genesis.to_json().decode()


def _add_grant(branch: Branch, number: int) -> bytes:
    """Add an approved grant and its subject tag key, and return the grant id."""
    request = grant_request(branch.consortium, "housing", "health", "patients")
    body = CONTRACTS["grant.request"].body.decode(bytes(request.header.body))
    body = msgspec.structs.replace(body, description=f"purpose {number}")
    sign, created_ms = branch.consortium.record, START_MS + 9_000
    request = sign("housing", "grant.request", body, created_ms=created_ms)
    key = VrfKey(number.to_bytes(32, "big")).public_key
    branch.block(
        request,
        sign("health", "subjects.key", SubjectsKey(request.record_id, 1, key)),
        sign("health", "grant.approve", GrantApprove(request.record_id, 1), created_ms=created_ms),
    )
    return request.record_id


def _proof_json(proven: AccessListProof) -> dict[str, Any]:
    other = proven.proof.other
    return {
        "items": _base64(*proven.accesses),
        "siblings": _base64(*proven.proof.siblings),
        "other": other
        and {"key_hash": _base64(other.key_hash), "value_hash": _base64(other.value_hash)},
    }


def _base64(*parts: bytes) -> str:
    return b64encode(b"".join(parts)).decode()


def dump_with_changes(access_log: dict[str, Any], *changes: tuple[Sequence[str | int], Any]) -> str:
    """Serialize an access log as JSON after applying changes.

    Args:
        changes: Pairs of a key path and either its new value or a function of the old value.
    """
    changed = json.loads(json.dumps(access_log))
    for path, value in changes:
        *parents, last = path
        inner = changed
        for key in parents:
            inner = inner[key]
        inner[last] = value(inner[last]) if callable(value) else value
    return json.dumps(changed)
