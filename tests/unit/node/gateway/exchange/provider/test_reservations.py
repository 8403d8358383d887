"""A provider's node enforces limits on rows and bytes exactly, across restarts."""

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from contracts.grants import Grant
from contracts.limits import Counts
from node.gateway.exchange.provider.reservations import Reservations
from node.gateway.exchange.vault import Vault
from node.replication.credentials.identity import create_identity
from unit.contracts.harness import Scenario

ONE_ROW = Counts(0, 1, 70)


def exchange(reservations: Reservations, grant: Grant, amount: Counts = ONE_ROW) -> str | None:
    """Account for one exchange whose receipt is certified, and return the code of its refusal."""
    refusal = reservations.begin(grant, time_ms=0)
    if refusal is not None:
        return f"{refusal.code} before reading"
    refusal = reservations.charge(grant, amount)
    reservations.settle(grant, Counts() if refusal else amount, refund=False)
    reservations.end(grant.grant_id, has_receipt=True)
    return None if refusal is None else refusal.code


def create_grant(**limits: int) -> Grant:
    scenario = Scenario()
    return scenario.grant(scenario.add_grant(**{"exchanges_max": 0, "rows_max": 0} | limits))


@pytest.mark.parametrize(
    ("limits", "code"),
    [({"rows_max": 500}, "rows-exhausted"), ({"size_bytes_max": 35_000}, "bytes-exhausted")],
)
def test_limit_allows_exactly_its_amount_across_restart(
    tmp_path: Path, limits: dict[str, int], code: str
) -> None:
    grant = create_grant(**limits)
    identity = create_identity(tmp_path / "keys")

    async def run_node(amounts: list[Counts]) -> list[str | None]:
        vault = Vault(tmp_path / "vault", identity)
        reservations = Reservations(vault.charges)
        codes = [exchange(reservations, grant, amount) for amount in amounts]
        await vault.exchange_journal.begin([])  # the write that precedes each batch of receipts
        vault.close()
        return codes

    assert asyncio.run(run_node([ONE_ROW] * 499)) == [None] * 499
    last = asyncio.run(run_node([ONE_ROW.plus(ONE_ROW), ONE_ROW, ONE_ROW]))
    assert last == [code, None, f"{code} before reading"]


def test_uncertified_response_causes_no_refusal_without_receipt(tmp_path: Path) -> None:
    grant = create_grant(rows_max=1)

    async def scenario() -> None:
        vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))
        reservations = Reservations(vault.charges)
        assert reservations.begin(grant, time_ms=0) is None
        assert reservations.charge(grant, ONE_ROW) is None
        assert exchange(reservations, grant) == "rows-exhausted"
        reservations.settle(grant, ONE_ROW, refund=True)
        reservations.end(grant.grant_id, has_receipt=False)
        assert exchange(reservations, grant) is None
        await vault.flush()
        vault.close()

    asyncio.run(scenario())


def test_receipts_of_a_sibling_do_not_cancel_later_reservations() -> None:
    grant, reservations = create_grant(exchanges_max=10), Reservations(Mock(Vault))
    assert reservations.begin(grant, time_ms=0) is None
    grant = replace(grant, total=Counts(8))
    admitted = [reservations.begin(grant, time_ms=0) is None for _ in range(3)]
    assert admitted == [True, True, False]
