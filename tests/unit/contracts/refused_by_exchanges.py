"""Refusal cases for the exchange contracts."""

from support.factories import START_MS

from contracts.exchanges import Receipts
from contracts.limits import Hours, Rate
from contracts.subjects import SubjectsKey
from unit.contracts.builders import amendment, share_onward, with_dataset_withdrawn
from unit.contracts.harness import (
    CONSUMER,
    DAY_MS,
    PROVIDER,
    Scenario,
    Submission,
    fake_id,
    grant_request,
    items_of,
    receipt,
    receipt_lines,
)
from unit.contracts.refused_by_state_machine import refused

HOUR_MS = 3_600_000


# Exchanges


@refused("grant-not-active")
def receipt_before_approval(scenario: Scenario) -> Submission:
    return scenario.receipts(grant_id=scenario.add_request())


@refused("grant-not-active")
def receipt_after_refusal(scenario: Scenario) -> Submission:
    grant_id = scenario.add_request()
    scenario.accept(scenario.reply(PROVIDER, "refuse", grant_id))
    return scenario.receipts(grant_id=grant_id)


@refused("grant-revoked")
def receipt_after_revocation(scenario: Scenario) -> Submission:
    scenario.accept(scenario.decide(PROVIDER, "revoke"))
    return scenario.receipts()


@refused("grant-withdrawn")
def receipt_after_withdrawal(scenario: Scenario) -> Submission:
    scenario.accept(scenario.decide(CONSUMER, "withdraw"))
    return scenario.receipts()


@refused("grant-not-started")
def receipt_before_validity_starts(scenario: Scenario) -> Submission:
    return scenario.receipts(grant_id=scenario.add_grant(valid_from_ms=START_MS + HOUR_MS))


@refused("grant-expired")
def receipt_at_end_of_validity(scenario: Scenario) -> Submission:
    ends = scenario.time_ms + 3_000
    return scenario.receipts(grant_id=scenario.add_grant(valid_until_ms=ends))


@refused("exchanges-exhausted")
def one_exchange_over_limit(scenario: Scenario) -> Submission:
    scenario.accept(scenario.receipts(5))
    return scenario.receipts()


@refused("exchanges-exhausted")
def batch_over_exchange_limit(scenario: Scenario) -> Submission:
    return scenario.receipts(6)


@refused("rows-exhausted")
def one_row_over_limit(scenario: Scenario) -> Submission:
    return scenario.receipts(rows=100)  # at least 51


@refused("invalid-lines")
def two_lines_for_one_grant(scenario: Scenario) -> Submission:
    line = receipt_lines({scenario.grant_id: [receipt(1)]})[0]
    items = 2 * items_of({scenario.grant_id: [receipt(1)]})
    return scenario.sign(PROVIDER, "exchange.receipts", Receipts((line, line)), items=items)


@refused("invalid-lines")
def unsorted_lines(scenario: Scenario) -> Submission:
    first, second = sorted([scenario.grant_id, scenario.add_grant()])
    lines = receipt_lines({first: [receipt(1)], second: [receipt(2)]})
    items = tuple(reversed(items_of({first: [receipt(1)], second: [receipt(2)]})))
    body = Receipts((lines[1], lines[0]))
    return scenario.sign(PROVIDER, "exchange.receipts", body, items=items)


@refused("exceeds-receipts")
def more_acknowledgements_than_receipts(scenario: Scenario) -> Submission:
    scenario.accept(scenario.receipts())
    return scenario.acknowledgements(2)


@refused("exceeds-receipts")
def more_voids_than_receipts(scenario: Scenario) -> Submission:
    scenario.accept(scenario.receipts())
    return scenario.voids(2)


# Exchanges outside the grant's terms, hours or limits


@refused("version-mismatch")
def receipt_for_superseded_version(scenario: Scenario) -> Submission:
    scenario.accept(amendment(scenario))
    scenario.accept(scenario.reply(PROVIDER, "approve", scenario.grant_id, version=2))
    return scenario.receipts(version=1)


@refused("version-mismatch")
def receipt_for_pending_version(scenario: Scenario) -> Submission:
    scenario.accept(amendment(scenario))
    return scenario.receipts(version=2)


@refused("mode-not-granted")
def search_under_lookup_only_grant(scenario: Scenario) -> Submission:
    return scenario.receipts(mode="search")


