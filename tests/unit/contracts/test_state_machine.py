"""Tests for block execution: validity windows, replays, quotas, ordering and contract failures."""

from collections.abc import Callable
from dataclasses import replace

import msgspec
import pytest
from support.factories import START_MS, InMemoryConsortium

from contracts.catalogue import DatasetOffer
from contracts.exchanges import Receipts
from contracts.governance import ATTEMPTS_MAX
from contracts.grants import GrantApprove
from contracts.membership import ChangeSetting
from contracts.refusals import Refusal
from contracts.registry import CONTRACTS
from contracts.state import STATE_OPERATIONS_MAX, Context
from contracts.state_machine import BlockExecution, genesis_tip, parse_candidate, parse_tip
from ledger.blocks import VoterSets
from ledger.errors import Malformed
from ledger.records import assemble_record
from ledger.types import Height
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import (
    CITY,
    CONSUMER,
    DAY_MS,
    PROVIDER,
    THIRD_PARTY,
    Ledger,
    Scenario,
    description,
    grant_request,
    items_of,
    offer,
    receipt,
    receipt_lines,
    to_candidate,
)

SKEW_MS = 5_000


def publication(ledger: Ledger, name: str = "trips", **changes: object):
    body = offer(name)
    return ledger.sign("transport", "dataset.publish", body, document=description(), **changes)


# Blocks


def test_empty_entry_produces_block_with_only_header_leaf(ledger: Ledger) -> None:
    root = ledger.tip.state_root
    block = ledger.execute()
    assert (block.height, block.first_leaf_index, len(block.leaf_hashes)) == (1, 0, 1)
    assert block.header.previous_hash == CITY.ledger_id
    assert block.header.state_root == root
    assert (block.writes, block.pages, block.list_items) == ({}, {}, ())


def test_block_contains_accepted_records_in_order_then_header(ledger: Ledger) -> None:
    first, second = publication(ledger, "trips"), publication(ledger, "stops")
    block = ledger.execute(first, b"no record", second)
    assert block.accepted == (first, second)
    assert block.header.record_count == 2
    assert ledger.leaves == [first.leaf_bytes, second.leaf_bytes, block.header_bytes]


def test_block_time_never_goes_backwards(ledger: Ledger) -> None:
    later = ledger.execute(time_ms=START_MS + 60_000).header.time_ms
    block = ledger.execute(time_ms=START_MS + 30_000)
    assert block.header.time_ms == block.tip.time_ms == later


def test_window_is_checked_against_tip_time_if_entry_is_earlier(ledger: Ledger) -> None:
    record = publication(ledger, created_ms=START_MS, valid_ms=60_000)
    ledger.execute(time_ms=START_MS + 60_000)
    assert ledger.codes(record, time_ms=START_MS + 30_000) == ["expired"]


def test_tip_round_trips_and_rejects_other_bytes(scenario: Scenario) -> None:
    raw = scenario.tip.to_bytes()
    assert parse_tip(raw) == scenario.tip
    assert parse_tip(raw).tree().root() == scenario.tip.tree().root()
    with pytest.raises(Malformed, match="tip"):
        parse_tip(raw[:-1])


def test_genesis_tip_has_no_leaves_and_lists_voters(ledger: Ledger) -> None:
    tip = genesis_tip(CITY.genesis_file, state_root=ledger.tip.state_root)
    assert (tip.height, tip.tree_size, tip.block_hash) == (0, 0, CITY.ledger_id)
    assert tip.voters == VoterSets(tuple(sorted(CITY.node_ids)))
    assert tip == ledger.tip


def test_parsed_candidate_starts_with_unverified_signature(ledger: Ledger) -> None:
    record = publication(ledger)
    assert parse_candidate(record.to_bytes()).record == record
    assert not parse_candidate(record.to_bytes()).signature_valid
    assert to_candidate(record).signature_valid
    wrong = parse_candidate(b"")
    assert wrong.record is None
    assert wrong.parse_error.startswith("record: ")


# Validity windows


