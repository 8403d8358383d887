"""Decides which edition of a file is current, and loads new ones in the background.

1. A file that is renamed into place is loaded at once.
2. A file that changes in place may be half written, so it is loaded once it has been unchanged for
   `SETTLE_S`.
3. Until the new edition is loaded, the previous one is served, for at most `OUTDATED_MAX_S`.
4. Once the new edition is known to be invalid, the previous one is not served: it would be stale.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from node.gateway.sources.file_tables import FileHandle, InvalidFile
from node.system.threads import start_daemon_thread

SETTLE_S = 30.0
"""Longer than the pauses of a program that writes a file while it reads a database."""

OUTDATED_MAX_S = 120.0
"""How long the previous edition is served after a change was noticed."""

QUICK_LOAD_BYTES = 256 * 1024
"""A request waits for a file of up to this size, instead of reading the previous edition."""

COPY_BYTES_MAX = 256 * 1024 * 1024
"""A larger file that needs no parsing is read in place, so overwriting it interrupts lookups."""


class FileVersion(NamedTuple):
    """What changes when a file does."""

    inode: int
    size_bytes: int
    modified_ns: int
    changed_ns: int

    def overwrites(self, earlier: FileVersion) -> bool:
        """Return whether the file has been written in place since an earlier version."""
        is_written = (self.size_bytes, self.modified_ns) != (
            earlier.size_bytes,
            earlier.modified_ns,
        )
        return self.inode == earlier.inode and is_written


class EditionPending(Exception):
    """The file has changed, and neither its new nor its previous edition can be served."""


def read_version(file: Path | int) -> FileVersion:
    """Return the version of a file, given its path or descriptor. Raises OSError."""
    status = os.stat(file)
    return FileVersion(status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)


def is_worth_copying(version: FileVersion) -> bool:
    """Return whether a file that needs no parsing is slow to load, and fits in memory."""
    return QUICK_LOAD_BYTES < version.size_bytes <= COPY_BYTES_MAX


@dataclass(frozen=True)
class _Edition[Content]:
    """A version with its content, or else the arguments of its `InvalidFile`.

    Attributes:
        handle: Keeps the inode from being reused, so that a new file never looks like this one.
    """

    version: FileVersion
    handle: FileHandle
    content: Content | None
    failure: tuple[str, str] = ("", "")

    def get_content(self) -> Content:
        if self.content is None:
            raise InvalidFile(*self.failure)
        return self.content


class EditionLoader[Content]:
    """Holds the latest edition of one file. Thread-safe.

    Args:
        is_read_in_place: Whether the content refers to the file, unless it `is_worth_copying`.
            Overwriting the file then destroys the previous edition, and the format must reveal a
            half-written one.
    """

    def __init__(self, path: Path, *, is_read_in_place: bool) -> None:
        self._path = path
        self._is_read_in_place = is_read_in_place
        self._lock = threading.Lock()
        self._edition: _Edition[Content] | None = None
        self._loading: Future[None] | None = None
        self._outdated_since_s: float | None = None
        self._interrupted: FileVersion | None = None
        self._last_seen: tuple[FileVersion, float, float] | None = None

    def is_settling(self, version: FileVersion) -> bool:
        """Return whether rule 2 delays the loading of the file's current version."""
        seen, changed_s, seen_s = self._last_seen or (version, 0.0, 0.0)
        now_s = time.monotonic()
        if version != seen:
            # A file server's clock may be wrong, but the change came after the last observation.
            age_s = max(0.0, time.time() - version.modified_ns / 1e9)
            changed_s = max(seen_s, now_s - age_s)
        self._last_seen = version, changed_s, now_s
        earlier = [self._edition and self._edition.version, self._interrupted]
        is_overwritten = any(
            each and version.overwrites(each) and self._is_copied(each) for each in earlier
        )
        return is_overwritten and now_s - changed_s < SETTLE_S

    def get(self, load: Callable[[], Content], *, timeout_s: float | None) -> Content:
        """Return the content to serve.

        Args:
            load: Reads the file, on another thread.
            timeout_s: How long a request can wait. With None, wait for any load, however long.

        Raises:
            EditionPending: Try again later.
            InvalidFile, OSError: The current edition cannot be read.
        """
        started_s, has_waited = time.monotonic(), False
        while True:
            with self._lock:
                version, edition = read_version(self._path), self._edition
                is_settling = self.is_settling(version)
                if edition is not None and edition.version == version:
                    self._outdated_since_s = None
                    return edition.get_content()
                if self._outdated_since_s is None:
                    self._outdated_since_s = time.monotonic()
                if self._loading is None and not is_settling:
                    self._loading = start_daemon_thread(self._load, load, version)
                loading, previous = self._loading, self._get_previous(version)
            wait_s = None if timeout_s is None else started_s + timeout_s - time.monotonic()
            is_slow = wait_s is not None and version.size_bytes > QUICK_LOAD_BYTES
            if previous is not None and (is_slow or has_waited):
                wait_s = 0
            if loading is not None and wait([loading], wait_s).done:
                has_waited = True
                loading.result()
            elif previous is not None:
                return previous
            else:
                raise EditionPending("is being written" if loading is None else "is being loaded")

    def has_previous(self) -> bool:
        """Return whether requests can be served while a load runs. Raises OSError."""
        with self._lock:
            return self._get_previous(read_version(self._path)) is not None

    def drop(self) -> None:
        """Forget the loaded edition. This takes no lock, whose holder may wait for a disk."""
        self._edition = None

    def _get_previous(self, version: FileVersion) -> Content | None:
        edition, since_s = self._edition, self._outdated_since_s
        if edition is None or since_s is None or time.monotonic() - since_s >= OUTDATED_MAX_S:
            return None
        is_intact = self._is_copied(edition.version) or edition.version.inode != version.inode
        return edition.content if is_intact else None

    def _is_copied(self, version: FileVersion) -> bool:
        return not self._is_read_in_place or is_worth_copying(version)

    def _load(self, load: Callable[[], Content], version: FileVersion) -> None:
        edition: _Edition[Content] | None = None
        try:
            handle = FileHandle(os.open(self._path, os.O_RDONLY | os.O_NONBLOCK))
            try:
                edition = _Edition(version, handle, load())
            except InvalidFile as error:  # Its traceback would keep the rows in memory.
                edition = _Edition(version, handle, None, (str(error), error.fault))
            self._interrupted = (
                version if read_version(handle.descriptor).overwrites(version) else None
            )
            if self._interrupted:  # The content may be a mixture.
                edition = self._edition
        finally:
            with self._lock:
                if edition is not self._edition:
                    self._outdated_since_s = None
                self._edition, self._loading = edition, None
