"""Encrypted storage that can be erased one scope at a time (cryptographic erasure, NIST SP 800-88).

Deleting from LevelDB does not erase: old keys and values stay in its files until some later
compaction. Each scope therefore has a random key in the *keyring*, an `ErasableTable`. The key
encrypts the scope's values (ChaCha20-Poly1305, RFC 8439) and hashes its names (HMAC-SHA256, written
H() below). Once it is overwritten, what remains in LevelDB can be neither read nor tested against a
guess.

| LevelDB key                     | value                                   |
|---------------------------------|-----------------------------------------|
| `d` scope, H(table), H(name)    | the encrypted value                     |
| the same, ± one byte            | the guards of a large value             |
| `d` scope                       | empty: the guard of its deleted values  |
| `t` table, zero byte, scope     | empty: the scope has values in a table  |
| `s` scope, table                | empty: the same, ordered by scope       |
| the same two, for a list entry  | the LevelDB key of the listed value     |
| `z` scope                       | empty: tombstone of a destroyed scope   |

| a keyring row starts with | then  | and ends with                                      |
|---------------------------|-------|----------------------------------------------------|
| hash of the scope, `k`    | scope | the scope's key, encrypted under the node's secret |
| hash of a search term     | scope | the scope's position among those with the term     |
| hash of the scope, `t`    | scope | hash of a search term: a back reference            |

Search terms find their scopes without trying every key. Their hashes depend only on the node's
secret, so they must be erased too. A scope is on the schedule
(`node.replication.storage.scope_schedule`) for as long as it has any row, and a back reference
exists for as long as its term's row. Whatever a crash leaves can therefore be found and destroyed.
"""

import hmac
import secrets
import struct
import threading
from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from itertools import islice
from typing import NamedTuple, Self

from cachetools import LRUCache
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from node.errors import VaultLocked
from node.replication.replica.errors import StoreCorrupt
from node.replication.storage.erasable_table import ErasableTable
from node.replication.storage.guard_keys import add_guards
from node.replication.storage.kv_store import PAGE_KEYS, KeyValueStore
from node.replication.storage.scope_schedule import SCOPE_BYTES, ScopeSchedule, schedule_key
from node.replication.storage.scope_schedule import Scope as Scope

KEYRING_DIRECTORY = "keyring"
"""Name of the keyring's directory, inside the LevelDB directory."""

CACHED_KEYS_MAX = 32_768
"""Maximum number of scope keys in memory: enough for three years of 2,500 grants."""

STAGED_PUTS_MAX = 1_000
"""Maximum number of staged puts. Beyond it, `stage` writes them at once."""

GUARDED_DELETES_MIN = 1_000
"""A destroyed scope with this many values keeps a guard key in front of them.

Until a compaction, a seek that ends before deleted keys steps over each of them.
"""

_NONCE_BYTES = 12
_HASH_BYTES = 16
_ROW = struct.Struct("16s40s72p")
_KEY, _BACK_REFERENCE = b"k", b"t"


class _Row(NamedTuple):
    digest: bytes
    scope: Scope
    payload: bytes

    def to_bytes(self) -> bytes:
        return _ROW.pack(self.digest, self.scope.to_bytes(), self.payload)

    @classmethod
    def from_bytes(cls, encoded: bytes) -> Self:
        digest, scope, payload = _ROW.unpack(encoded)
        return cls(digest, Scope.from_bytes(scope), payload)


class Cipher:
    """Encrypts values and hashes names under a 32-byte secret.

    Args:
        corruption: The message and the remedy of the `StoreCorrupt` that `decrypt` raises.
    """

    def __init__(self, secret: bytes, corruption: tuple[str, str]) -> None:
        self._aead = ChaCha20Poly1305(hmac.digest(secret, b"encrypt", "sha256"))
        self._hmac = hmac.new(hmac.digest(secret, b"hash", "sha256"), digestmod="sha256")
        self._corruption = corruption

    def hash(self, name: bytes) -> bytes:
        """Return a 16-byte keyed hash."""
        keyed = self._hmac.copy()  # unlike `hmac.digest`, this does not release the GIL
        keyed.update(name)
        return keyed.digest()[:_HASH_BYTES]

    def encrypt(self, location: bytes, content: bytes) -> bytes:
        """Encrypt a value, and bind it to the location where it is stored."""
        nonce = secrets.token_bytes(_NONCE_BYTES)
        return nonce + self._aead.encrypt(nonce, content, location)

    def decrypt(self, location: bytes, stored: bytes) -> bytes:
        """Decrypt a value, or raise `StoreCorrupt`."""
        try:
            return self._aead.decrypt(stored[:_NONCE_BYTES], stored[_NONCE_BYTES:], location)
        except InvalidTag, ValueError:
            message, remedy = self._corruption
            raise StoreCorrupt(message, remedy=remedy) from None


