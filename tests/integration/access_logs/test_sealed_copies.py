"""Access logs survive the loss of a provider's vault, through the copies that others hold."""

import asyncio
import os
import shutil
from unittest.mock import AsyncMock

import pytest
from lxml import html
from msgspec.structs import replace
from support import id_tokens, services
from support.in_process_cluster import get_recovery_key
from support.node_pair import PURPOSE, Pair, catch_up, create_grant
from support.residents import ADA, BEN, CLEO
from support.restorable_pair import DESK, REGISTRY, SECOND, RestorablePair
from support.subject_portal import Browsers, fetch_access_log
from support.usage_indexes import get_index

from contracts.external_exchanges import Report, external_exchange_id
from contracts.grants import GrantAmend, GrantApprove, get_grant
from contracts.limits import Limits
from integration.recovery.hosting import host_transport
from ledger.codec import encode
from node.admin.backup_key import BackupKey
from node.admin.dev import _set_up_sample_grant, _submit
from node.gateway.exchange import spool
from node.gateway.exchange.consumer.acknowledger import Acknowledger
from node.gateway.exchange.consumer.balancer import Failover
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.external.bulk import StreamEntry
from node.gateway.exchange.messages import HeaderCopy, SealedKey
from node.gateway.exchange.sealed_copies.depositor import CopyDepositor
from node.gateway.exchange.sealed_copies.holder import CopyHolder
from node.gateway.exchange.sealed_copies.protocol import (
    DEPOSIT_METHOD,
    FETCH_METHOD,
    CopyPart,
    Deposit,
    Fetch,
)
from node.gateway.exchange.vault.sealed_copies import SealedCopyStore
from node.privacy.access_logs import access_log
from node.privacy.access_logs.lost_tags import LostReceipt
from node.privacy.usage_index.indexer import UsageIndexer
from node.privacy.usage_index.unindexed_accesses import AccessTableUpdater
from node.replication.peers.rpc import RpcError
from node.replication.runtime.department_rpc import call_node
from node.replication.storage.scope_schedule import Scope
from node.web.console import subject_sessions
from node.web.health import lateness
from node.web.health.lateness import LatenessMonitor

pytestmark = pytest.mark.slow

TAX = "tax"
CROWD = [f"SYN-{number:06}" for number in range(500_000, 504_000)]


@pytest.fixture(autouse=True)
def poll_explicitly(monkeypatch):
    for component in (UsageIndexer, AccessTableUpdater, CopyDepositor, LatenessMonitor):
        monkeypatch.setattr(component, "run", AsyncMock(return_value=None))


async def exchange(consumer, grant_id, query):
    await consumer.node.certified_barrier(timeout_s=10)
    request = DataRequest(grant_id, PURPOSE, "A-17", query, ("name",), "tester")
    send = consumer.consumer.export if "format" in query else consumer.consumer.exchange
    (await send(request, **({} if "format" in query else {"timeout_s": 30}))).close()


async def read_log(city, person):
    """Return the log, and its exchanges without what changes from one request to the next."""
    await catch_up(city.pair)
    log = await fetch_access_log(city.pair, id_tokens.token(person))
    entries = [each for each in log.entries + log.recent.entries if each.kind == "exchange"]
    return log, [each.model_dump() for each in entries]


async def find_gaps(provider):
    """Return the grants that an access report calls incomplete for now, and for good."""
    found = await provider.access_logs.history.find([ADA])
    return found.unsearched, found.unopened


async def check_openings(department):
    await department.usage_indexer.unindexed.poll()
    await department.health.lateness.poll()
    return [each for each in department.health.lateness.latest.checks if each.name == "openings"]


async def deposit_all(department):
    while await department.provider.depositor.poll() is not None:
        await asyncio.sleep(0.02)


async def report(provider, grant_id, person):
    await provider.node.certified_barrier(timeout_s=10)
    exchange = Report(grant_id=grant_id.hex(), subjects=(person,), application="developer-app")
    await provider.provider.external_authorizer.check(
        get_grant(provider.node.view(), grant_id), exchange
    )


def set_recovery_key(city, name):
    BackupKey.derive(get_recovery_key(name)).save(city.cluster[REGISTRY].folder / "keys")