@refused("purpose-mismatch")
def receipt_for_other_purpose(scenario: Scenario) -> Submission:
    return scenario.receipts(purpose="dpv:ScientificResearch")


@refused("legal-basis-mismatch")
def receipt_with_other_legal_basis(scenario: Scenario) -> Submission:
    return scenario.receipts(legal_basis="dpv:Consent")


@refused("grant-suspended")
def receipt_while_suspended(scenario: Scenario) -> Submission:
    scenario.accept(scenario.decide(PROVIDER, "suspend"))
    return scenario.receipts()


@refused("outside-hours")
def receipt_outside_hours(scenario: Scenario) -> Submission:
    minute = (scenario.time_ms // 60_000) % 1_440
    hours = Hours((minute + 10) % 1_440, (minute + 20) % 1_440 or 1_440, "+00:00")
    return scenario.receipts(grant_id=scenario.add_grant(hours=hours))


@refused("origin-grant-invalid")
def derived_receipt_after_origin_revoked(scenario: Scenario) -> Submission:
    origin, grant_id = share_onward(scenario)
    scenario.accept(scenario.decide(PROVIDER, "revoke", origin))
    return scenario.receipts(grant_id=grant_id, department=CONSUMER)


@refused("origin-grant-invalid")
def derived_receipt_after_origin_dataset_withdrawn(scenario: Scenario) -> Submission:
    _, grant_id = share_onward(scenario)
    with_dataset_withdrawn(scenario)
    return scenario.receipts(grant_id=grant_id, department=CONSUMER)


@refused("origin-grant-invalid")
def derived_receipt_after_onward_sharing_ended(scenario: Scenario) -> Submission:
    origin, grant_id = share_onward(scenario)
    scenario.accept(amendment(scenario, grant_id=origin))
    scenario.accept(scenario.reply(PROVIDER, "approve", origin, version=2))
    return scenario.receipts(grant_id=grant_id, department=CONSUMER)


@refused("bytes-exhausted")
def receipt_over_byte_limit(scenario: Scenario) -> Submission:
    return scenario.receipts(
        rows=200, grant_id=scenario.add_grant(rows_max=0, size_bytes_max=10_000)
    )


@refused("rate-exceeded")
def one_exchange_over_rate_limit(scenario: Scenario) -> Submission:
    grant_id = scenario.add_grant(rate=Rate(2, DAY_MS))
    scenario.accept(scenario.receipts(2, grant_id=grant_id))
    return scenario.receipts(grant_id=grant_id)


# Subject tags


@refused("no-subjects-key")
def receipt_without_tag_key(scenario: Scenario) -> Submission:
    asked = scenario.sign(CONSUMER, "grant.request", grant_request())
    scenario.accept(asked, scenario.reply(PROVIDER, "approve", asked.record_id))
    return scenario.receipts(grant_id=asked.record_id, subjects_epoch=0)


@refused("epoch-mismatch")
def receipt_with_superseded_tag_key(scenario: Scenario) -> Submission:
    scenario.accept(scenario.tag_key(scenario.grant_id, epoch=2))
    return scenario.receipts(subjects_epoch=1)


@refused("epoch-mismatch")
def second_tag_key_for_epoch(scenario: Scenario) -> Submission:
    return scenario.tag_key(scenario.grant_id, epoch=1)


@refused("epochs-exhausted")
def too_many_tag_key_epochs(scenario: Scenario) -> Submission:
    for epoch in range(2, 101):
        scenario.accept(scenario.tag_key(scenario.grant_id, epoch=epoch))
    return scenario.tag_key(scenario.grant_id, epoch=101)


@refused("invalid-key")
def low_order_tag_key(scenario: Scenario) -> Submission:
    body = SubjectsKey(scenario.grant_id, 2, b"\x01" + bytes(31))
    return scenario.sign(PROVIDER, "subjects.key", body)


@refused("not-the-provider")
def tag_key_by_consumer(scenario: Scenario) -> Submission:
    return scenario.tag_key(scenario.grant_id, epoch=2, department=CONSUMER)


@refused("unknown-grant")
def tag_key_for_unknown_grant(scenario: Scenario) -> Submission:
    return scenario.tag_key(fake_id("none"))
