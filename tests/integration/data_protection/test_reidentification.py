"""Dictionary attacks: an adversary who knows every identifier tries to re-identify people.

The adversary searches all data that a party receives, combining each identifier with each public
value as a weak pseudonymization scheme would. The tests try only the people that exchanges were
about: if those are not found, a longer list would not help.
"""

import hmac
import logging
import sqlite3
from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec
import pytest
import structlog
from support import id_tokens
from support.canaries import find_needles, iter_stored_data, make_needles
from support.forensics import list_exchanges
from support.node_pair import PURPOSE, Pair, create_grant, exchange_for_case, run
from support.residents import ADA, CLEO, EVE
from support.subject_portal import enable_portal, fetch_access_log, get_portal_grant
from support.usage_indexes import (
    EVERY_SECOND,
    collect_openings,
    exchange_about,
    get_index,
    publish_index,
)

from contracts.exchanges import Role, commitment, encode_actor
from contracts.grants import get_subject_tag_key
from contracts.subjects import get_proven_tag
from contracts.usage_index_proofs import OpenedTags
from ledger.codec import encode
from ledger.vrf import PROOF_BYTES, VrfKey
from node.admin.server.source_monitor import find_source_errors, published_fields
from node.gateway.exchange.consumer.client import DataRequest, encode_query
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.vault.entries import ConsumerEntry, ProviderEntry
from node.privacy.usage_index.builder import IndexBuilder, SharedTags
from node.replication.peers.rpc import RpcError
from node.replication.storage.leveldb import LedgerStore
from node.system.threads import in_thread
from node.web.handlers import my_data
from node.web.handlers.context import DepartmentContext

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling")]


CASE, OFFICIAL = "planted case 17", "planted official"


def nested_values(value: object) -> Iterator[bytes]:
    """Collect all strings and bytes in a value, including inside encoded values."""
    if isinstance(value, str):
        yield value.encode()
    elif isinstance(value, bytes):
        yield value
        with suppress(msgspec.DecodeError, ValueError):
            if not isinstance(decoded := msgspec.msgpack.decode(value), int):
                yield from nested_values(decoded)
    elif isinstance(value, dict | list):
        for each in [*value, *value.values()] if isinstance(value, dict) else value:
            yield from nested_values(each)


def public_values(store: LedgerStore) -> set[bytes]:
    """Collect every id, key, digest and string on a member's ledger."""
    found: set[bytes] = set()
    for key, value in store.scan(b"", b"\xff" * 8):
        found.update((key[1:33], *nested_values(value)))
    return {each for each in found if 0 < len(each) <= 64}


def guesses(person: str, ledger_id: bytes, public: Collection[bytes]) -> Iterator[bytes]:
    """Compute every value that the adversary can derive from an identifier and public values."""
    name = person.encode()
    query = encode_query({"where": {"id_number": person}})
    blinded: tuple[tuple[Role, bytes], ...] = (
        ("subject", name),
        ("request", encode((("name",), query))),
        ("case", CASE.encode()),
        ("actor", encode_actor("named", OFFICIAL)),
    )
    for value in public:
        yield from (sha256(name + value).digest(), sha256(value + name).digest())
        yield from (hmac.digest(value, name, "sha256"), hmac.digest(name, value, "sha256"))
        if len(value) == 32:
            for role, content in blinded:
                yield commitment(ledger_id, role=role, blinding=value, content=content)


