"""`node.credentials.identity`: keys are drawn once, kept 0600, and never shown."""

import errno
import os
from pathlib import Path

import pytest

from ledger.signatures import Signer, verify
from ledger.statements import key_recovery_statement, record_key_statement
from node.admin.init import init_node
from node.credentials import identity
from node.credentials.identity import (
    activate_record_key,
    create_identity,
    generate_record_key,
    load_identity,
)
from node.errors import IdentityInvalid, Unavailable


def test_keys_are_private_and_come_back_the_same(tmp_path: Path) -> None:
    folder = tmp_path / "keys"
    made = create_identity(folder)
    assert folder.stat().st_mode & 0o777 == 0o700
    assert {path.stat().st_mode & 0o777 for path in folder.iterdir()} == {0o600}
    again = load_identity(folder)
    assert again.node_id == made.node_id and again.record_key == made.record_key
    assert again.derive("x", b"a", b"b") == made.derive("x", b"a", b"b")
    assert again.derive("x", b"ab", b"") != made.derive("x", b"a", b"b")
    assert verify(made.node_id, b"text", again.sign_checkpoint(b"text"))


def test_nothing_secret_is_in_its_words(tmp_path: Path) -> None:
    made = create_identity(tmp_path / "keys")
    secrets = [path.read_text().strip() for path in (tmp_path / "keys").iterdir()]
    shown = repr(made) + str(made)
    assert not any(secret in shown for secret in secrets)


def test_keys_are_never_overwritten(tmp_path: Path) -> None:
    create_identity(tmp_path / "keys")
    with pytest.raises(IdentityInvalid, match="already contains keys"):
        create_identity(tmp_path / "keys")


def test_one_of_two_commands_at_once_gets_the_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = identity.write_secret
    first = []

    def late(path: Path, secret: bytes) -> None:
        monkeypatch.undo()
        first.append(create_identity(tmp_path).node_id)
        write(path, secret)

    monkeypatch.setattr(identity, "write_secret", late)
    with pytest.raises(IdentityInvalid, match="already contains keys"):
        create_identity(tmp_path)
    assert [load_identity(tmp_path).node_id] == first


def test_open_missing_and_damaged_files_are_named(tmp_path: Path) -> None:
    folder = tmp_path / "keys"
    create_identity(folder)
    (folder / "tls.key").chmod(0o640)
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


def test_an_enrolment_is_signed_by_every_key(tmp_path: Path) -> None:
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


def test_keys_are_drawn_all_or_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as full:
        room = [None] * 3

        def sync(_: int) -> None:
            if not room:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            room.pop()

        full.setattr(os, "fsync", sync)
        with pytest.raises(Unavailable, match="No space left") as raised:
            create_identity(tmp_path / "keys")
    assert "Free disk space" in raised.value.remedy
    assert not list((tmp_path / "keys").iterdir())
    create_identity(tmp_path / "keys")


def test_the_next_record_key_takes_the_place_of_the_present_one(tmp_path: Path) -> None:
    before = create_identity(tmp_path)
    drawn = generate_record_key(tmp_path, ledger_id=bytes(32), department="health", holder="node")
    assert load_identity(tmp_path).record_key == before.record_key
    key = bytes.fromhex(drawn["key"])
    statement = record_key_statement(bytes(32), department="health", key=key)
    assert verify(key, statement, bytes.fromhex(drawn["signature"]))
    recovery = Signer(bytes(32))
    drawn = generate_record_key(
        tmp_path, ledger_id=bytes(32), department="health", holder="node", recovery=recovery
    )
    assert bytes.fromhex(drawn["key"]) != key, "a thief may have the one drawn before"
    key = bytes.fromhex(drawn["key"])
    statement = key_recovery_statement(
        bytes(32), department="health", key=key, holder="node", signed_ms=drawn["signed_ms"]
    )
    assert verify(key, statement, bytes.fromhex(drawn["signature"]))
    assert verify(recovery.public_key, statement, bytes.fromhex(drawn["recovery_signature"]))
    used = activate_record_key(tmp_path, is_accepted=lambda named: named == key)
    assert used == (before.record_key.hex(), drawn["key"])
    after = load_identity(tmp_path)
    assert (after.record_key, after.node_id) == (key, before.node_id)
    assert not (tmp_path / "record.next.key").exists()
    with pytest.raises(IdentityInvalid, match=r"record\.next\.key"):
        activate_record_key(tmp_path, is_accepted=lambda _: True)


def test_a_record_key_that_was_drawn_stays_the_next_one(tmp_path: Path) -> None:
    create_identity(tmp_path)
    first, again = (
        generate_record_key(tmp_path, ledger_id=bytes(32), department="health", holder="node")
        for _ in range(2)
    )
    assert again == first


@pytest.mark.parametrize("certified", [0, 1, 2])
def test_each_key_of_a_recovery_can_be_used_until_a_later_one_is(
    tmp_path: Path, certified: int
) -> None:
    create_identity(tmp_path)
    drawn = [
        generate_record_key(
            tmp_path, ledger_id=bytes(32), department="health", holder="node", recovery=recovery
        )["key"]
        for recovery in (None, Signer(bytes(32)), Signer(bytes(32)))
    ]
    assert len({*drawn}) == 3
    for at in (certified, *range(certified + 1, 3)):
        _, used = activate_record_key(
            tmp_path, is_accepted=lambda key, at=at: key.hex() == drawn[at]
        )
        assert used == drawn[at] == load_identity(tmp_path).record_key.hex()
    assert not list(tmp_path.glob("record.next*"))


def test_the_present_record_key_stays_until_the_ledger_names_the_next(tmp_path: Path) -> None:
    before = create_identity(tmp_path)
    generate_record_key(tmp_path, ledger_id=bytes(32), department="health", holder="node")
    with pytest.raises(IdentityInvalid, match="does not list the key") as raised:
        activate_record_key(tmp_path, is_accepted=lambda _: False)
    assert "add-key" in raised.value.remedy and "recover-key" in raised.value.remedy
    assert load_identity(tmp_path).record_key == before.record_key
    assert (tmp_path / "record.next.key").exists()
