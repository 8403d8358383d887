"""Seals and unseals one provider's tag keys and tags, with the keys that this takes."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from hashlib import sha256
from threading import Lock
from typing import NamedTuple

from cachetools import LRUCache, cachedmethod

from contracts.catalogue import get_dataset, source_fields
from contracts.exchanges import Receipt
from contracts.grants import Grant, get_subject_tag_key
from ledger.quotas import GenerationalCache
from node.gateway.exchange.messages import SealedKey
from node.gateway.exchange.sealed_copies.sealing import create_cipher, seal_tags, unseal_tags
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.exchange_tags import ExchangeTags
from node.replication.replica.errors import StoreCorrupt
from node.replication.runtime.node import Node
from node.replication.storage.scoped_store import Cipher

CACHED_MAX = 4_096
"""Maximum number of tag keys' ciphers, and of grant versions' fields, that are cached."""


class TaggedReceipt(NamedTuple):
    """A certified receipt with its tags.

    Attributes:
        version: The version of its grant.
    """

    record_id: bytes
    version: int
    receipt: Receipt
    tags: ExchangeTags


class _EpochKeys(NamedTuple):
    cipher: Cipher
    sealed: SealedKey | None


class Sealer:
    """Encrypts and decrypts copies. All methods are thread-safe, and may read the disk.

    Args:
        load_secret: Returns a secret that derives from the recovery key, or None if there is none.

    Attributes:
        fingerprint: Changes with that secret, after a `refresh`.
    """

    def __init__(self, node: Node, vault: Vault, load_secret: Callable[[], bytes | None]) -> None:
        self._node = node
        self._vault = vault
        self._load_secret = load_secret
        self._cipher: Cipher | None = None
        self._keys: GenerationalCache[tuple[bytes, int], _EpochKeys] = GenerationalCache(CACHED_MAX)
        self._fields: LRUCache[tuple[bytes, int], object] = LRUCache(CACHED_MAX)
        self._lock = Lock()
        self.fingerprint = b""
        self.refresh()

    def refresh(self) -> None:
        """Load the secret again, which an operator can change while the node runs."""
        secret = self._load_secret()
        cipher = None if secret is None else create_cipher(secret)
        fingerprint = b"" if cipher is None else sha256(cipher.hash(b"fingerprint")).digest()
        if fingerprint != self.fingerprint:
            self._cipher = cipher
            self.clear_cache()
            self.fingerprint = fingerprint

    def clear_cache(self) -> None:
        """Forget the cached keys, some of which may have expired."""
        self._keys = GenerationalCache(CACHED_MAX)

    def seal_key(self, grant: Grant, epoch: int) -> SealedKey | None:
        """Seal a tag key. Return None if the vault lacks it, or the node has no recovery key."""
        keys = self._get_keys(grant, epoch)
        return None if keys is None else keys.sealed

    def unseal_key(self, key: SealedKey) -> bytes | None:
        """Return a tag key's seed, or None if it is altered or sealed under another secret."""
        with suppress(StoreCorrupt):
            return (
                None if self._cipher is None else self._cipher.decrypt(key.public_key, key.sealed)
            )
        return None

    def seal(self, grant: Grant, tagged: TaggedReceipt) -> list[bytes]:
        """Return the parts of a copy, or none if the tag key is missing or the copy too large."""
        _, version, receipt, tags = tagged
        if (keys := self._get_keys(grant, tags.epoch)) is None:
            return []
        fields, extra = self._get_fields(grant, version)
        return seal_tags(
            keys.cipher, receipt, tags.opening, tags.named or (), fields=fields, extra_fields=extra
        )

    def unseal(
        self, grant: Grant, epoch: int, version: int, receipt: Receipt, parts: Sequence[bytes]
    ) -> ExchangeTags | None:
        """Return the tags in a copy, or None if it is altered or the tag key is missing."""
        if (keys := self._get_keys(grant, epoch)) is None:
            return None
        opened = unseal_tags(
            keys.cipher, receipt, parts, fields=self._get_fields(grant, version)[0]
        )
        return None if opened is None else ExchangeTags(grant.grant_id, epoch, *opened)

    def _get_keys(self, grant: Grant, epoch: int) -> _EpochKeys | None:
        # If the key is destroyed while it is read, it goes into the cache that `clear_cache` drops.
        cache = self._keys
        if (keys := cache.get((grant.grant_id, epoch))) is not None:
            return keys
        public_key = get_subject_tag_key(self._node.executed_view(), grant.grant_id, epoch)
        if public_key is None or (seed := self._vault.subjects.get_tag_key(public_key)) is None:
            return None
        cipher = self._cipher
        sealed = None if cipher is None else SealedKey(public_key, cipher.encrypt(public_key, seed))
        keys = _EpochKeys(create_cipher(seed), sealed)
        cache.put((grant.grant_id, epoch), keys)
        return keys

    @cachedmethod(
        lambda self: self._fields,
        key=lambda _, grant, version: (grant.grant_id, version),
        lock=lambda self: self._lock,
    )
    def _get_fields(self, grant: Grant, version: int) -> tuple[tuple[str, ...], list[str]]:
        """Return a version's fields, and those on which a request may filter without a grant."""
        dataset = get_dataset(self._node.view(), grant.request.provider, grant.request.dataset)
        published = () if dataset is None or dataset.service else source_fields(dataset)
        extra = [each.name for each in published if each.is_subject or each.is_change_field]
        return self._node.view().read_grant_terms(grant, version).revealed_fields, extra