def test_member_with_all_identifiers_cannot_reidentify_anyone(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Searches its store and Raft log, both parties' disks, and every node's log output."""
    caplog.set_level(logging.DEBUG)
    public: set[bytes] = set()
    secret: set[bytes] = set()
    ledger_id = b""

    async def scenario(pair: Pair) -> None:
        nonlocal ledger_id
        await enable_portal(pair)
        for person in (ADA, ADA, CLEO):
            await exchange_for_case(pair, person, case=CASE, official=OFFICIAL)
        where = {"where": {"id_number": ADA}}
        again = DataRequest(pair.grant_id, PURPOSE, CASE, where, None, "app", OFFICIAL)
        for _ in range(2):
            (await pair.consumer.consumer.exchange(again, timeout_s=10.0)).close()
        for people_asked in ([ADA, CLEO], [CLEO, ADA]):
            (await pair.exchange({"id_number": {"in": people_asked}})).close()
        other = DataRequest(pair.grant_id, "dpv:Marketing", CASE, where, None, "app")
        with pytest.raises(ExchangeRefused, match="purpose-mismatch"):
            await pair.consumer.consumer.exchange(other, timeout_s=10.0)
        await publish_index(pair)
        await fetch_access_log(pair, id_tokens.token(ADA))
        receipts = pair.receipts()
        entry = pair.consumer.vault.entries.get(receipts[0].exchange_id)
        assert isinstance(entry, ConsumerEntry)
        secret.add(entry.case_blinding)
        digests = [
            each for item in receipts for each in nested_values(encode(item)) if len(each) == 32
        ]
        assert len(set(digests)) == len(digests), "no two receipts have anything in common"
        [member] = pair.others
        async for _ in member.node.events.heights(-1, certified=True):
            if member.node.events.height >= pair.provider.node.events.height:
                break
        ledger_id = member.node.ledger_id
        public.update(public_values(member.node.store))
        assert {ledger_id, pair.grant_id, receipts[0].exchange_id} <= public

    with structlog.testing.capture_logs() as lines:
        run(tmp_path, scenario, settings=EVERY_SECOND, others=("tax-office",))
    plain = make_needles([ADA, CLEO, CASE, OFFICIAL])
    tried = {each for person in (ADA, CLEO) for each in guesses(person, ledger_id, public)}
    assert find_needles(iter_stored_data(tmp_path / "tax-office"), tried)[1] == []
    assert find_needles(iter_stored_data(tmp_path, without=["residents.db"]), plain)[1] == []
    seeds = [VrfKey(each).public_key for each in public if len(each) == 32]
    assert public.isdisjoint(seeds), "no key of tags has a public seed"
    logged = "\n".join((*map(repr, lines), caplog.text)).encode()
    assert find_needles(iter([("logs", logged)]), plain)[1] == []
    with_help = {*guesses(ADA, ledger_id, secret)}
    assert find_needles(iter_stored_data(tmp_path / "tax-office"), with_help)[1], (
        "a secret of the consumer helps"
    )


def tags_known_to(department: DepartmentContext, grant_id: bytes) -> set[bytes]:
    """Return the tags that a consumer can link to the people it queried."""
    key, found = get_subject_tag_key(department.node.view(), grant_id, 1), set()
    for _, entry in list_exchanges(department.vault):
        if isinstance(entry, ConsumerEntry) and entry.grant_id == grant_id and entry.subjects:
            assert key is not None and len(entry.subjects.proofs) == PROOF_BYTES
            for person in (ADA, CLEO):
                found.add(get_proven_tag(key, grant_id, person, entry.subjects.proofs))
    return {each for each in found if each is not None}


def test_recounting_department_recognizes_only_subjects_it_queried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The department retains every tag it receives.

    It receives none once another department has confirmed the index. A portal, which has shown tags
    to data subjects, is the last in line to recount.
    """

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        [office] = pair.others
        taxed = Pair(
            pair.provider, office, await create_grant(Pair(pair.provider, office, pair.grant_id))
        )
        await exchange_for_case(taxed, ADA, case="tax")
        for person in (ADA, CLEO):
            await exchange_for_case(pair, person, case="desk")
        receipts = pair.receipts()
        kept: dict[bytes, OpenedTags | None] = {}
        honest = IndexBuilder.collect_openings

        def keeping(
            self: IndexBuilder, provider: str, *about: Any, **options: Any
        ) -> list[SharedTags | None]:
            shown = honest(self, provider, *about, **options)
            if self is office.usage_indexer._builder:
                assert not any(each and each.named for each in shown), "only siblings learn that"
                opened = [each and each.opening for each in shown]
                kept.update(zip([each.exchange_id for each in about[1]], opened, strict=True))
            return shown

        monkeypatch.setattr(IndexBuilder, "collect_openings", keeping)
        await publish_index(pair)
        while not kept:
            # Creates the block that selects the recounting department.
            await exchange_about(pair, EVE)
            await office.usage_indexer.poll()
        known = get_index(office)
        assert known is not None and known.confirmed == ("tax-office",)
        own = tags_known_to(office, taxed.grant_id)
        assert len(own) == 1
        shown = [kept[each.exchange_id] for each in receipts]
        assert None not in shown
        recognized = [bool(own & set(each.tags)) for each in shown if each is not None]
        assert recognized == [True, False, False], "under another grant she has another tag"
        async for _ in pair.provider.node.events.heights(-1, certified=True):
            newest = get_index(pair.provider)
            if newest is not None and newest.confirmed:
                break
        with pytest.raises(RpcError, match="not-the-recounter"):
            await collect_openings(pair.consumer, known.index.period, receipts)

    run(tmp_path, scenario, settings=EVERY_SECOND, others=("tax-office",))


def test_lookup_reveals_neither_subject_of_anonymous_row_nor_result_size(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        (await pair.exchange({"registered": True})).close()
        for _ in range(5):
            await exchange_for_case(pair, ADA, case="A-17")
        nameless, *named = [each.exchange_id for each in pair.receipts()]
        await publish_index(pair)
        asked: list[bytes] = []
        honest = my_data._fetch_consumer_details

        async def told(
            department: DepartmentContext, id_token: str, consumer: str, wanted: Any
        ) -> Any:
            asked.extend(wanted)
            return await honest(department, id_token, consumer, wanted)

        monkeypatch.setattr(my_data, "_fetch_consumer_details", told)
        shown = await fetch_access_log(pair, id_tokens.token(ADA))
        in_list = {receipt.exchange_id for each in shown.entries for receipt in each.receipts}
        assert nameless.hex() in in_list
        assert sorted(asked) == sorted(named)
        assert (await fetch_access_log(pair, id_tokens.token("SYN-9999"))).entries == []
        much, nothing = pair.receipts()[-2:]
        sizes = [(each.rows, each.size_bytes, each.subjects) for each in (much, nothing)]
        assert sizes == [(10, 50_000, 10)] * 2
        assert get_portal_grant(pair).exchanges == 2
        kept = [entry.grant_id for _, entry in list_exchanges(pair.consumer.vault)]
        assert get_portal_grant(pair).grant_id not in kept, (
            "the portal has no list of those who looked"
        )

    run(tmp_path, scenario, settings=EVERY_SECOND)


@pytest.mark.slow
def test_deferred_accesses_are_hidden_from_index_and_recount(
    tmp_path: Path,
) -> None:
    async def scenario(pair: Pair) -> None:
        await exchange_for_case(pair, ADA, case="open")
        ends_ms = pair.provider.node.ledger_clock.now_ms() + 86_400_000
        deferred = await create_grant(pair, disclosure="deferred", deferred_until_ms=ends_ms)
        await exchange_for_case(pair, ADA, case="an investigation", by=deferred)
        known, secret = pair.receipts()
        index = await publish_index(pair)
        assert index.index.unopened == 0
        entry = pair.provider.vault.entries.get(secret.exchange_id)
        assert isinstance(entry, ProviderEntry) and [len(each.tags) for each in entry.subjects] == [
            1
        ]
        stores = pair.provider.usage_indexer._stores
        with stores.open(stores.list_ids()[0]) as store:
            content = b"".join(b"".join(each) for each in store.scan(b""))
        assert pair.grant_id in content
        assert deferred not in content and entry.subjects[0].tags[0] not in content
        await exchange_about(pair, EVE)  # creates the block that selects the recounting department
        shown = await collect_openings(pair.consumer, index.index.period, [secret, known])
        assert [each is None for each in shown] == [True, False]

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_row_violating_schema_does_not_leak_into_logs_or_alarms(tmp_path: Path) -> None:
    def broken(folder: Path) -> None:
        with closing(sqlite3.connect(folder / "registry" / "residents.db")) as database, database:
            database.execute("UPDATE residents SET registered = 'often' WHERE id_number = ?", [ADA])

    async def scenario(pair: Pair) -> None:
        assert await pair.refused({"id_number": ADA}) == "source-invalid-data"
        await pair.wait_for_void()
        source = pair.provider.sources.for_dataset("residents")
        assert source is not None
        fields = published_fields(pair.provider.node.view(), "registry", "residents")
        [alarm] = await in_thread(find_source_errors, "residents", source, fields)
        assert "registered" in str(alarm) and ADA not in str(alarm)

    with structlog.testing.capture_logs() as lines:
        run(tmp_path, scenario, prepare=broken)
    [line] = [each for each in lines if each["event"] == "source returned invalid data"]
    assert "registered" in line["error"] and ADA not in repr(lines)
