"""`node.exchange.vault`: nothing readable at rest, and tags that are kept."""

import asyncio
from pathlib import Path

import pytest

from contracts.subjects import subject_tag, tag_proof
from ledger.vrf import VrfKey
from node.credentials.identity import create_identity
from node.errors import StoreInUse, StoreMissing, Unavailable
from node.exchange.vault import (
    ConsumerEntry,
    Entry,
    FieldUsage,
    IndexedAttribute,
    PendingEntry,
    ProviderEntry,
    SubjectsExhausted,
    TagKey,
    UnfinishedExchange,
    Vault,
    open_vault,
)
from node.replica.errors import StoreCorrupt
from node.system.alarms import Alarms

SEED = bytes(range(32))
KEY = TagKey(b"g" * 32, 1, VrfKey(SEED))
OTHER = TagKey(b"g" * 32, 1, VrfKey(bytes(32)))
"""Of the same epoch, as after a ledger was continued that had lost the first key's record."""


async def keep_key(vault: Vault) -> None:
    """Keeps the key of the subject tags."""
    await vault.put_tag_key(KEY.prover.public_key, SEED)


def provided(query: bytes = b"{}", *fields: str) -> ProviderEntry:
    """An entry of an exchange that this node provided."""
    return ProviderEntry(b"g" * 32, bytes(32), bytes(32), query, fields, (), bytes(32), 0)


def keep(vault: Vault, entries: dict[bytes, Entry]) -> None:
    """Keeps the entries of these exchanges."""

    async def scene() -> None:
        for exchange_id, entry in entries.items():
            await vault.put_entry(exchange_id, entry)

    asyncio.run(scene())


def test_entries_come_back_and_cannot_be_read_from_the_files(tmp_path: Path) -> None:
    identity = create_identity(tmp_path / "keys")
    vault = Vault(tmp_path / "vault", identity)
    keep(vault, {b"\x01" * 32: provided(b"planted personal string")})
    asyncio.run(keep_key(vault))
    proved = vault.tag_subjects(KEY, ["SYN-1", "SYN-2"], proofs=True)
    with pytest.raises(StoreInUse):
        Vault(tmp_path / "vault", identity)
    vault.close()
    content = b"".join(path.read_bytes() for path in (tmp_path / "vault").iterdir())
    for secret in (b"planted personal string", b"SYN-1", SEED, *proved[0], *proved[1]):
        assert secret not in content
    again = Vault(tmp_path / "vault", identity)
    assert again.get(b"\x01" * 32) == provided(b"planted personal string")
    assert again.get(b"\x02" * 32) is None
    assert again.get_tag_key(KEY.prover.public_key) == SEED and again.get_tag_key(bytes(32)) is None
    assert again.get_tag_proof(KEY.prover.public_key, "SYN-1") == proved[0].proof
    again.close()


def test_subjects_are_counted_over_a_grants_life_against_the_limit_of_now(tmp_path: Path) -> None:
    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))

    def tags(key: TagKey, *people: str, most: int, proofs: bool = False) -> int:
        return len(vault.tag_subjects(key, people, proofs=proofs, subjects_max=most))

    assert tags(KEY, "SYN-1", "SYN-2", most=2) == 2
    with pytest.raises(SubjectsExhausted, match="allows 2 subjects in all$"):
        tags(KEY, "SYN-2", "SYN-3", most=2)
    assert tags(KEY, "SYN-2", most=2, proofs=True) == 1
    with pytest.raises(SubjectsExhausted, match="allows 1 subjects in all$"):
        tags(KEY, "SYN-2", most=1)
    assert tags(KEY, most=1) == 0
    assert tags(KEY, "SYN-3", most=0) == 1
    with pytest.raises(SubjectsExhausted, match="allows 2 subjects in all$"):
        tags(KEY, "SYN-1", most=2)
    assert tags(OTHER, "SYN-1", "SYN-4", most=2) == 2
    vault.close()


def test_a_tag_is_computed_once_and_its_proof_when_somebody_wants_it(tmp_path: Path) -> None:
    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))
    [plain] = vault.tag_subjects(KEY, ["SYN-1"], proofs=False)
    assert plain == (subject_tag(KEY.prover, KEY.grant_id, "SYN-1"), b"")
    assert vault.get_tag_proof(KEY.prover.public_key, "SYN-1") is None
    [proved] = vault.tag_subjects(KEY, ["SYN-1"], proofs=True)
    assert proved == (plain.tag, tag_proof(KEY.prover, KEY.grant_id, "SYN-1"))
    [other] = vault.tag_subjects(OTHER, ["SYN-1"], proofs=False)
    assert other.tag == subject_tag(OTHER.prover, KEY.grant_id, "SYN-1") != plain.tag
    vault.close()