@pytest.mark.parametrize(
    ("ahead_ms", "codes"), [(0, []), (SKEW_MS, []), (SKEW_MS + 1, ["not-yet-valid"])]
)
def test_creation_time_may_be_ahead_by_allowed_skew(
    ledger: Ledger, ahead_ms: int, codes: list[str]
) -> None:
    time_ms = START_MS + 10_000
    record = publication(ledger, created_ms=time_ms + ahead_ms)
    assert ledger.codes(record, time_ms=time_ms) == codes


@pytest.mark.parametrize(("left_ms", "codes"), [(1, []), (0, ["expired"]), (-1, ["expired"])])
def test_validity_window_excludes_its_end(ledger: Ledger, left_ms: int, codes: list[str]) -> None:
    record = publication(ledger, created_ms=START_MS, valid_ms=60_000)
    assert ledger.codes(record, time_ms=START_MS + 60_000 - left_ms) == codes


@pytest.mark.parametrize(
    ("valid_ms", "codes"),
    [
        (-1, ["window-too-long"]),
        (0, ["window-too-long"]),
        (1, []),
        (DAY_MS, []),
        (DAY_MS + 1, ["window-too-long"]),
    ],
)
def test_window_length_ranges_from_one_millisecond_to_maximum(
    ledger: Ledger, valid_ms: int, codes: list[str]
) -> None:
    record = publication(ledger, created_ms=START_MS + 10_000, valid_ms=valid_ms)
    assert ledger.codes(record, time_ms=START_MS + 10_000) == codes


def test_window_limits_follow_genesis_settings() -> None:
    ledger = Ledger(
        InMemoryConsortium(settings=(("record-skew-ms", 0), ("record-window-ms", 60_000)))
    )
    now = START_MS + 10_000
    early = publication(ledger, "early", created_ms=now + 1, valid_ms=60_000)
    long = publication(ledger, "long", created_ms=now, valid_ms=60_001)
    right = publication(ledger, "right", created_ms=now, valid_ms=60_000)
    assert ledger.codes(early, long, right, time_ms=now) == ["not-yet-valid", "window-too-long"]
    ledger.verify()


# Replays and quotas


def test_duplicate_record_in_block_is_accepted_once(scenario: Scenario) -> None:
    record = scenario.receipts()
    assert scenario.codes(record, record) == ["replayed"]
    assert scenario.grant().exchanges == 1


def test_nonces_are_scoped_per_key(ledger: Ledger) -> None:
    nonce = bytes(16)
    first = publication(ledger, nonce=nonce)
    other = ledger.sign("health", "dataset.publish", offer(), document=description(), nonce=nonce)
    ledger.accept(first, other)


def test_refused_record_does_not_consume_nonce(scenario: Scenario) -> None:
    asked = scenario.sign(CONSUMER, "grant.request", grant_request(dataset="pupils"))
    assert scenario.codes(asked) == ["unknown-dataset"]
    scenario.accept(scenario.publish("pupils"))
    scenario.accept(asked)


def test_refused_records_do_not_consume_quota() -> None:
    scenario = Scenario(InMemoryConsortium(settings=(("records-per-block", 2),)))
    wrong = [scenario.receipts(department=THIRD_PARTY) for _ in range(3)]
    right = [scenario.denials(department=THIRD_PARTY) for _ in range(3)]
    codes = scenario.codes(wrong[0], right[0], wrong[1], right[1], wrong[2], right[2])
    assert codes == ["not-the-provider", "not-the-provider", "quota-exceeded", "quota-exceeded"]
    scenario.accept(right[2])
    scenario.verify()


def test_quotas_are_per_department() -> None:
    scenario = Scenario(InMemoryConsortium(settings=(("records-per-block", 1),)))
    codes = scenario.codes(
        scenario.denials(), scenario.denials(), scenario.denials(department=THIRD_PARTY)
    )
    assert codes == ["quota-exceeded"]