def test_every_kind_of_access_survives_without_any_background_work(tmp_path):
    async def scenario(city):
        desk, registry = city.nodes[DESK], city.nodes[REGISTRY]
        searches = await create_grant(city.pair, modes=("search",))
        exports = await create_grant(city.pair, modes=("export",))
        limited = await create_grant(city.pair, modes=("lookup",), limits=Limits(size_bytes_max=1))
        external = await _set_up_sample_grant([registry, desk], "external", dataset="reported")
        await city.look_up(ADA)
        await exchange(desk, searches, {"where": {"name": "Ada"}})
        await exchange(desk, searches, {"where": {"name": "Crowd"}})  # a copy of several parts
        await exchange(desk, exports, {"all": True, "format": "csv"})
        with pytest.raises(ExchangeRefused, match="bytes"):
            await city.look_up(ADA, limited)
        await report(registry, bytes.fromhex(external), ADA)

        async def stream():
            entry = Report(grant_id=external, id="1", subjects=(ADA,))
            grant_id = bytes.fromhex(external)
            yield [StreamEntry(1, grant_id, external_exchange_id(grant_id, "1"), entry)]

        assert (await registry.bulk_imports.receipts.import_stream(stream(), actor="x")).accepted
        await services.publish_service(registry)
        calls = await services.grant_service(registry, desk)
        for target, body in ((f"/persons/{ADA}", b""), (f"/persons/{ADA}/notices", b"{}")):
            (await desk.consumer.call(services.build_call(desk, calls, target, body))).close()
        # The bitmaps in a copy refer to the fields of its receipt's version.
        terms = replace(get_grant(desk.node.view(), city.grant_id).request, fields=("born", "name"))
        await _submit(desk, "grant.amend", GrantAmend(city.grant_id, terms), None)
        await _submit(registry, "grant.approve", GrantApprove(city.grant_id, 2), None)
        await city.look_up(ADA)
        await city.publish_index()
        before = [(await read_log(city, each))[1] for each in (ADA, CROWD[-1], CLEO)]
        assert list(map(len, before)) == [8, 1, 0]

        registry = await city.lose_vault(REGISTRY)
        assert await city.publish_index() == 0
        for person, entries in zip((ADA, CROWD[-1], CLEO), before, strict=True):
            log, recovered = await read_log(city, person)
            assert recovered == entries and all(each["proven"] for each in recovered)
            assert not log.is_incomplete and not log.recent.missing
        assert await check_openings(registry) == []
        await city.look_up(ADA)
        assert get_grant(registry.node.view(), city.grant_id).subjects_epoch == 1

    city = RestorablePair(tmp_path)
    with (tmp_path / "residents.csv").open("a") as rows:
        rows.writelines(f"{person},Crowd,,\n" for person in CROWD)
    with services.registry_service() as service:
        service.configure(city.cluster[REGISTRY].folder)
        city.run(scenario)


def test_absent_consumer_delays_only_its_own_receipts(tmp_path):
    async def scenario(city):
        of_tax = await create_grant(Pair(city.nodes[REGISTRY], city.nodes[TAX], city.grant_id))
        await city.look_up(ADA)
        await exchange(city.nodes[TAX], of_tax, {"where": {"id_number": ADA}})
        await city.publish_index()
        await city.stop(TAX)
        registry = await city.lose_vault(REGISTRY)

        # Until the next cutoff, the rebuilt index differs from the published one.
        with pytest.MonkeyPatch.context() as patch:
            cutoff_ms = get_index(registry).index.until_ms
            patch.setattr(registry.usage_indexer, "settled_ms", lambda: cutoff_ms)
            await registry.usage_indexer.poll()
            log, [entry] = await read_log(city, ADA)
            assert log.is_incomplete and (entry["consumer"], entry["proven"]) == (DESK, False)
        [check] = await check_openings(registry)
        assert "still fetching" in check.text and TAX in check.text
        assert await find_gaps(registry) == ({of_tax}, set())

        assert await city.publish_index(is_recounted=False) == 1
        assert await find_gaps(registry) == ({of_tax}, set())
        log, [entry] = await read_log(city, ADA)
        missing = log.providers[0].missing
        assert (entry["consumer"], entry["proven"]) == (DESK, True)
        assert (missing.code, missing.consumers) == ("receipts-pending", [TAX])

        await city.start(TAX)
        await city.wait_until_connected()
        with pytest.MonkeyPatch.context() as patch:  # regained tags must not fail this recount
            cutoff_ms = get_index(registry).index.until_ms
            patch.setattr(registry.usage_indexer, "settled_ms", lambda: cutoff_ms)
            await registry.usage_indexer.poll()
            assert not registry.usage_indexer.recovery.receipts.list_grants()
            await city.wait_for_recount()
            assert (await read_log(city, ADA))[0].providers[0].missing.code == "receipts-pending"
            assert await find_gaps(registry) == ({of_tax}, set())
        assert await city.publish_index() == 0
        assert await find_gaps(registry) == (set(), set())
        log, entries = await read_log(city, ADA)
        assert not log.is_incomplete and [each["consumer"] for each in entries] == [TAX, DESK]

    RestorablePair(tmp_path, others=(TAX,)).run(scenario)


