"""Remembers the scans of a table's identifiers, so that no request has to wait for one."""

import threading
from contextlib import suppress

import msgspec

from contracts.catalogue import SourceField
from node.errors import Unavailable
from node.gateway.sources.base import ScanStore
from node.gateway.sources.subject_fields import IdentifierColumn

_Stored = dict[str, tuple[str, IdentifierColumn]]
"""For each field and subject kind, on what its scan depended, and the result."""


class ScanMemory:
    """The latest scans of one source. Thread-safe. Its methods block.

    Args:
        settings: Describes on which settings a scan depends. One under others is not recalled.
    """

    def __init__(self, source: str, settings: str) -> None:
        self._source, self._settings = source, settings
        self._lock = threading.Lock()

    def recall(self, store: ScanStore | None, field: SourceField) -> IdentifierColumn | None:
        """Return a field's latest scan, also from before a restart, or None."""
        inputs, column = self._read(store).get(_to_key(field), ("", None))
        return column if inputs == self._describe_inputs(field) else None

    def save(self, store: ScanStore | None, field: SourceField, column: IdentifierColumn) -> None:
        """Replace a field's scan."""
        if store is not None:
            with self._lock, suppress(Unavailable):  # The disk has an alarm of its own.
                scans = self._read(store) | {_to_key(field): (self._describe_inputs(field), column)}
                store.put(self._source, msgspec.msgpack.encode(scans))

    def _read(self, store: ScanStore | None) -> _Stored:
        content = store.get(self._source) if store else None
        with suppress(msgspec.DecodeError):  # Another release wrote it, and a scan replaces it.
            return msgspec.msgpack.decode(content or b"", type=_Stored)
        return {}

    def _describe_inputs(self, field: SourceField) -> str:
        return f"{field.patterns} {self._settings}"


def _to_key(field: SourceField) -> str:
    return f"{field.name} {field.subject_kind}"
