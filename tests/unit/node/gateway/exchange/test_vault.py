"""`vault`: encryption at rest, subject tags and field usage."""

import asyncio
import shutil
from contextlib import closing, nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest
from support.forensics import list_exchanges

from contracts.subjects import subject_tag, tag_proof
from ledger.vrf import VrfKey
from node.errors import StoreInUse, StoreMissing, Unavailable
from node.gateway.exchange.vault import Vault, open_vault
from node.gateway.exchange.vault.entries import (
    ConsumerEntry,
    Entry,
    IndexedAttribute,
    ProviderEntry,
)
from node.gateway.exchange.vault.grant_usage import FieldUsage
from node.gateway.exchange.vault.journals import PendingEntry, UnfinishedExchange
from node.gateway.exchange.vault.subject_counts import SubjectLimitExceeded
from node.gateway.exchange.vault.subjects import SubjectTag, TagKey
from node.replication.credentials.identity import create_identity
from node.replication.replica.errors import StoreCorrupt
from node.replication.storage import group_commit
from node.replication.storage.scoped_store import ScopedStore
from node.system.active_alarms import Alarms

SEED = bytes(range(32))
KEY = TagKey(b"g" * 32, 1, VrfKey(SEED), 7)
OTHER_KEY = TagKey(b"g" * 32, 1, VrfKey(bytes(32)), 7)
"""A second key of the same epoch, as on a successor ledger that lost the first key's record."""


async def store_tag_key(vault: Vault) -> None:
    await vault.subjects.put_tag_key(KEY.prover.public_key, SEED, scope=KEY.scope)


def provider_entry(query: bytes = b"{}", *fields: str) -> ProviderEntry:
    """Build the entry of an exchange that this node served."""
    return ProviderEntry(b"g" * 32, bytes(32), bytes(32), query, fields, (), bytes(32), 0)


def store_entries(vault: Vault, entries: dict[bytes, Entry], period: int = 7) -> None:

    async def scenario() -> None:
        for exchange_id, entry in entries.items():
            await vault.entries.put(exchange_id, entry, period=period)

    asyncio.run(scenario())


def test_entries_survive_reopening_and_are_encrypted_at_rest(tmp_path: Path) -> None:
    identity = create_identity(tmp_path / "keys")
    vault = Vault(tmp_path / "vault", identity)
    asyncio.run(store_tag_key(vault))
    proved = vault.subjects.tag(KEY, ["SYN-1", "SYN-2"], proofs=True)
    store_entries(vault, {b"\x01" * 32: provider_entry(b"planted personal string")})
    with pytest.raises(StoreInUse):
        Vault(tmp_path / "vault", identity)
    vault.close()
    content = b"".join(path.read_bytes() for path in (tmp_path / "vault").rglob("*.*"))
    for secret in (b"planted personal string", b"SYN-1", SEED, *proved[0], *proved[1]):
        assert secret not in content
    again = Vault(tmp_path / "vault", identity)
    assert again.entries.get(b"\x01" * 32) == provider_entry(b"planted personal string")
    assert again.entries.get(b"\x02" * 32) is None
    assert (
        again.subjects.get_tag_key(KEY.prover.public_key) == SEED
        and again.subjects.get_tag_key(bytes(32)) is None
    )
    assert again.subjects.get_tag_proof(KEY.prover.public_key, "SYN-1") == proved[0].proof
    again.close()


def test_subjects_are_counted_per_period_against_current_limit(tmp_path: Path) -> None:
    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))

    def tags(key: TagKey, *people: str, most: int, proofs: bool = False) -> int:
        return len(vault.subjects.tag(key, people, proofs=proofs, subjects_max=most))

    assert tags(KEY, "SYN-1", "SYN-2", most=2) == 2
    with pytest.raises(SubjectLimitExceeded, match="allows 2 subjects per period$"):
        tags(KEY, "SYN-2", "SYN-3", most=2)
    assert tags(KEY, "SYN-2", most=2, proofs=True) == 1
    with pytest.raises(SubjectLimitExceeded, match="allows 1 subjects per period$"):
        tags(KEY, "SYN-2", most=1)
    assert tags(KEY, most=1) == 0
    next_key = TagKey(KEY.grant_id, 2, OTHER_KEY.prover, KEY.period)
    with pytest.raises(SubjectLimitExceeded):
        tags(next_key, "SYN-4", most=2)
    next_period = TagKey(KEY.grant_id, 3, OTHER_KEY.prover, KEY.period + 1)
    assert tags(next_period, "SYN-1", "SYN-4", most=2) == 2
    vault.close()