@pytest.mark.parametrize("search", ["report", "log"])
def test_search_is_incomplete_if_tags_return_while_it_runs(tmp_path, search):
    async def search_for_ada(city):
        """Return the number of accesses, and whether that is said to be all."""
        if search == "report":
            found = await city.nodes[REGISTRY].access_logs.history.find([ADA])
            return len(found.accesses), found.is_exhaustive
        log, entries = await read_log(city, ADA)
        return len(entries), not log.recent.missing

    async def scenario(city):
        of_tax = await create_grant(Pair(city.nodes[REGISTRY], city.nodes[TAX], city.grant_id))
        await exchange(city.nodes[TAX], of_tax, {"where": {"id_number": ADA}})
        await city.stop(TAX)
        indexer = (await city.lose_vault(REGISTRY)).usage_indexer
        assert await search_for_ada(city) == (0, False)
        await city.start(TAX)
        await city.wait_until_connected()

        async def update_and_regain(period):
            del indexer.unindexed.update_disclosed
            is_updated = await indexer.unindexed.update_disclosed(period)
            await indexer._retry_lost_tags()
            return is_updated

        indexer.unindexed.update_disclosed = update_and_regain
        assert await search_for_ada(city) == (0, False)
        assert await search_for_ada(city) == (1, True)

    RestorablePair(tmp_path, others=(TAX,)).run(scenario)


def test_copies_follow_the_recovery_key(tmp_path):
    async def scenario(city):
        limited = await create_grant(city.pair, limits=Limits(subjects_max=1))
        await city.look_up(CLEO, limited)
        await city.look_up(ADA)
        set_recovery_key(city, "the next key")
        await deposit_all(city.nodes[REGISTRY])
        set_recovery_key(city, REGISTRY)
        registry = await city.lose_vault(REGISTRY)
        [check] = await check_openings(registry)
        assert "need another recovery key" in check.text and "backup-key" in check.remedy
        assert (await read_log(city, ADA))[0].recent.missing == [REGISTRY]
        await city.look_up(BEN)  # the node serves in the meantime

        set_recovery_key(city, "the next key")
        await registry.usage_indexer._retry_lost_tags()
        log, entries = await read_log(city, ADA)
        assert len(entries) == 1 and not log.recent.missing
        assert get_grant(registry.node.view(), limited).subjects_epoch == 2
        await city.look_up(CLEO, limited)  # she does not count again under the new tag key
        with pytest.raises(ExchangeRefused, match="1 subjects"):
            await city.look_up(BEN, limited)
        assert await city.publish_index() == 0

        (city.cluster[REGISTRY].folder / "keys" / "backup.key").unlink()
        await deposit_all(registry)
        [check] = await check_openings(registry)
        assert "would not survive" in check.text

    RestorablePair(tmp_path).run(scenario)


@pytest.mark.parametrize("fault", ["withheld", "altered"])
def test_log_shows_a_copy_that_is_withheld_or_altered(tmp_path, monkeypatch, fault):
    get_parts = SealedCopyStore.get_parts

    def spoil(store, scope, root):
        [part] = get_parts(store, scope, root)
        return () if fault == "withheld" else (part[:-1] + bytes([part[-1] ^ 1]),)

    async def scenario(city):
        await city.look_up(ADA)
        await city.nodes[DESK].consumer.acknowledger.flush(city.pair.receipts()[0].exchange_id)
        monkeypatch.setattr(SealedCopyStore, "get_parts", spoil)
        await city.lose_vault(REGISTRY)
        assert (await read_log(city, BEN))[0].recent.missing == [REGISTRY]
        assert await city.publish_index() == 1
        [provider] = (await read_log(city, BEN))[0].providers
        assert (provider.missing.code, provider.missing.consumers) == ("receipts-unopened", [DESK])
        assert provider.interrupted is None
        assert await find_gaps(city.nodes[REGISTRY]) == (set(), {city.grant_id})

    RestorablePair(tmp_path).run(scenario)


