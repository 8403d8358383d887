"""Reads a node's files like an examiner who has all of its keys, including deleted LevelDB data."""

import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from common.leveldb_files import (
    FOOTER_BYTES,
    _read_block,
    _read_block_values,
    _read_handle,
    _read_string,
    _read_varint,
    log_records,
)
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.entries import Entry
from node.replication.credentials.identity import Identity
from node.replication.replica.errors import StoreCorrupt
from node.replication.storage.scoped_store import Cipher, Scope

_CORRUPTION = ("wrong key", "")
_BATCH_HEADER_BYTES = 12
_SEQUENCE_BYTES = 8


def recover(directory: Path, identity: Identity, *, guesses: tuple[bytes, ...] = ()) -> bytes:
    """Return all that can be read from the files below `directory`, with any key among them.

    Args:
        guesses: Case numbers. One is included in the result if its hash is found under some key.
    """
    found: list[bytes] = []
    entries: list[tuple[bytes, bytes]] = []
    ciphers = [node_cipher := Cipher(identity.derive("vault"), _CORRUPTION)]
    for path in filter(Path.is_file, directory.rglob("*")):
        with suppress(FileNotFoundError):
            found.append(data := path.read_bytes())
            if path.suffix == ".bucket":
                for _, scope, payload in struct.iter_unpack("16s40s72p", data):
                    with suppress(StoreCorrupt):  # the row is not a key
                        ciphers.append(Cipher(node_cipher.decrypt(scope, payload), _CORRUPTION))
            elif path.suffix == ".log":
                entries += _iter_log_entries(data)
            elif path.suffix == ".ldb":
                entries += _iter_table_entries(data)
    for key, value in entries:
        found += key, value
        for cipher in ciphers:
            with suppress(StoreCorrupt):
                found.append(cipher.decrypt(key, value))
    content = b"".join(found)
    confirmed = (
        guess
        for guess in guesses
        if any(cipher.hash(cipher.hash(b"case") + guess) in content for cipher in ciphers)
    )
    return content + b"".join(b"guessed " + guess for guess in confirmed)


def list_scopes(vault: Vault) -> list[Scope]:
    """Return the scopes of which an open vault has anything, without consulting its schedule."""
    in_keyring = {Scope.from_bytes(row[16:]) for row in vault._storage.scoped._keyring.scan()}
    return sorted(
        in_keyring | {Scope.from_bytes(key[1:]) for key in vault._storage.store.keys(b"s")}
    )


def _iter_log_entries(data: bytes) -> Iterator[tuple[bytes, bytes]]:
    for _, batch in log_records(data):
        position = _BATCH_HEADER_BYTES
        while isinstance(batch, bytes) and position < len(batch):
            is_put, value = batch[position], b""
            key, position = _read_string(batch, position + 1)
            if is_put:
                value, position = _read_string(batch, position)
            yield key, value


def _iter_table_entries(data: bytes) -> Iterator[tuple[bytes, bytes]]:
    for _, block in table_blocks(data):
        end = len(block) - 4 * (int.from_bytes(block[-4:], "little") + 1)
        key, position = b"", 0
        while position < end:
            shared, position = _read_varint(block, position)
            unshared, position = _read_varint(block, position)
            length, position = _read_varint(block, position)
            key = key[:shared] + block[position : position + unshared]
            position += unshared + length
            yield key[:-_SEQUENCE_BYTES], block[position - length : position]


def table_blocks(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and decompressed content of each data block of an intact table."""
    footer = data[-FOOTER_BYTES:]
    _meta_index, position = _read_handle(footer, 0)
    index, _ = _read_handle(footer, position)
    for value in _read_block_values(data, index):
        (offset, size), _ = _read_handle(value, 0)
        yield offset, _read_block(data, (offset, size))


def list_exchanges(vault: Vault) -> list[tuple[bytes, Entry]]:
    """List the id and entry of every unexpired exchange, ordered by id."""
    ids = (key[1:] for key in vault._storage.store.keys(b"x"))
    return [(each, entry) for each in ids if (entry := vault.entries.get(each)) is not None]
