"""A provider's node reserves exchanges, and enforces limits on rows and bytes exactly."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from contracts.grants import Grant
from contracts.limits import Counts
from node.gateway.exchange.provider.reservations import UNACCOUNTED, Reservations
from node.gateway.exchange.provider.shared_usage import Usage
from unit.contracts.harness import Scenario

ONE_ROW = Counts(0, 1, 70)


class FakeUsage:
    def __init__(self) -> None:
        self.exact = self.unaccounted = Counts()
        self.catch_up, self.exchange_subtotals = AsyncMock(), AsyncMock()
        self.reload = Mock(side_effect=lambda grant: grant)

    def get(self, _):
        return Usage(self.exact, self.unaccounted)

    def record(self, _grant, exact, _receipt):
        self.exact = self.exact.plus(exact)


async def exchange(
    reservations: Reservations, grant: Grant, amount: Counts = ONE_ROW
) -> str | None:
    """Account for one exchange whose receipt is certified, and return the code of its refusal."""
    refusal = await reservations.begin(grant, time_ms=0)
    if refusal is not None:
        return f"{refusal.code} before reading"
    refusal = await reservations.charge(grant, amount)
    if refusal is None:
        reservations.settle(grant, amount, None, is_certified=True)
    reservations.end(grant.grant_id, has_receipt=True)
    return None if refusal is None else refusal.code


def create_grant(**limits: int) -> Grant:
    scenario = Scenario()
    return scenario.grant(scenario.add_grant(**{"exchanges_max": 0, "rows_max": 0} | limits))


@pytest.mark.parametrize(
    ("limits", "code"),
    [({"rows_max": 500}, "rows-exhausted"), ({"size_bytes_max": 35_000}, "bytes-exhausted")],
)
def test_limit_allows_exactly_its_amount(limits: dict[str, int], code: str) -> None:
    grant, reservations = create_grant(**limits), Reservations(FakeUsage())

    async def serve(amounts: list[Counts]) -> list[str | None]:
        return [await exchange(reservations, grant, amount) for amount in amounts]

    assert asyncio.run(serve([ONE_ROW] * 499)) == [None] * 499
    last = asyncio.run(serve([ONE_ROW.plus(ONE_ROW), ONE_ROW, ONE_ROW]))
    assert last == [code, None, f"{code} before reading"]


def test_uncertified_response_causes_no_refusal_without_receipt() -> None:
    grant, reservations = create_grant(rows_max=1), Reservations(FakeUsage())

    async def scenario() -> None:
        assert await reservations.begin(grant, time_ms=0) is None
        assert await reservations.charge(grant, ONE_ROW) is None
        assert await exchange(reservations, grant) == "rows-exhausted"
        reservations.settle(grant, ONE_ROW, None, is_certified=False)
        reservations.end(grant.grant_id, has_receipt=False)
        assert await exchange(reservations, grant) is None

    asyncio.run(scenario())


def test_own_receipt_on_the_ledger_does_not_count_at_its_rounded_amount() -> None:
    grant, usage = create_grant(rows_max=2), FakeUsage()
    reservations = Reservations(usage)

    async def scenario() -> None:
        assert await reservations.begin(grant, time_ms=0) is None
        assert await reservations.charge(grant, ONE_ROW) is None
        usage.unaccounted = Counts(1, 10, 10_000)  # executed, but not certified yet
        second = asyncio.create_task(exchange(reservations, grant))
        await asyncio.sleep(0)
        usage.unaccounted = Counts()
        reservations.settle(grant, ONE_ROW, None, is_certified=True)
        assert await second is None

    asyncio.run(scenario())


def test_refusal_says_when_it_rests_on_rounded_amounts() -> None:
    usage = FakeUsage()
    usage.unaccounted = Counts(1, 10, 10_000)
    refusal = asyncio.run(Reservations(usage).begin(create_grant(rows_max=10), time_ms=0))
    assert refusal.detail.endswith(UNACCOUNTED)
    usage.exchange_subtotals.assert_awaited_once()


def test_receipts_of_a_sibling_do_not_cancel_later_reservations() -> None:
    grant, reservations = create_grant(exchanges_max=10), Reservations(None)

    async def scenario() -> None:
        assert await reservations.begin(grant, time_ms=0) is None
        later = replace(grant, total=Counts(8))
        admitted = [await reservations.begin(later, time_ms=0) is None for _ in range(3)]
        assert admitted == [True, True, False]

    asyncio.run(scenario())