def test_exchange_in_flight_is_counted_and_is_no_gap(tmp_path, monkeypatch):
    """It is the first under its grant, so only it has used that tag key."""

    async def scenario(city):
        desk, other_id = city.nodes[DESK], await create_grant(city.pair)
        await city.look_up(ADA)
        await desk.consumer.acknowledger.flush(city.pair.receipts()[0].exchange_id)
        with monkeypatch.context() as patch:  # as if the release had never arrived
            patch.setattr(CopyDepositor, "deposit", AsyncMock(return_value=None))
            patch.setattr(Acknowledger, "acknowledge", lambda *_: None)
            await city.look_up(BEN, other_id)
        await city.lose_vault(REGISTRY)
        log, _ = await read_log(city, CLEO)
        assert log.providers[0].interrupted.count == 1 and not log.recent.missing

        assert await city.publish_index() == 1
        log, [entry] = await read_log(city, ADA)
        interrupted = log.providers[0].interrupted
        assert not log.is_incomplete and not log.recent.missing
        assert (interrupted.count, interrupted.consumers) == (1, [DESK])
        assert entry["time_ms"] <= interrupted.from_ms == interrupted.until_ms
        async with Browsers(city.pair, monkeypatch).sign_in(CLEO) as browser:
            page = html.fromstring((await browser.get(subject_sessions.HOME)).text)
        assert "cannot tell whom 1 request" in page.xpath("string(//*[@data-interrupted])")

        # A provider cannot explain an unopened receipt with another one.
        record_id = bytes.fromhex(entry["receipts"][0]["record_id"])
        for claimed in ([], [LostReceipt(city.grant_id, record_id + bytes(2))]):
            monkeypatch.setattr(access_log, "list_lost_receipts", lambda *_, x=claimed, **__: x)
            assert (await read_log(city, CLEO))[0].providers[0].missing.code == "receipts-unopened"

    RestorablePair(tmp_path).run(scenario)


def test_holder_gets_what_it_has_missed_or_lost(tmp_path, monkeypatch):
    async def scenario(city):
        registry = city.nodes[REGISTRY]
        tax = city.nodes[TAX]
        external = await _set_up_sample_grant([registry, tax], "external", dataset="reported")
        await city.stop(TAX)
        with monkeypatch.context() as patch:  # nor does the standby get anything
            patch.setattr(CopyDepositor, "_send_now", AsyncMock())
            await report(registry, bytes.fromhex(external), ADA)
        await city.look_up(ADA)
        await deposit_all(registry)
        monkeypatch.setattr(lateness, "DEPOSIT_OUTAGE_S", 0)
        [check] = await check_openings(registry)
        assert "cannot leave" in check.text and TAX in check.text
        await city.start(TAX)
        await city.lose_vault(DESK)
        await deposit_all(registry)
        assert await check_openings(registry) == []

        await city.lose_vault(REGISTRY)
        assert await city.publish_index() == 0
        assert [each["consumer"] for each in (await read_log(city, ADA))[1]] == [DESK, TAX]

    RestorablePair(tmp_path, others=(TAX,)).run(scenario)


def test_report_survives_although_its_consumer_was_down(tmp_path):
    async def scenario(city):
        parties = [city.nodes[REGISTRY], city.nodes[TAX]]
        external = await _set_up_sample_grant(parties, "external", dataset="reported")
        await city.stop(TAX)
        await report(city.nodes[REGISTRY], bytes.fromhex(external), ADA)
        await city.lose_vault(REGISTRY)
        log, [entry] = await read_log(city, ADA)
        assert entry["consumer"] == TAX and not log.recent.missing

    RestorablePair(tmp_path, others=(TAX,)).run(scenario)


def test_stalling_holder_is_left_alone(tmp_path, monkeypatch):
    load, requests = CopyHolder._load, []

    def return_one_copy(holder, grant, request):
        requests.extend(request.roots[:1])
        return load(holder, grant, replace(request, roots=request.roots[:1]))

    async def scenario(city):
        for _ in range(3):
            await city.look_up(ADA)
        monkeypatch.setattr(CopyHolder, "_load", return_one_copy)
        [check] = await check_openings(await city.lose_vault(REGISTRY))
        assert len(requests) == 1 and "still fetching" in check.text

    RestorablePair(tmp_path).run(scenario)


