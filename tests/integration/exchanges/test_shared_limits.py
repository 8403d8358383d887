"""A grant's limits hold for all of a provider's nodes together, and after a restore."""

import asyncio
import json
import shutil
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.bulk_pair import BulkPair
from support.grants import grant_seen_by
from support.in_process_cluster import get_recovery_key
from support.node_pair import PURPOSE, catch_up, create_grant, exchange_for_case
from support.residents import ADA
from support.sibling_cluster import DESK, FIRST, SECOND, Siblings, run

from contracts.grants import GrantAmend, GrantApprove
from contracts.limits import Limits
from node.admin.backup import create_backup, restore_vault
from node.admin.dev import _PEOPLE, _set_up_sample_grant, _submit
from node.config import load_config
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.provider.shared_usage import SharedUsage
from node.gateway.exchange.provider.subject_census import SubjectCensus
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.subject_counts import SubjectCounter, SubjectLimitExceeded
from node.privacy.retention.enforcer import RETRY_S, RetentionEnforcer
from node.replication.storage.scoped_store import ScopedStore
from node.system.threads import in_thread

pytestmark = pytest.mark.slow

_numbers = count()


class Grants:
    """One grant for each kind of limit. Each allows `size` lookups."""

    async def create(self, nodes: Siblings, size: int) -> Grants:
        self._nodes, self.ids = nodes, {}
        probe = await create_grant(nodes.pair(FIRST), limits=Limits(size_bytes_max=10**6))
        await exchange_for_case(nodes.pair(FIRST), ADA, case="case", by=probe)
        [subtotal] = nodes[FIRST].vault.subtotals.get(probe, 1)
        self.row_bytes = subtotal.exact.size_bytes
        for name, limits in {
            "rows": Limits(rows_max=size),
            "bytes": Limits(size_bytes_max=size * self.row_bytes),
            "subjects": Limits(subjects_max=size),
        }.items():
            self.ids[name] = await create_grant(nodes.pair(FIRST), limits=limits, description=name)
        await catch_up(nodes.pair(FIRST))
        return self

    async def look_up(self, name: str, person: str) -> bool:
        try:
            await exchange_for_case(self._nodes.pair(DESK), person, case="c", by=self.ids[name])
        except ExchangeRefused as error:
            if error.code != f"{name}-exhausted":
                raise
            return False
        return True

    async def use(self, lookups: int) -> set[int]:
        """Try some lookups under each grant, and return the numbers that were served."""
        served = dict.fromkeys(self.ids, 0)
        for _ in range(lookups):
            for name in self.ids:
                person = f"SYN-{next(_numbers):06}" if name == "subjects" else ADA
                served[name] += await self.look_up(name, person)
        return set(served.values())

    async def limit_subjects(self, subjects_max: int) -> None:
        nodes, grant_id = self._nodes, self.ids["subjects"]
        grant = grant_seen_by(nodes[DESK], grant_id)
        terms = replace(grant.request, limits=Limits(subjects_max=subjects_max))
        await _submit(nodes[DESK], "grant.amend", GrantAmend(grant_id, terms), None)
        await _submit(
            nodes[FIRST], "grant.approve", GrantApprove(grant_id, grant.version + 1), None
        )
        await catch_up(nodes.pair(FIRST))


async def back_up(nodes: Siblings, name: str) -> None:
    folder = nodes.cluster[name].folder
    await in_thread(create_backup, folder / "node.toml", folder / "node.backup")


async def restore(nodes: Siblings, name: str) -> None:
    folder = nodes.cluster[name].folder
    config = load_config(folder / "node.toml")
    await nodes.stop(name)
    shutil.rmtree(config.path(config.node.spool) / "vault")
    with (folder / "node.backup").open("rb") as file:
        await in_thread(restore_vault, file, get_recovery_key(FIRST), config)
    await nodes.start(name)