def test_proposals_per_block_are_limited_even_if_refused() -> None:
    governance = GovernanceScenario()
    wrong = ChangeSetting("no-such-setting", 1)
    sent = [governance.proposal(wrong) for _ in range(ATTEMPTS_MAX + 2)]
    codes = governance.codes(*sent, governance.proposal(wrong, "health"))
    assert codes[ATTEMPTS_MAX:] == ["quota-exceeded"] * 2 + codes[:1]
    assert len(set(codes[:ATTEMPTS_MAX])) == 1
    assert governance.codes(sent[-1]) == codes[:1]


# Order within a block


def test_receipt_before_revocation_in_same_block_is_accepted(scenario: Scenario) -> None:
    scenario.accept(scenario.receipts(), scenario.decide(PROVIDER, "revoke"))
    assert scenario.grant().exchanges == 1


def test_receipt_after_revocation_in_same_block_is_refused(scenario: Scenario) -> None:
    receipts, revocation = scenario.receipts(), scenario.decide(PROVIDER, "revoke")
    assert scenario.codes(revocation, receipts) == ["grant-revoked"]
    assert scenario.grant().exchanges == 0


def test_complete_exchange_fits_in_one_block(ledger: Ledger) -> None:
    scenario = Scenario()
    asked = scenario.sign(CONSUMER, "grant.request", grant_request())
    scenario.accept(
        asked,
        scenario.sign(PROVIDER, "grant.approve", GrantApprove(asked.record_id, 1)),
        scenario.tag_key(asked.record_id),
        scenario.receipts(2, grant_id=asked.record_id),
        scenario.acknowledgements(grant_id=asked.record_id),
        scenario.voids(grant_id=asked.record_id),
    )
    known = scenario.grant(asked.record_id)
    assert (known.exchanges, known.acknowledged, known.voided) == (2, 1, 1)
    scenario.verify()


def test_batch_is_accepted_atomically(scenario: Scenario) -> None:
    other = scenario.add_grant(rows_max=1)
    fits, exceeds = [receipt(1)], [receipt(2, rows=20)]
    record = scenario.receipts_for({scenario.grant_id: fits, other: exceeds})
    assert scenario.codes(record) == ["rows-exhausted"]
    assert scenario.grant().exchanges == scenario.grant(other).exchanges == 0
    scenario.accept(scenario.receipts_for({scenario.grant_id: fits, other: [receipt(3)]}))
    assert scenario.grant().exchanges == scenario.grant(other).exchanges == 1


# Pruned attachments


def test_auditor_produces_same_block_without_items(scenario: Scenario) -> None:
    record = scenario.receipts(2)
    pruned = scenario.fork().execute(record, pruned=True)
    whole = scenario.execute(record)
    assert pruned.header == whole.header
    assert pruned.writes == whole.writes
    assert pruned.accepted[0].attached is None


def test_auditor_still_checks_lines_against_announced_count(scenario: Scenario) -> None:
    body = Receipts(receipt_lines({scenario.grant_id: [receipt(1)]}))
    items = items_of({scenario.grant_id: [receipt(1), receipt(2)]})
    record = scenario.sign(PROVIDER, "exchange.receipts", body, items=items)
    assert scenario.codes(record, pruned=True) == scenario.codes(record) == ["attachment-mismatch"]


def test_auditor_requires_every_document(scenario: Scenario) -> None:
    record = scenario.publish("pupils")
    bare = assemble_record(record.header, record.signature)
    assert scenario.codes(bare, pruned=True) == ["attachment-mismatch"]


# Contract failures


def raising_contract(error: Exception) -> Callable[[Context, DatasetOffer], Refusal | None]:
    def execute(context: Context, body: DatasetOffer) -> Refusal | None:
        context.state.put(b"half", b"done")
        context.state.append(b"list/half", [b"done"])
        raise error

    return execute


