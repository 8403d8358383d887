"""Documents that expire with a scope, such as consents and tag keys."""

import asyncio
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from node.gateway.exchange.vault.storage import VaultStorage
from node.replication.storage.scope_schedule import Scope


class Listing(NamedTuple):
    """A document's position in a list that is ordered by Unix time. It is stored as plaintext."""

    name: str
    time_ms: int


class _Document(msgspec.Struct, frozen=True, array_like=True):
    content: bytes
    index: Sequence[str]


_DOCUMENT = msgspec.msgpack.Decoder(_Document)


def search_term(kind: str, name: bytes | str) -> bytes:
    """Return the search term for a document's id (bytes) or index value (string)."""
    return msgspec.msgpack.encode((kind, name))


class DocumentStore:
    """Stores documents by kind and id, and finds them without knowing their scope."""

    def __init__(self, storage: VaultStorage) -> None:
        self._scoped = storage.scoped
        self._writer = storage.writer

    def put(
        self,
        kind: str,
        document_id: bytes,
        content: bytes,
        *,
        scope: Scope,
        index: Sequence[str] = (),
        listings: Sequence[Listing] = (),
    ) -> asyncio.Future[None]:
        """Store or replace a document. It costs a few fsyncs of its own.

        Args:
            document_id: Unique within the kind. A document never changes its scope.
            index: Values by which `find` finds it, such as a person's identifiers.
            listings: The lists of `iter_list` to add it to.
        """
        terms = [search_term(kind, document_id)]
        terms.extend(search_term(kind, value) for value in index)
        stored = {document_id: msgspec.msgpack.encode(_Document(content, index))}
        changes: dict[bytes, bytes | None] = {}
        changes |= self._scoped.prepare(scope, kind, stored, terms=terms)
        if store_key := self._scoped.store_key(scope, kind, document_id):
            for name, time_ms in listings:
                changes |= self._scoped.prepare_list_entry(name, time_ms, store_key)
        return self._writer.write(changes)

    def get(self, kind: str, document_id: bytes) -> bytes | None:
        """Return a document's content, or None if it is unknown or has expired."""
        for scope in self._scoped.locate(search_term(kind, document_id)):
            if (stored := self._scoped.get(scope, kind, document_id)) is not None:
                return _DOCUMENT.decode(stored).content
        return None

    def find(self, kind: str, index_value: str) -> Iterator[bytes]:
        """Yield the content of each document that is indexed by a value. Blocking."""
        for scope in self._scoped.locate(search_term(kind, index_value)):
            for document in map(_DOCUMENT.decode, self._scoped.values(scope, kind)):
                if index_value in document.index:
                    yield document.content

    def iter_list(self, list_name: str) -> Iterator[bytes]:
        """Yield the content of the documents in a list, oldest first. Blocking."""
        for stored in self._scoped.iter_list(list_name):
            yield _DOCUMENT.decode(stored).content
