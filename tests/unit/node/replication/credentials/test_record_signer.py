"""`record_signer`: idempotent record creation, including across restarts."""

from pathlib import Path

import pytest
from support.factories import START_MS

from contracts.grants import GrantApprove, GrantDecision
from contracts.state import setting_key
from ledger import store_keys
from ledger.records import DOCUMENT_BYTES_MAX
from ledger.signatures import is_valid_signature
from node.replication.credentials.identity import Identity, create_identity
from node.replication.credentials.record_signer import (
    CACHE_BYTES_MAX,
    VALID_MS,
    WINDOW_CACHE_TTL_MS,
    IdempotencyKeyReused,
    RecordSigner,
    UnsignedRecord,
)


class _Store:
    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)


class _Clock:
    def __init__(self) -> None:
        self.time_ms = START_MS

    def now_ms(self) -> int:
        return self.time_ms


def make_signer(identity: Identity, store: _Store, clock: _Clock) -> RecordSigner:
    return RecordSigner(
        ledger_id=bytes(32),
        department="housing",
        identity=identity,
        clock=clock,
        store=store,  # type: ignore[arg-type]
        valid_ms=1_000,
    )


def draft(number: int) -> UnsignedRecord:
    return UnsignedRecord("grant.approve", GrantApprove(bytes([number]) * 32, 1), "clerk")


def test_idempotency_key_identifies_one_record(tmp_path: Path) -> None:
    identity, store, clock = create_identity(tmp_path / "keys"), _Store(), _Clock()
    signer = make_signer(identity, store, clock)
    first = signer.build(draft(1), idempotency=("app", "k"))
    assert is_valid_signature(identity.record_key, first.statement(), first.signature)
    clock.time_ms += 500
    assert signer.build(draft(1), idempotency=("app", "k")) is first
    assert signer.build(draft(1), idempotency=("app", "other")).record_id != first.record_id
    assert signer.build(draft(1), idempotency=("desk", "k")).record_id != first.record_id
    assert signer.build(draft(1)).header.nonce != signer.build(draft(1)).header.nonce
    with pytest.raises(IdempotencyKeyReused):
        signer.build(draft(2), idempotency=("app", "k"))


def test_idempotency_key_is_recovered_from_ledger_after_restart(tmp_path: Path) -> None:
    identity, store, clock = create_identity(tmp_path / "keys"), _Store(), _Clock()
    first = make_signer(identity, store, clock).build(draft(1), idempotency=("app", "k"))
    nonce = store_keys.nonce_key(identity.record_key, first.header.nonce)
    store.values[nonce] = (7).to_bytes(8, "big")
    store.values[b"l" + (7).to_bytes(8, "big")] = first.leaf_bytes
    clock.time_ms += 10_000
    again = make_signer(identity, store, clock)
    assert again.build(draft(1), idempotency=("app", "k")).record_id == first.record_id
    for other in (
        draft(2),
        UnsignedRecord("grant.revoke", GrantDecision(bytes(32), "no"), "clerk"),
    ):
        with pytest.raises(IdempotencyKeyReused):
            again.build(other, idempotency=("app", "k"))


def test_ledger_takes_precedence_over_cached_record(tmp_path: Path) -> None:
    identity, store, clock = create_identity(tmp_path / "keys"), _Store(), _Clock()
    first = make_signer(identity, store, clock).build(draft(1), idempotency=("app", "k"))
    clock.time_ms += 10
    again = make_signer(identity, store, clock)
    assert again.build(draft(1), idempotency=("app", "k")).record_id != first.record_id
    nonce = store_keys.nonce_key(identity.record_key, first.header.nonce)
    store.values[nonce] = (7).to_bytes(8, "big")
    store.values[b"l" + (7).to_bytes(8, "big")] = first.leaf_bytes
    assert again.build(draft(1), idempotency=("app", "k")).record_id == first.record_id
    with pytest.raises(IdempotencyKeyReused):
        again.build(draft(2), idempotency=("app", "k"))


def test_expired_uncommitted_record_is_rebuilt_with_same_nonce(tmp_path: Path) -> None:
    identity, store, clock = create_identity(tmp_path / "keys"), _Store(), _Clock()
    signer = make_signer(identity, store, clock)
    first = signer.build(draft(1), idempotency=("app", "k"))
    clock.time_ms += 2_000
    second = signer.build(draft(1), idempotency=("app", "k"))
    assert second.record_id != first.record_id and second.header.nonce == first.header.nonce


def test_record_validity_never_exceeds_ledger_window(tmp_path: Path) -> None:
    identity, store, clock = create_identity(tmp_path / "keys"), _Store(), _Clock()
    signer = RecordSigner(
        ledger_id=bytes(32),
        department="housing",
        identity=identity,
        clock=clock,
        store=store,  # type: ignore[arg-type]
    )
    windows = []
    for agreed_ms in (86_400_000, 60_000, 7_200_000):
        window_key = store_keys.state_key(setting_key("record-window-ms"))
        store.values[window_key] = agreed_ms.to_bytes(8, "big")
        clock.time_ms += WINDOW_CACHE_TTL_MS
        header = signer.build(draft(1), idempotency=("app", "k")).header
        windows.append(header.valid_until_ms - header.created_ms)
    assert windows == [VALID_MS, 60_000, 60_000]
    header = signer.build(draft(1)).header
    assert header.valid_until_ms - header.created_ms == VALID_MS


def test_idempotency_check_covers_documents_and_items(tmp_path: Path) -> None:
    identity, store, clock = create_identity(tmp_path / "keys"), _Store(), _Clock()
    signer = make_signer(identity, store, clock)
    body = GrantApprove(bytes(32), 1)
    signer.build(UnsignedRecord("a.b", body, "x", document=b"1"), idempotency=("app", "d"))
    with pytest.raises(IdempotencyKeyReused):
        signer.build(UnsignedRecord("a.b", body, "x", document=b"2"), idempotency=("app", "d"))
    signer.build(UnsignedRecord("a.b", body, "x", items=(b"1",)), idempotency=("app", "i"))
    with pytest.raises(IdempotencyKeyReused):
        signer.build(UnsignedRecord("a.b", body, "x", items=(b"1", b"2")), idempotency=("app", "i"))


def test_record_cache_is_limited_in_bytes(tmp_path: Path) -> None:
    signer = make_signer(create_identity(tmp_path / "keys"), _Store(), _Clock())
    document = bytes(DOCUMENT_BYTES_MAX)
    most = CACHE_BYTES_MAX // DOCUMENT_BYTES_MAX
    for number in range(most + 5):
        given = UnsignedRecord(
            "dataset.publish", GrantApprove(bytes(32), 1), "clerk", document=document
        )
        signer.build(given, idempotency=("app", f"{number}"))
    assert len(signer._cache) == most and signer._cache.currsize == CACHE_BYTES_MAX