@pytest.mark.parametrize(
    "error",
    [
        ZeroDivisionError(),
        OverflowError(),
        AssertionError(),
        AttributeError(),
        KeyError(),
        IndexError(),
        TypeError(),
        ValueError(),
        UnicodeEncodeError("ascii", "ü", 0, 1, "no"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_contract_exception_refuses_only_its_record(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    broken = replace(CONTRACTS["dataset.change"], execute=raising_contract(error))
    monkeypatch.setitem(CONTRACTS, "dataset.change", broken)
    change = ledger.sign("transport", "dataset.change", offer("trips"), document=description())
    block = ledger.execute(publication(ledger), change, publication(ledger, "stops"))
    [refused] = block.refused
    assert refused.refusal.code == "internal-error"
    assert refused.refusal.detail == f"dataset.change: {type(error).__name__}"
    assert len(block.accepted) == 2
    assert b"half" not in ledger.state


@pytest.mark.parametrize(
    "error", [OSError("disk"), MemoryError(), Malformed("grant", "damaged")], ids=repr
)
def test_infrastructure_error_aborts_execution(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    broken = replace(CONTRACTS["dataset.publish"], execute=raising_contract(error))
    monkeypatch.setitem(CONTRACTS, "dataset.publish", broken)
    with pytest.raises(type(error)):
        ledger.execute(publication(ledger))


def test_contract_exceeding_read_limit_is_stopped(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reads(context: Context, body: DatasetOffer) -> Refusal | None:
        for number in range(STATE_OPERATIONS_MAX + 1):
            context.state.get(b"key/" + number.to_bytes(2, "big"))
        return None

    greedy = replace(CONTRACTS["dataset.publish"], execute=reads)
    monkeypatch.setitem(CONTRACTS, "dataset.publish", greedy)
    assert ledger.codes(publication(ledger)) == ["internal-error"]


def test_batch_for_sixteen_grants_stays_within_operation_limit(
    scenario: Scenario,
) -> None:
    grants = [scenario.grant_id, *(scenario.add_grant() for _ in range(15))]
    batches = {grant_id: [receipt(number)] for number, grant_id in enumerate(grants)}
    scenario.accept(scenario.receipts_for(batches))
    assert all(known.exchanges == 1 for known in scenario.grants())


# Validating a single record, as a node does before proposing it


def test_single_record_validation_matches_next_block(scenario: Scenario) -> None:
    scenario.accept(scenario.receipts())  # the first one also adds the period
    execution = BlockExecution(
        ledger_id=CITY.ledger_id,
        height=Height(scenario.tip.height + 1),
        time_ms=scenario.time_ms,
        view=scenario.state,
        voters=scenario.tip.voters,
        nonce_used=lambda key, nonce: (key, nonce) in scenario.nonces,
    )
    record = scenario.receipts()
    assert execution.execute_record(to_candidate(record)) is None
    assert set(execution.writes) == {b"grant/" + scenario.grant_id}
    [(list_key, number, item)] = execution.list_items
    assert (list_key, number) == (b"list/receipts/" + scenario.grant_id, 1)
    assert item == record.record_id + bytes(2)
    unchecked = parse_candidate(scenario.receipts().to_bytes())
    refusal = execution.execute_record(unchecked)
    assert refusal is not None
    assert refusal.code == "bad-signature"


def test_cheapest_checks_run_first(scenario: Scenario) -> None:
    """Start with a record that fails every check, and fix one error at a time."""
    good = scenario.receipts()
    scenario.accept(good)
    header = msgspec.structs.replace(
        good.header,
        ledger_id=bytes(32),
        department="fisheries",
        valid_until_ms=good.header.created_ms,
        body=msgspec.Raw(b"\xc0"),
    )
    mended = [
        {"ledger_id": CITY.ledger_id},
        {"department": CONSUMER},
        {"department": PROVIDER},
        {"valid_until_ms": good.header.valid_until_ms},
        {"nonce": bytes(16)},
    ]
    codes = []
    for change in [{}, *mended]:
        header = msgspec.structs.replace(header, **change)
        codes += scenario.codes(assemble_record(header, bytes(64)))
    assert codes == [
        "wrong-ledger",
        "unknown-department",
        "unknown-key",
        "window-too-long",
        "replayed",
        "bad-signature",
    ]
