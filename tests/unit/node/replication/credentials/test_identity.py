"""`identity`: key generation, storage and rotation."""

import errno
import os
from pathlib import Path

import pytest

from ledger.signatures import Signer, is_valid_signature
from ledger.statements import key_recovery_statement, record_key_statement
from node.admin.init import init_node
from node.errors import IdentityInvalid, Unavailable
from node.replication.credentials import identity
from node.replication.credentials.identity import (
    activate_record_key,
    create_identity,
    generate_record_key,
    load_identity,
)


def test_keys_are_private_and_survive_reload(tmp_path: Path) -> None:
    folder = tmp_path / "keys"
    created = create_identity(folder)
    assert folder.stat().st_mode & 0o777 == 0o700
    assert {path.stat().st_mode & 0o777 for path in folder.iterdir()} == {0o600}
    again = load_identity(folder)
    assert again.node_id == created.node_id and again.record_key == created.record_key
    assert again.derive("x", b"a", b"b") == created.derive("x", b"a", b"b")
    assert again.derive("x", b"ab", b"") != created.derive("x", b"a", b"b")
    assert is_valid_signature(created.node_id, b"text", again.sign_checkpoint(b"text"))


def test_repr_contains_no_secrets(tmp_path: Path) -> None:
    created = create_identity(tmp_path / "keys")
    secrets = [path.read_text().strip() for path in (tmp_path / "keys").iterdir()]
    shown = repr(created) + str(created)
    assert not any(secret in shown for secret in secrets)


def test_keys_are_never_overwritten(tmp_path: Path) -> None:
    create_identity(tmp_path / "keys")
    with pytest.raises(IdentityInvalid, match="already contains keys"):
        create_identity(tmp_path / "keys")


def test_only_one_of_two_concurrent_creations_succeeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = identity.write_key_file
    first = []

    def late(path: Path, secret: bytes) -> None:
        monkeypatch.undo()
        first.append(create_identity(tmp_path).node_id)
        write(path, secret)

    monkeypatch.setattr(identity, "write_key_file", late)
    with pytest.raises(IdentityInvalid, match="already contains keys"):
        create_identity(tmp_path)
    assert [load_identity(tmp_path).node_id] == first


def test_exposed_missing_or_corrupt_key_file_is_reported(tmp_path: Path) -> None:
    folder = tmp_path / "keys"
    create_identity(folder)
    (folder / "tls.key").chmod(0o604)
    with pytest.raises(IdentityInvalid, match=r"tls\.key can be read by others"):
        load_identity(folder)
    (folder / "tls.key").chmod(0o600)
    for text in ("zz\n", "00" * 31, "00" * 33):
        (folder / "tls.key").write_text(text)
        with pytest.raises(IdentityInvalid, match=r"tls\.key is not 32 bytes"):
            load_identity(folder)
    (folder / "tls.key").unlink()
    with pytest.raises(IdentityInvalid, match=r"cannot read .*tls\.key"):
        load_identity(folder)


def test_enrolment_is_signed_by_every_key(tmp_path: Path) -> None:
    file = init_node(
        tmp_path / "node",
        department="housing",
        title="Housing Bureau",
        rpc_address="127.0.0.1:7400",
        rpc_listen="127.0.0.1:7400",
        http_listen="127.0.0.1:8400",
    )
    file.check()
    assert len(file.signatures) == len(file.enrolment.department.keys()) == 5


def test_key_generation_is_atomic(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as full:
        capacity = [None] * 3

        def fsync(_: int) -> None:
            if not capacity:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            capacity.pop()

        full.setattr(os, "fsync", fsync)
        with pytest.raises(Unavailable, match="No space left") as raised:
            create_identity(tmp_path / "keys")
    assert "Free disk space" in raised.value.remedy
    assert not list((tmp_path / "keys").iterdir())
    create_identity(tmp_path / "keys")


def test_next_record_key_replaces_current_key(tmp_path: Path) -> None:
    before = create_identity(tmp_path)
    generated = generate_record_key(
        tmp_path, ledger_id=bytes(32), department="health", holder="node"
    )
    assert load_identity(tmp_path).record_key == before.record_key
    key = bytes.fromhex(generated["key"])
    statement = record_key_statement(bytes(32), department="health", key=key)
    assert is_valid_signature(key, statement, bytes.fromhex(generated["signature"]))
    recovery = Signer(bytes(32))
    generated = generate_record_key(
        tmp_path, ledger_id=bytes(32), department="health", holder="node", recovery=recovery
    )
    assert bytes.fromhex(generated["key"]) != key, "the earlier key may be compromised"
    key = bytes.fromhex(generated["key"])
    statement = key_recovery_statement(
        bytes(32), department="health", key=key, holder="node", signed_ms=generated["signed_ms"]
    )
    assert is_valid_signature(key, statement, bytes.fromhex(generated["signature"]))
    assert is_valid_signature(
        recovery.public_key, statement, bytes.fromhex(generated["recovery_signature"])
    )
    used = activate_record_key(tmp_path, is_accepted=lambda named: named == key)
    assert used == (before.record_key.hex(), generated["key"])
    after = load_identity(tmp_path)
    assert (after.record_key, after.node_id) == (key, before.node_id)
    assert not (tmp_path / "record.next.key").exists()
    with pytest.raises(IdentityInvalid, match=r"record\.next\.key"):
        activate_record_key(tmp_path, is_accepted=lambda _: True)


def test_generating_next_record_key_is_idempotent(tmp_path: Path) -> None:
    create_identity(tmp_path)
    first, again = (
        generate_record_key(tmp_path, ledger_id=bytes(32), department="health", holder="node")
        for _ in range(2)
    )
    assert again == first


@pytest.mark.parametrize("certified", [0, 1, 2])
def test_each_recovered_key_is_usable_until_later_one_is_activated(
    tmp_path: Path, certified: int
) -> None:
    create_identity(tmp_path)
    generated = [
        generate_record_key(
            tmp_path, ledger_id=bytes(32), department="health", holder="node", recovery=recovery
        )["key"]
        for recovery in (None, Signer(bytes(32)), Signer(bytes(32)))
    ]
    assert len({*generated}) == 3
    for at in (certified, *range(certified + 1, 3)):
        _, used = activate_record_key(
            tmp_path, is_accepted=lambda key, at=at: key.hex() == generated[at]
        )
        assert used == generated[at] == load_identity(tmp_path).record_key.hex()
    assert not list(tmp_path.glob("record.next*"))


def test_current_record_key_stays_until_ledger_lists_next_key(tmp_path: Path) -> None:
    before = create_identity(tmp_path)
    generate_record_key(tmp_path, ledger_id=bytes(32), department="health", holder="node")
    with pytest.raises(IdentityInvalid, match="does not list the key") as raised:
        activate_record_key(tmp_path, is_accepted=lambda _: False)
    assert "add-key" in raised.value.remedy and "recover-key" in raised.value.remedy
    assert load_identity(tmp_path).record_key == before.record_key
    assert (tmp_path / "record.next.key").exists()