def test_the_exchanges_of_both_sides_are_listed_and_nothing_else(tmp_path: Path) -> None:
    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))
    received = ConsumerEntry(
        b"g" * 32, bytes(32), "A-17", bytes(32), "app", "P-1", bytes(32), b"{}", ("name",)
    )
    keep(vault, {b"\x01" * 32: provided(), b"\x02" * 32: received, b"\x03" * 32: provided()})
    vault.tag_subjects(KEY, ["SYN-1"], proofs=True)
    contents = [provided(), received, provided()]
    ids = [bytes([number]) * 32 for number in (1, 2, 3)]
    assert list(vault.exchanges()) == list(zip(ids, contents, strict=True))
    roles: dict[IndexedAttribute, str] = {"case": "A-17", "actor": "P-1"}
    for role, value in roles.items():
        assert list(vault.find_requests(role, value)) == [(b"\x02" * 32, received)]
        assert list(vault.find_requests(role, "A-1")) == []
    vault.close()


def test_exchanges_are_listed_from_any_place_without_those_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))
    entry = ConsumerEntry(
        b"g" * 32, bytes(32), "A-17", bytes(32), "a", "P", bytes(32), b"{}", ("b",)
    )
    keep(vault, {bytes([number]) * 32: entry for number in range(50)})
    read: list[bytes] = []
    get = vault.get
    monkeypatch.setattr(vault, "get", lambda name: read.append(name) or get(name))
    found = [name for name, _ in vault.find_requests("case", "A-17", after=b"\x2e" * 32)]
    assert found == read == [bytes([number]) * 32 for number in (47, 48, 49)]
    vault.close()


def begun(number: int, *fields: str) -> PendingEntry:
    """An exchange that asks for these fields."""
    entry = provided(b"{}", *fields)
    unfinished = UnfinishedExchange(entry.grant_id, 0)
    return PendingEntry(bytes([number]) * 32, unfinished, entry, 1_000 * number)


async def begin(vault: Vault, *exchanges: PendingEntry) -> None:
    """Keeps exchanges that are under way."""
    await vault.begin(exchanges)


def test_the_first_request_for_each_field_of_a_grant_is_kept(tmp_path: Path) -> None:
    grant_id = b"g" * 32
    identity = create_identity(tmp_path / "keys")
    vault = Vault(tmp_path / "vault", identity)
    assert vault.get_field_usage(grant_id) is None
    asyncio.run(begin(vault, begun(1, "name"), begun(2, "name", "born")))
    vault.close()
    again = Vault(tmp_path / "vault", identity)
    asyncio.run(begin(again, begun(3, "born"), begun(4, "income")))
    first = {"name": (1_000, 0), "born": (2_000, 1), "income": (4_000, 3)}
    assert again.get_field_usage(grant_id) == FieldUsage(4, first)
    assert again.get_field_usage(b"h" * 32) is None
    again.close()


def test_a_field_is_kept_with_the_next_request_if_the_disk_was_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise Unavailable("the disk is full")

    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "keys"))
    with monkeypatch.context() as patched, pytest.raises(Unavailable):
        patched.setattr(vault._writer, "_write", full)
        asyncio.run(begin(vault, begun(1, "name")))
    asyncio.run(begin(vault, begun(2, "name")))
    assert vault.get_field_usage(b"g" * 32) == FieldUsage(1, {"name": (2_000, 0)})
    vault.close()


def test_another_node_cannot_read_it(tmp_path: Path) -> None:
    vault = Vault(tmp_path / "vault", create_identity(tmp_path / "one"))
    keep(vault, {b"\x01" * 32: provided()})
    vault.close()
    other = Vault(tmp_path / "vault", create_identity(tmp_path / "two"))
    with pytest.raises(StoreCorrupt, match="another key"):
        other.get(b"\x01" * 32)
    other.close()


def test_a_vault_that_was_there_is_not_begun_anew_unasked(tmp_path: Path) -> None:
    """As where its disk is not mounted: limits of data subjects would count anew."""
    keys, path = tmp_path / "keys", tmp_path / "vault"
    identity, alarms = create_identity(keys), Alarms()
    vault = open_vault(path, identity, keys=keys, alarms=alarms)
    vault.tag_subjects(KEY, ["SYN-1"], proofs=True)
    vault.close()
    path.rename(tmp_path / "elsewhere")
    with pytest.raises(StoreMissing, match=str(path)) as raised:
        open_vault(path, identity, keys=keys, alarms=alarms)
    assert "mounted" in raised.value.remedy and "empty directory" in raised.value.remedy
    path.mkdir()
    open_vault(path, identity, keys=keys, alarms=alarms).close()