def test_limits_hold_exactly_across_added_node_failover_and_restore(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        grants = await Grants().create(nodes, 6)
        await back_up(nodes, FIRST)
        assert await grants.look_up("subjects", ADA)
        assert await grants.look_up("rows", ADA) and await grants.look_up("bytes", ADA)
        await nodes.start(SECOND)
        for name in ("rows", "bytes"):  # their keys would follow in the background
            grant = grant_seen_by(nodes[SECOND], grants.ids[name])
            await nodes[SECOND].provider.tag_keys.fetch_current(grant)
        await nodes.stop(FIRST)
        assert await grants.use(2) == {2}
        assert await grants.look_up("subjects", ADA), "she is already counted"
        await nodes.start(FIRST)
        assert await grants.use(1) == {1}
        await restore(nodes, FIRST)
        await nodes.stop(SECOND)
        assert await grants.use(3) == {2}
        assert await grants.look_up("subjects", ADA)

    run(tmp_path, scenario)


def test_stopping_node_hands_over_to_a_sibling_whose_restore_it_missed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SharedUsage, "run", lambda _: asyncio.Event().wait())  # nobody polls

    async def scenario(nodes: Siblings) -> None:
        grants = await Grants().create(nodes, 3)
        await back_up(nodes, FIRST)
        await nodes.start(SECOND)
        assert await grants.use(1) == {1}
        for name in (FIRST, SECOND):
            await nodes[name].provider.usage._share()
        await restore(nodes, FIRST)
        await nodes.stop(SECOND)
        assert await grants.use(3) == {2}

    run(tmp_path, scenario)


def test_stopping_node_waits_for_a_sibling_whose_restored_vault_is_still_locked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    poll = RetentionEnforcer.poll

    async def scenario(nodes: Siblings) -> None:
        may_unlock = asyncio.Event()

        async def poll_later(self: RetentionEnforcer) -> float:
            await may_unlock.wait()
            return await poll(self)

        grants = await Grants().create(nodes, 3)
        await back_up(nodes, FIRST)
        await nodes.start(SECOND)
        assert await grants.use(1) == {1}
        monkeypatch.setattr(RetentionEnforcer, "poll", poll_later)
        await restore(nodes, FIRST)
        assert nodes[FIRST].vault.restore_state.is_locked
        asyncio.get_running_loop().call_later(1.5 * RETRY_S, may_unlock.set)
        await nodes.stop(SECOND)
        assert await grants.use(3) == {2}

    run(tmp_path, scenario)


def test_receipts_of_unreachable_node_count_as_rounded_until_it_returns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SharedUsage, "_share", lambda _: asyncio.sleep(0))  # only requests ask

    async def scenario(nodes: Siblings) -> None:
        grants = await Grants().create(nodes, 12)
        del grants.ids["bytes"]
        assert await grants.use(1) == {1}
        await nodes.stop(FIRST)
        await nodes.start(SECOND)
        assert await grants.use(3) == {2}
        await nodes.start(FIRST)
        assert await grants.use(10) == {9}

    run(tmp_path, scenario)