@pytest.mark.parametrize("has_receipt", [False, True])
@pytest.mark.parametrize("order", [(b"a", b"b"), (b"b", b"a")])
def test_subject_is_refunded_only_if_none_of_its_exchanges_has_a_receipt(
    tmp_path: Path, order: tuple[bytes, bytes], has_receipt: bool
) -> None:
    with closing(Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))) as vault:
        asyncio.run(store_tag_key(vault))
        vault.subjects.tag(KEY, ["earlier"], proofs=True, subjects_max=9)
        people = ["earlier", "shared", "own"]
        vault.subjects.tag(KEY, people, proofs=True, subjects_max=9, exchange_id=b"a")
        vault.subjects.tag(KEY, ["shared"], proofs=True, subjects_max=9, exchange_id=b"b")
        for exchange_id in order:
            if has_receipt and exchange_id == b"b":
                vault.subjects.confirm(exchange_id)
            else:
                asyncio.run(vault.subjects.refund(exchange_id))
        kept = [
            each for each in people if vault.subjects.get_tag_proof(KEY.prover.public_key, each)
        ]
        assert kept == (["earlier", "shared"] if has_receipt else ["earlier"])
        vault.subjects.tag(KEY, ["new"], proofs=False, subjects_max=len(kept) + 1)
        with pytest.raises(SubjectLimitExceeded):
            vault.subjects.tag(KEY, ["own"], proofs=False, subjects_max=len(kept) + 1)


def test_tags_and_their_count_are_fsynced_together_with_the_batch_of_receipts(
    tmp_path: Path,
) -> None:
    identity, people = create_identity(tmp_path / "keys"), [f"SYN-{n}" for n in range(20)]
    measure_fsync = Mock(side_effect=nullcontext)
    vault = Vault(tmp_path / "vault", identity, measure_fsync=measure_fsync)
    asyncio.run(store_tag_key(vault))
    measure_fsync.reset_mock()

    async def serve_lookups() -> list[SubjectTag]:
        tags = [
            vault.subjects.tag(KEY, [person], proofs=True, subjects_max=99)[0] for person in people
        ]
        await vault.exchange_journal.begin(
            [PendingEntry(b"\x01" * 32, None, provider_entry(), KEY.period)]
        )
        return tags

    tags = asyncio.run(serve_lookups())
    assert measure_fsync.call_count == 1
    shutil.copytree(tmp_path / "vault", tmp_path / "after-crash")
    vault.close()
    with closing(Vault(tmp_path / "after-crash", identity)) as restarted:
        proofs = [
            restarted.subjects.get_tag_proof(KEY.prover.public_key, person) for person in people
        ]
        assert proofs == [tag.proof for tag in tags]
        restarted.subjects.tag(KEY, people, proofs=False, subjects_max=len(people))
        with pytest.raises(SubjectLimitExceeded):
            restarted.subjects.tag(KEY, ["SYN-new"], proofs=False, subjects_max=len(people))


def test_tag_is_stable_and_proof_is_computed_on_demand(tmp_path: Path) -> None:
    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))
    asyncio.run(store_tag_key(vault))
    [plain] = vault.subjects.tag(KEY, ["SYN-1"], proofs=False)
    assert plain == (subject_tag(KEY.prover, KEY.grant_id, "SYN-1"), b"")
    assert vault.subjects.get_tag_proof(KEY.prover.public_key, "SYN-1") is None
    [proved] = vault.subjects.tag(KEY, ["SYN-1"], proofs=True)
    assert proved == (plain.tag, tag_proof(KEY.prover, KEY.grant_id, "SYN-1"))
    [other] = vault.subjects.tag(OTHER_KEY, ["SYN-1"], proofs=False)
    assert other.tag == subject_tag(OTHER_KEY.prover, KEY.grant_id, "SYN-1") != plain.tag
    vault.close()


def test_listing_returns_only_provider_and_consumer_entries(tmp_path: Path) -> None:
    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))
    received = ConsumerEntry(
        b"g" * 32, bytes(32), "A-17", bytes(32), "app", "P-1", bytes(32), b"{}", ("name",)
    )
    store_entries(
        vault,
        {b"\x01" * 32: provider_entry(), b"\x02" * 32: received, b"\x03" * 32: provider_entry()},
    )
    vault.subjects.tag(KEY, ["SYN-1"], proofs=True)
    contents = [provider_entry(), received, provider_entry()]
    ids = [bytes([number]) * 32 for number in (1, 2, 3)]
    assert list_exchanges(vault) == list(zip(ids, contents, strict=True))
    roles: dict[IndexedAttribute, str] = {"case": "A-17", "actor": "P-1"}
    for role, value in roles.items():
        assert list(vault.entries.find_requests(role, value)) == [(b"\x02" * 32, received)]
        assert list(vault.entries.find_requests(role, "A-1")) == []
    vault.close()


def test_listing_after_cursor_skips_earlier_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))
    entry = ConsumerEntry(
        b"g" * 32, bytes(32), "A-17", bytes(32), "a", "P", bytes(32), b"{}", ("b",)
    )
    store_entries(vault, {bytes([number]) * 32: entry for number in range(50)})
    read: list[bytes] = []
    get = vault.entries.get
    monkeypatch.setattr(vault.entries, "get", lambda name: read.append(name) or get(name))
    found = [name for name, _ in vault.entries.find_requests("case", "A-17", after=b"\x2e" * 32)]
    assert found == read == [bytes([number]) * 32 for number in (47, 48, 49)]
    vault.close()