def test_surviving_node_does_not_wait_for_its_lost_sibling(tmp_path, monkeypatch):
    async def scenario(city):
        await city.start(SECOND)
        await city.wait_until_connected()
        with monkeypatch.context() as patch:
            node_id = city.nodes[REGISTRY].node.identity.node_id
            patch.setattr(Failover, "choose_node", AsyncMock(return_value=node_id))
            await city.look_up(ADA)
        await city.stop(REGISTRY)
        assert await city.publish_index() == 0
        log, [entry] = await read_log(city, ADA)
        assert entry["named_in_request"] and not log.is_incomplete

    RestorablePair(tmp_path, SECOND).run(scenario)


def test_hosted_department_uses_a_third_one_if_its_consumer_shares_the_disk(tmp_path):
    async def scenario(city):
        folder = city.cluster[REGISTRY].folder
        await host_transport(city.pair, folder)
        await city.stop(REGISTRY)
        with (folder / "node.toml").open("a") as settings:
            settings.write('\n[hosted_departments]\ntransport = "lost"\n')
        host = await city.start(REGISTRY)
        await city.wait_until_connected()
        [hosted] = host.hosted_departments
        for consumer in (host, city.nodes[DESK]):
            grant_id = await _set_up_sample_grant([hosted, consumer], "external")
            await report(hosted, bytes.fromhex(grant_id), ADA)

        [hosted] = (await city.lose_vault(REGISTRY)).hosted_departments
        found = await hosted.access_logs.history.find([ADA])
        assert found.is_exhaustive and len(found.accesses) == 2

    RestorablePair(tmp_path).run(scenario)


def test_holder_stores_only_what_a_certified_receipt_accounts_for(tmp_path, monkeypatch):
    async def scenario(city):
        desk, registry, tax = (city.nodes[name] for name in (DESK, REGISTRY, TAX))
        other_id = await create_grant(city.pair)
        await city.look_up(ADA)
        await city.look_up(ADA, other_id)
        await catch_up(city.pair)
        receipt, other = city.pair.receipts()
        record_id = desk.vault.entries.get(receipt.exchange_id).receipt_record
        other_record = desk.vault.entries.get(other.exchange_id).receipt_record
        part = CopyPart(record_id, receipt.subjects_root, 0, bytes(400))

        async def call(request, sender=registry, holder=desk):
            method = DEPOSIT_METHOD if isinstance(request, Deposit) else FETCH_METHOD
            node_id = holder.node.identity.node_id
            response = await call_node(sender.node, node_id, holder.name, method, encode(request))
            return response.code if isinstance(response, RpcError) else "accepted"

        def deposit(**changes):
            return Deposit(city.grant_id, parts=(replace(part, **changes),))

        assert await call(deposit()) == "accepted"
        assert await call(deposit(sealed=bytes(4_000))) == "malformed-request"
        assert await call(deposit(number=1)) == "malformed-request"
        assert await call(deposit(root=os.urandom(32))) == "malformed-request"
        assert await call(deposit(receipt_record=os.urandom(32))) == "not-certified"
        borrowed = deposit(receipt_record=other_record, root=other.subjects_root)
        assert await call(borrowed) == "malformed-request"
        key = SealedKey(os.urandom(32), bytes(60))
        assert await call(Deposit(city.grant_id, ((1, key),))) == "epoch-mismatch"
        assert await call(deposit(), holder=registry) == "not-the-consumer"
        for request in (deposit(), Fetch(city.grant_id, 1)):
            assert await call(request, sender=tax) == "not-the-provider"

        with monkeypatch.context() as patch:
            period = desk.vault.entries.get_scope(receipt.exchange_id).period
            for copy in (HeaderCopy(period, bytes(4_000)), HeaderCopy(period + 2, bytes(400))):
                patch.setattr(CopyDepositor, "deposit", AsyncMock(return_value=copy))
                await city.look_up(ADA)
                root = city.pair.receipts()[-1].subjects_root
                assert not desk.vault.sealed_copies.has_copy(
                    Scope(city.grant_id, copy.period), root
                )

        full = shutil.disk_usage(tmp_path)._replace(free=0)
        monkeypatch.setattr(spool.shutil, "disk_usage", lambda _: full)
        assert await call(deposit(sealed=bytes(401))) != "accepted"
        scope = desk.vault.entries.get_scope(receipt.exchange_id)
        assert desk.vault.sealed_copies.get_parts(scope, part.root) == (part.sealed,)

    RestorablePair(tmp_path, others=(TAX,)).run(scenario)