def test_only_node_counts_receipts_since_its_backup_as_rounded(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        grants = await Grants().create(nodes, 13)
        del grants.ids["bytes"]
        assert await grants.use(2) == {2}
        await back_up(nodes, FIRST)
        assert await grants.use(1) == {1}
        await restore(nodes, FIRST)
        assert await grants.use(2) == {1}

    run(tmp_path, scenario)


def test_totals_of_previous_release_are_taken_as_exact(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        grants = await Grants().create(nodes, 3)
        assert await grants.use(2) == {2}
        config, identity = nodes[FIRST].config, nodes[FIRST].node.identity
        await nodes.stop(FIRST)
        with closing(Vault(config.path(config.node.spool) / "vault", identity)) as vault:
            storage, total = vault._storage, json.dumps([2, 2 * grants.row_bytes]).encode()
            for name in ("rows", "bytes"):
                digest = vault.subtotals._hash(grants.ids[name], 1)
                old = storage.cipher.encrypt(b"l" + digest, total)
                storage.store.write({b"l" + digest: old}, [b"c" + digest])
        await nodes.start(FIRST)
        assert await grants.use(2) == {1}

    run(tmp_path, scenario)


@pytest.mark.parametrize("limits", [Limits(rows_max=3), Limits(subjects_max=3)])
def test_reports_at_one_node_count_against_checks_at_another(
    tmp_path: Path, limits: Limits
) -> None:
    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND)
        parties = [nodes[FIRST], nodes[DESK]]
        await _set_up_sample_grant(parties, "external", dataset="reported")
        grant_id = await create_grant(
            nodes.pair(FIRST), dataset="reported", limits=limits, applications=("tester",)
        )

        async def post(name: str, path: str, number: int) -> str | None:
            body = {"grant_id": grant_id.hex(), "id": str(number), "rows": 1}
            body |= {"subjects": [f"SYN-{number:06}"], "application": "tester"}
            async with BulkPair._client(nodes[name]) as client:
                return (await client.post(path, json=body)).headers.get("Concordat-Error")

        assert [await post(FIRST, "/v1/reports", number) for number in (1, 2)] == [None, None]
        await nodes.stop(FIRST)
        assert await post(SECOND, "/v1/reports/check", 3) is None
        assert (await post(SECOND, "/v1/reports/check", 4)).endswith("-exhausted")

    run(tmp_path, scenario)


def test_burst_gets_exactly_the_limit(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        grants = await Grants().create(nodes, 5)
        await nodes.start(SECOND)
        for name in grants.ids:
            people = [f"SYN-{number:06}" if name == "subjects" else ADA for number in range(8)]
            assert sum(await asyncio.gather(*(grants.look_up(name, x) for x in people))) == 5

    run(tmp_path, scenario)


@pytest.mark.parametrize("counter", ["upgraded", "restored", "sibling", "sibling with copies"])
def test_persons_whom_previous_release_refused_do_not_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, counter: str
) -> None:
    prepare = ScopedStore.prepare

    def prepare_without_counts(store, scope, table, values, **options):
        return (
            {} if table.startswith("counted-") else prepare(store, scope, table, values, **options)
        )

    def refuse_as_in_a_burst(*_, subjects_max):
        raise SubjectLimitExceeded(subjects_max, is_provisional=True)

    async def scenario(nodes: Siblings) -> None:
        grants = await Grants().create(nodes, 2)
        with monkeypatch.context() as previous_release:
            previous_release.setattr(ScopedStore, "prepare", prepare_without_counts)
            previous_release.setattr(SubjectCensus, "update", lambda *_: asyncio.sleep(0))
            assert await grants.look_up("subjects", ADA)
            previous_release.setattr(SubjectCounter, "reserve", refuse_as_in_a_burst)
            assert not any([await grants.look_up("subjects", f"SYN-90000{n}") for n in range(2)])
            assert grant_seen_by(nodes[DESK], grants.ids["subjects"]).exchanges == 3
            await back_up(nodes, FIRST)
            if counter == "sibling with copies":
                await nodes.start(SECOND)
                await nodes[SECOND].usage_indexer.unindexed.poll()
                await nodes.stop(SECOND)
            await nodes.stop(FIRST)
        await nodes.start(SECOND if counter == "sibling with copies" else FIRST)
        if counter == "restored":
            await restore(nodes, FIRST)
        elif counter == "sibling":
            await nodes.start(SECOND)
            await nodes.stop(FIRST)
        assert await grants.look_up("subjects", ADA)
        assert await grants.look_up("subjects", "SYN-900001")
        assert not await grants.look_up("subjects", "SYN-900000")

    run(tmp_path, scenario)


def test_counted_persons_are_served_beyond_the_limit_unless_it_was_lowered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(nodes: Siblings) -> None:
        grants = await Grants().create(nodes, 2)
        with monkeypatch.context() as unaware:  # like two nodes that each count for themselves
            unaware.setattr(SubjectCounter, "reserve", lambda *_, **__: None)
            for person in (ADA, "SYN-900000", "SYN-900001"):
                assert await grants.look_up("subjects", person)
        await grants.limit_subjects(2)
        assert await grants.look_up("subjects", ADA)
        assert not await grants.look_up("subjects", "SYN-900002")
        await grants.limit_subjects(1)
        assert not await grants.look_up("subjects", ADA)
        await nodes.start(SECOND)
        await nodes.stop(FIRST)
        assert not await grants.look_up("subjects", ADA), "it never served the higher limit"

    run(tmp_path, scenario)


def test_limit_on_rows_of_exports_holds_across_failover(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        limits = Limits(rows_max=3 * len(_PEOPLE) - 1)
        grant_id = await create_grant(nodes.pair(FIRST), limits=limits, modes=("export",))
        await catch_up(nodes.pair(FIRST))
        query = {"all": True, "format": "csv"}
        request = DataRequest(grant_id, PURPOSE, "case", query, ("name",), "tester")
        (await nodes[DESK].consumer.export(request)).close()
        await nodes.start(SECOND)
        await nodes.stop(FIRST)
        (await nodes[DESK].consumer.export(request)).close()
        with pytest.raises(ExchangeRefused) as refused:
            await nodes[DESK].consumer.export(request)
        assert refused.value.code == "rows-exhausted"

    run(tmp_path, scenario)