def pending_entry(number: int, *fields: str) -> PendingEntry:
    """Build a pending exchange that requests `fields`."""
    entry = provider_entry(b"{}", *fields)
    unfinished = UnfinishedExchange(entry.grant_id, 0)
    return PendingEntry(bytes([number]) * 32, unfinished, entry, 7, 1_000 * number)


async def begin_exchanges(vault: Vault, *exchanges: PendingEntry) -> None:
    await vault.exchange_journal.begin(exchanges)


def test_first_request_for_each_field_of_grant_is_stored(tmp_path: Path) -> None:
    grant_id = b"g" * 32
    identity = create_identity(tmp_path / "keys")
    vault = Vault(tmp_path / "vault", identity)
    assert vault.field_usage.get(grant_id) is None
    asyncio.run(begin_exchanges(vault, pending_entry(1, "name"), pending_entry(2, "name", "born")))
    vault.close()
    again = Vault(tmp_path / "vault", identity)
    asyncio.run(begin_exchanges(again, pending_entry(3, "born"), pending_entry(4, "income")))
    first = {"name": (1_000, 0), "born": (2_000, 1), "income": (4_000, 3)}
    assert again.field_usage.get(grant_id) == FieldUsage(4, first)
    assert again.field_usage.get(b"h" * 32) is None
    again.close()


def test_field_usage_is_stored_with_next_request_after_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise Unavailable("the disk is full")

    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))
    with monkeypatch.context() as patched, pytest.raises(Unavailable):
        patched.setattr(vault._storage.writer, "_write", full)
        asyncio.run(begin_exchanges(vault, pending_entry(1, "name")))
    asyncio.run(begin_exchanges(vault, pending_entry(2, "name")))
    assert vault.field_usage.get(b"g" * 32) == FieldUsage(1, {"name": (2_000, 0)})
    vault.close()


def test_another_node_cannot_decrypt_vault(tmp_path: Path) -> None:
    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "one"))
    store_entries(vault, {b"\x01" * 32: provider_entry()})
    vault.close()
    other = Vault(tmp_path / "vault", create_identity(tmp_path / "two"))
    with pytest.raises(StoreCorrupt, match="another key"):
        other.entries.get(b"\x01" * 32)
    other.close()


def test_missing_vault_is_not_silently_recreated(tmp_path: Path) -> None:
    """An unmounted disk must not reset the counts of data subjects."""
    keys, path = tmp_path / "keys", tmp_path / "vault"
    identity, alarms = create_identity(keys), Alarms()
    vault = open_vault(path, identity, keys=keys, alarms=alarms)
    vault.subjects.tag(KEY, ["SYN-1"], proofs=True)
    vault.close()
    path.rename(tmp_path / "elsewhere")
    with pytest.raises(StoreMissing, match=str(path)) as raised:
        open_vault(path, identity, keys=keys, alarms=alarms)
    assert "mounted" in raised.value.remedy and "empty directory" in raised.value.remedy
    path.mkdir()
    open_vault(path, identity, keys=keys, alarms=alarms).close()


def test_search_spans_periods_and_expired_exchange_ids_stay_used(tmp_path: Path) -> None:
    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))
    entry = ConsumerEntry(b"g" * 32, b"", "A-17", b"", "app", "P-1", b"", b"{}", ())
    first, second, third = (bytes([number]) * 32 for number in range(3))
    store_entries(vault, {second: entry}, period=7)
    store_entries(vault, {first: entry, third: entry}, period=8)
    assert [each for each, _ in vault.entries.find_requests("case", "A-17")] == [
        first,
        second,
        third,
    ]
    vault.scopes.destroy(KEY.scope)
    store_entries(vault, {second: entry}, period=7)
    assert [each for each, _ in vault.entries.find_requests("case", "A-17")] == [first, third]
    assert (
        vault.entries.get(second) is None
        and vault.entries.is_known(second)
        and vault.entries.has_expired(second)
    )
    assert not vault.entries.has_expired(first)
    vault.close()


@pytest.mark.parametrize("is_deferred_before_closing", [True, False])
def test_closed_vault_makes_no_deferred_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_deferred_before_closing: bool
) -> None:
    """A node that has failed closes its vault without flushing it."""
    write = Mock()
    monkeypatch.setattr(ScopedStore, "write", write)
    monkeypatch.setattr(group_commit, "DEFERRED_WRITE_DELAY_S", 0)
    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))

    async def scenario() -> None:
        if is_deferred_before_closing:
            vault.exchange_journal.end(b"\x01" * 32)
        vault.close()
        vault.exchange_journal.end(b"\x02" * 32)
        await asyncio.sleep(0.001)  # timers fire in order, so the vault's would come first
        await vault.flush()

    asyncio.run(scenario())
    write.assert_not_called()
