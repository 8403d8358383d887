"""Auxiliary LevelDB stores: the vault, the bulk journal and the usage indexes."""

import asyncio
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from threading import Condition, Lock
from typing import Any

from node.errors import Unavailable
from node.replica.errors import NodeError
from node.replica.ports import Alarm
from node.storage.leveldb import FAILURES, open_database, said, unread
from node.system.alarms import Alarms
from node.system.files import remedy_of, unavailable

PAGE_KEYS = 10_000
"""Keys that a scan reads at a time. Between two pages the store may be opened anew."""


ROOM_BYTES = 256 * 1024
"""Room on the disk for opening the store anew, beside the size of its logs, in bytes."""


class SideStore:
    """A store of keys and values. Safe from any thread; blocking.

    Every write is synced, all or nothing. Invariant: nothing is written behind a write that failed.
    """

    def __init__(
        self, path: Path, *, if_damaged: str, alarms: Alarms | None = None, **options: Any
    ) -> None:
        """Open or create the store, for the node's user alone.

        if_damaged: remedy for a damaged store. options: LevelDB's. Raises StoreInUse, StoreCorrupt,
        Unavailable.
        """
        self.path = path
        self._alarms = alarms or Alarms()
        self._options = {"if_damaged": if_damaged, **options}
        self._db: Any = open_database(path, **self._options)
        self._opened = 0
        self._writing = Lock()
        self._changed = Condition()
        self._users = 0
        self._replacing = False
        self._failed = False

    @property
    def failed(self) -> bool:
        """True if the last write failed. Then the next may fail too."""
        return self._failed

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None. Raises Unavailable, StoreCorrupt."""
        with self._used() as database:
            value: bytes | None = database.get(key)
            return value

    def as_now(self) -> Callable[[bytes], bytes | None]:
        """Return a function that gets values as they are now, without later writes.

        It raises Unavailable once the store was opened anew.
        """
        with self._used() as database:
            taken, opened = database.snapshot(), self._opened

        def get(key: bytes) -> bytes | None:
            with self._used():
                if opened != self._opened:
                    raise Unavailable(f"{self.path} was opened anew")
                value: bytes | None = taken.get(key)
                return value

        return get

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys with this prefix, in order, with their values.

        Of later writes it may see some.
        """
        return self._pages(prefix, None, values=True)

    def keys(self, prefix: bytes, *, after: bytes | None = None) -> Iterator[bytes]:
        """Yield the keys with this prefix, in order. after: key behind which to begin."""
        return (key for key, _ in self._pages(prefix, after, values=False))

    def write(self, puts: Mapping[bytes, bytes], deletes: Iterable[bytes] = ()) -> None:
        """Write all of it, durable on return. Raises Unavailable, and then nothing is written."""
        self.prepare(puts, deletes)()

    def prepare(
        self, puts: Mapping[bytes, bytes], deletes: Iterable[bytes] = ()
    ) -> Callable[[], None]:
        """Return a function that does the write, to call once, from any thread.

        It raises as `write` does. LevelDB releases the interpreter's lock for every key that it
        gets. So prepare many keys where nothing else runs.
        """
        deletes = tuple(deletes)
        opened = self._opened
        prepared = None if self._failed else self._batch(puts, deletes)

        def write() -> None:
            with self._writing:
                self._mend()
                batch = prepared
                if batch is None or opened != self._opened:
                    batch = self._batch(puts, deletes)
                try:
                    batch.write()
                except FAILURES as error:
                    raise self._refused(error) from None

        return write

    async def ready(self) -> None:
        """Open the store anew in a thread, if a write failed. Raises Unavailable if it cannot.

        Await it before reads on the event loop, which would otherwise wait for that.
        """
        if self._failed:
            await asyncio.to_thread(self.write, {})

    def close(self) -> None:
        """Close the store once writes and reads under way have ended."""
        with self._writing, self._replaced():
            if self._db is not None:
                self._db.close()

    # Users and their replacement.

    @contextmanager
    def _used(self) -> Iterator[Any]:
        """Give the open database, which stays open meanwhile. Raises Unavailable, StoreCorrupt."""
        with self._changed:
            while self._replacing:
                self._changed.wait()
            if self._db is None:
                self._db = self._open()
            self._users += 1
        try:
            yield self._db
        except FAILURES as error:
            remedy = self._options["if_damaged"]
            raise unread(error, str(self.path), if_damaged=remedy) from None
        finally:
            with self._changed:
                self._users -= 1
                if self._replacing:
                    self._changed.notify_all()

    @contextmanager
    def _replaced(self) -> Iterator[None]:
        """Wait until nobody uses the database, and keep new users out."""
        with self._changed:
            self._replacing = True
            self._changed.wait_for(lambda: not self._users)
        try:
            yield
        finally:
            with self._changed:
                self._replacing = False
                self._changed.notify_all()

    def _batch(self, puts: Mapping[bytes, bytes], deletes: Iterable[bytes]) -> Any:
        with self._used() as database:
            batch = database.write_batch(sync=True)
            for key, value in puts.items():
                batch.put(key, value)
            for key in deletes:
                batch.delete(key)
            return batch

    def _pages(
        self, prefix: bytes, last: bytes | None, *, values: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        while True:
            page: list[tuple[bytes, bytes]] = []
            with self._used() as database:
                start = prefix if last is None else last + b"\x00"
                with database.raw_iterator() as found:
                    found.seek(start)
                    while len(page) < PAGE_KEYS and found.valid():
                        key = found.key()
                        if not key.startswith(prefix):
                            break
                        page.append((key, found.value() if values else b""))
                        found.next()
            yield from page
            if len(page) < PAGE_KEYS:
                return
            last = page[-1][0]

    # Failures.

    def _mend(self) -> None:
        if not self._failed:
            return
        try:
            self._make_sure_of_room()
            with self._replaced():
                if self._db is not None:
                    self._db.close()
                    self._db = None
                self._db = self._open()
        except OSError as error:
            raise self._refused(error) from None
        except NodeError as error:
            self._say(error)
            raise
        self._failed = False
        self._alarms.is_over("disk-unavailable", about=str(self.path))

    def _open(self) -> Any:
        self._opened += 1
        return open_database(self.path, **self._options)

    def _make_sure_of_room(self) -> None:
        """Check that the disk has room to write the logs' content again. Raises OSError if not."""
        room = self.path / "room"
        size = ROOM_BYTES + sum(log.stat().st_size for log in self.path.glob("*.log"))
        try:
            with room.open("wb") as file:
                file.write(bytes(size))
                file.flush()
                os.fsync(file.fileno())
        finally:
            room.unlink(missing_ok=True)

    def _refused(self, error: Exception) -> Unavailable:
        """Mark the store as one to open anew. Returns the error."""
        self._failed = True
        known = (
            unavailable(error, self.path)
            if isinstance(error, OSError) and error.errno
            else Unavailable(f"{self.path}: {said(error)}", remedy=remedy_of(said(error)))
        )
        self._say(known)
        return known

    def _say(self, error: NodeError) -> None:
        detail = f"{error}. {error.remedy}"
        self._alarms.stands(Alarm("disk-unavailable", detail), about=str(self.path))