class ScopedStore:
    """Stores values by scope, table and name in a `KeyValueStore`. Thread-safe.

    A destroyed scope reads as empty. Writes to it are discarded, as if they had come just before
    its destruction. Any other scope whose key is missing or damaged raises `StoreCorrupt`.
    `prepare` and reads never fsync: `write` saves a new key before the first values that
    depend on it.

    Attributes:
        cipher: The cipher of the node's secret, for values that belong to no scope.
        is_locked: While it is set, loading a key raises `VaultLocked`.
        schedule: Lists every scope that is in use, until it is completely destroyed.
    """

    def __init__(self, store: KeyValueStore, secret: bytes, *, corruption_remedy: str) -> None:
        self._store = store
        self._keyring = ErasableTable(store.path / KEYRING_DIRECTORY)
        self.schedule = ScopeSchedule(store)
        self._remedy = corruption_remedy
        self._corruption = (
            f"an entry in {store.path} is corrupt or encrypted under another key",
            f"Check that secret.key in the node's key directory is unchanged. {corruption_remedy}",
        )
        self.cipher = Cipher(secret, self._corruption)
        self.is_locked = False
        self._ciphers: LRUCache[Scope, Cipher] = LRUCache(CACHED_KEYS_MAX)
        self._unsaved_keys: dict[Scope, bytes] = {}  # encrypted
        self._unsaved_terms: set[tuple[bytes, Scope]] = set()
        self._staged: dict[bytes, bytes] = {}
        self._memory_lock = threading.Lock()  # never held during an fsync: the event loop takes it
        self._keyring_lock = threading.Lock()
        self._write_lock = threading.Lock()  # a staged value must not overwrite a newer one

    def prepare(
        self,
        scope: Scope,
        table: str,
        values: Mapping[bytes, bytes],
        *,
        terms: Iterable[bytes] = (),
    ) -> dict[bytes, bytes]:
        """Encrypt values by name, and return the puts to pass to `write`.

        Args:
            terms: Search terms for `locate`. Each one costs an fsync.
        """
        cipher = self.get_cipher(scope, create=True)
        if cipher is None:
            return {}
        with self._memory_lock:
            self._unsaved_terms |= {(self.cipher.hash(term), scope) for term in terms}
        puts = dict.fromkeys(_markers(scope, table), b"")
        for name, content in values.items():
            store_key = _value_key(cipher, scope, table, name)
            puts |= add_guards(store_key, cipher.encrypt(store_key, content))
        return puts

    def stage(self, puts: Mapping[bytes, bytes]) -> None:
        """Add puts to the next `write`, to save an fsync. `get` returns them at once. Blocking."""
        if len(self._staged) + len(puts) > STAGED_PUTS_MAX:
            self.write(puts)
            return
        with self._memory_lock:
            self._staged |= puts

    def write(self, puts: Mapping[bytes, bytes], deletes: Iterable[bytes] = ()) -> None:
        """Save new keys and search terms, then write like `KeyValueStore.write`. Blocking.

        The write includes the staged puts. If it fails, they stay staged.
        """
        with self._write_lock:
            with self._memory_lock:
                staged = dict(self._staged)
            if self._unsaved_keys or self._unsaved_terms:
                with self._keyring_lock:
                    self._save_rows()
            self._store.write({**staged, **puts}, deletes)
            with self._memory_lock:
                self._staged = dict(self._staged.items() - staged.items())

    def store_key(self, scope: Scope, table: str, name: bytes) -> bytes | None:
        """Return the LevelDB key of a value, or None if the scope is unused or destroyed."""
        cipher = self.get_cipher(scope)
        return None if cipher is None else _value_key(cipher, scope, table, name)

    def get(self, scope: Scope, table: str, name: bytes) -> bytes | None:
        """Return a value, or None."""
        cipher = self.get_cipher(scope)
        if cipher is None:
            return None
        store_key = _value_key(cipher, scope, table, name)
        stored = self._staged.get(store_key) or self._store.get(store_key)
        return None if stored is None else cipher.decrypt(store_key, stored)

    def values(self, scope: Scope, table: str) -> Iterator[bytes]:
        """Yield a scope's values in a table, in no particular order. Blocking."""
        cipher = self.get_cipher(scope)
        if cipher is not None:
            prefix = b"d" + scope.to_bytes() + cipher.hash(table.encode())
            for store_key, stored in self._store.scan(prefix):
                if len(store_key) == len(prefix) + _HASH_BYTES:  # not a guard
                    yield cipher.decrypt(store_key, stored)

    def prepare_list_entry(self, name: str, time_ms: int, store_key: bytes) -> dict[bytes, bytes]:
        """Return the puts that add a value to a list across scopes. Deleting them removes it.

        The list's name and the time are not encrypted. An entry is stored like the marker of a
        table of its own, so it is deleted with its scope.
        """
        table = f"{name}/{time_ms:016x}{store_key[-_HASH_BYTES:].hex()}"
        by_scope, by_table, _ = _markers(Scope.from_bytes(store_key[1:]), table)
        return {by_scope: store_key, by_table: store_key}

    def iter_list(self, name: str) -> Iterator[bytes]:
        """Yield the values in a list in the order of their times. Blocking."""
        prefix = f"t{name}/".encode()
        for marker in self._store.keys(prefix, page_keys=128):
            if (store_key := self._store.get(marker)) is None:
                continue
            cipher = self.get_cipher(Scope.from_bytes(store_key[1:]))
            stored = self._store.get(store_key)
            if cipher is not None and stored is not None:
                yield cipher.decrypt(store_key, stored)

    def locate(self, term: bytes) -> list[Scope]:
        """Return the scopes that were written with a search term, oldest first."""
        rows = sorted(self._find_rows(self.cipher.hash(term)), key=lambda row: row.payload)
        return [row.scope for row in rows]

    def scopes(self, table: str) -> list[Scope]:
        """Return the scopes that have values in a table, in order. Blocking."""
        prefix = _table_prefix(table)
        return [Scope.from_bytes(key[len(prefix) :]) for key in self._store.keys(prefix)]

    def is_used(self, scope: Scope) -> bool:
        """Return True if the scope has been written to, and is not yet completely destroyed."""
        return any(self._store.keys(b"s" + scope.to_bytes(), page_keys=1))

    def is_destroyed(self, scope: Scope) -> bool:
        """Return True if the scope has been destroyed."""
        return self._store.get(b"z" + scope.to_bytes()) is not None

    def destroy(self, scope: Scope) -> None:
        """Destroy a scope irreversibly, even if it is still unused. Idempotent. Blocking.

        The tombstone is the commit point. The scope stays on the schedule until the last step, so
        an interrupted destruction is found and repeated.
        """
        if self._staged:
            self.write({})  # or a later write would put the scope back on the schedule
        encoded = scope.to_bytes()
        with self._keyring_lock:
            self._store.write({b"z" + encoded: b"", **dict.fromkeys(_markers(scope, ""), b"")})
            with self._memory_lock:
                self._ciphers.pop(scope, None)
                self._unsaved_keys.pop(scope, None)
            references = self._find_rows(_hash_scope(scope, _BACK_REFERENCE))
            self._keyring.erase(row.payload + encoded for row in references)
            self._keyring.erase(_hash_scope(scope, kind) for kind in (_KEY, _BACK_REFERENCE))
        prefix = b"d" + encoded
        store_keys = self._store.keys(prefix, after=prefix)
        while page := list(islice(store_keys, PAGE_KEYS)):
            self._store.write({prefix: b""} if len(page) >= GUARDED_DELETES_MIN else {}, page)
        tables = [key[1 + SCOPE_BYTES :].decode() for key in self._store.keys(b"s" + encoded)]
        self._store.write({}, [key for table in tables for key in _markers(scope, table)])

    def erase_orphans(self) -> None:
        """Erase the rows of a restored keyring that `destroy` would never reach. Blocking.

        A backup copies the keyring after LevelDB and bucket by bucket. It may have some of the rows
        that were added or erased in the meantime. This reads the whole keyring.
        """
        with self._keyring_lock:
            rows = self._keyring.scan()
            self._keyring.erase(row for row in rows if self._is_orphan(_Row.from_bytes(row)))

    def _is_orphan(self, row: _Row) -> bool:
        key_digest = _hash_scope(row.scope, _KEY)
        reference = _Row(_hash_scope(row.scope, _BACK_REFERENCE), row.scope, row.digest)
        if not self.is_used(row.scope):
            return True
        if row.digest in (key_digest, reference.digest):
            return False
        return not (self._keyring.find(key_digest) and self._keyring.find(reference.to_bytes()))

    def is_saved(self, scope: Scope) -> bool:
        """Return True if the scope has a key, and that is on disk."""
        return self.get_cipher(scope) is not None and scope not in self._unsaved_keys

    def get_cipher(self, scope: Scope, *, create: bool = False) -> Cipher | None:
        """Return a scope's cipher, or None if it is destroyed, or unused and `create` is false."""
        with self._memory_lock:
            cipher = self._ciphers.get(scope)
            if cipher is None and (stored := self._load_key(scope, create=create)) is not None:
                key = self.cipher.decrypt(scope.to_bytes(), stored)
                cipher = self._ciphers[scope] = Cipher(key, self._corruption)
            return cipher

    def _load_key(self, scope: Scope, *, create: bool) -> bytes | None:
        if self.is_destroyed(scope):
            return None
        if scope in self._unsaved_keys:
            return self._unsaved_keys[scope]
        if rows := self._find_rows(_hash_scope(scope, _KEY)):
            if self.is_locked:
                raise VaultLocked("the node was restored from a backup and is still catching up")
            return rows[0].payload
        if self.is_used(scope):
            name = f"{scope.owner.hex()}-{scope.period}"
            message = f"the key {name} is missing from {self._keyring.directory}"
            raise StoreCorrupt(message, remedy=self._remedy)
        if create:
            key = secrets.token_bytes(32)
            self._unsaved_keys[scope] = self.cipher.encrypt(scope.to_bytes(), key)
        return self._unsaved_keys.get(scope)

    def _save_rows(self) -> None:
        with self._memory_lock:
            keys, terms = dict(self._unsaved_keys), set(self._unsaved_terms)
        live_terms = [(digest, scope) for digest, scope in terms if not self.is_destroyed(scope)]
        rows = [_Row(_hash_scope(scope, _KEY), scope, key) for scope, key in keys.items()]
        for digest, scope in live_terms:
            rows.append(_Row(_hash_scope(scope, _BACK_REFERENCE), scope, digest))
        if keys:
            self._store.write({schedule_key(scope): b"" for scope in keys})
        self._keyring.add(row.to_bytes() for row in rows)
        self._keyring.add(self._build_term_row(*term).to_bytes() for term in live_terms)
        with self._memory_lock:
            self._unsaved_terms -= terms
            for scope in keys:
                del self._unsaved_keys[scope]

    def _build_term_row(self, digest: bytes, scope: Scope) -> _Row:
        positions = {
            row.scope: int.from_bytes(row.payload, "big") for row in self._find_rows(digest)
        }
        position = positions.get(scope, max(positions.values(), default=0) + 1)
        return _Row(digest, scope, position.to_bytes(8, "big"))

    def _find_rows(self, digest: bytes) -> list[_Row]:
        return [_Row.from_bytes(row) for row in self._keyring.find(digest)]


def _hash_scope(scope: Scope, kind: bytes) -> bytes:
    """Return the hash of a scope's rows of one kind. Both kinds share buckets, to save fsyncs."""
    return sha256(scope.to_bytes()).digest()[: _HASH_BYTES - 1] + kind


def _table_prefix(table: str) -> bytes:
    return b"t" + table.encode() + b"\0"


def _markers(scope: Scope, table: str) -> tuple[bytes, ...]:
    encoded = scope.to_bytes()
    return b"s" + encoded + table.encode(), _table_prefix(table) + encoded, schedule_key(scope)


def _value_key(cipher: Cipher, scope: Scope, table: str, name: bytes) -> bytes:
    table_hash = cipher.hash(table.encode())
    return b"d" + scope.to_bytes() + table_hash + cipher.hash(table_hash + name)
