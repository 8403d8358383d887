"""Archives of old items: written if ballots name this department as a holder, and read then.

Each archive is a folder of static files (`ledger.archives`), named by its last moment.
"""

import asyncio
import shutil
from collections.abc import AsyncGenerator
from contextlib import closing
from pathlib import Path

from audit.sources.archived import ArchiveFolder, archived
from audit.verify import Unreadable
from contracts.archives import Archive, ArchiveHold, Holder, archives, held_until
from ledger.archives import INDEX, archive_files, first_leaf_since, items_between
from ledger.errors import LedgerError
from ledger.store_keys import attached_key, items_compacted, items_removed
from ledger.types import LeafIndex
from node.errors import Unavailable
from node.peers.rpc import OneQuestion, RpcError
from node.replica.ports import Alarm, Rejected
from node.shell.files import (
    FREE_BYTES_MIN,
    private_folder,
    sync_folder,
    unavailable,
    write_whole,
)
from node.shell.identity import Author, Draft
from node.shell.runtime import Node
from node.shell.store.leveldb import LevelStore
from node.shell.threads import in_thread
from node.shell.watching import Alarms

TIMEOUT_S = 30.0

OVERTAKEN = ("nothing-to-change", "unknown-archive")
"""Refusals if another node has signed meanwhile, or ballots or other holders chose otherwise.

The next look finds that.
"""

UNFINISHED = "unfinished"
"""The folder, among the archives, of one that is being written."""

ARCHIVE = "archive"
"""The method: takes an archive's `until_ms` and a file's name, `1798761600000/index`. Returns the
file in parts of CHUNK_BYTES."""

CHUNK_BYTES = 1024 * 1024

LOOK_S = 10.0
"""Seconds between two looks at the ledger's archives."""

AGAIN_S = 600.0
"""Seconds until the next attempt, if an archive cannot be written or its signature is refused."""

COMPACTED_LEAVES = 100_000
"""Leaves whose old attachments LevelDB drops from its files at a time, in a second or so."""


class Archives:
    """The archives in a folder. The node's store answers from them (`LevelStore.archived`)."""

    def __init__(self, folder: Path, alarms: Alarms) -> None:
        """Open every archive in the folder. One that cannot be read is an alarm."""
        self._folder = folder
        self._alarms = alarms
        self._opened: dict[int, ArchiveFolder] = {}
        self._senders: set[bytes] = set()
        for index in sorted(folder.glob(f"*/{INDEX}")):
            try:
                opened = ArchiveFolder(index.parent)
            except Unreadable as error:
                self.failed(error)
            else:
                self._opened[opened.index.until_ms] = opened

    @property
    def has_failed(self) -> bool:
        """True from a failure until `work`."""
        return "" in self._alarms.about("archive-unfit")

    def get(self, key: bytes) -> bytes | None:
        """Return the items at a store's key, or None if no archive here has them."""
        try:
            return archived(tuple(self._opened.values()), key)
        except Unreadable as error:
            self.failed(error, about=str(self._folder))  # until the node starts again
            return None

    async def serve(self, sender: bytes, body: bytes) -> AsyncGenerator[bytes, None]:
        """Answer `ARCHIVE`. Raises RpcError."""
        until_ms, _, name = body.decode("ascii", "replace").partition("/")
        opened = {str(each): known for each, known in tuple(self._opened.items())}.get(until_ms)
        if opened is None or name not in {INDEX, *map(str, range(len(opened.index.parts)))}:
            raise RpcError("unknown-archive", "it is not here")
        async with OneQuestion(self._senders, sender):
            at = 0
            try:
                while data := await in_thread(opened.read, name, at, CHUNK_BYTES):
                    yield data
                    at += len(data)
            except Unreadable as error:
                self.failed(error, about=str(self._folder))
                raise RpcError("unknown-archive", "it cannot be read") from None

    def failed(self, error: Unreadable | Unavailable | LedgerError, *, about: str = "") -> None:
        """Tell the operator that an archive cannot be written or read."""
        self._alarms.stands(Alarm("archive-unfit", f"{error}. {error.remedy}"), about=about)

    def work(self) -> None:
        """Tell the operator that every archive that has to be here is."""
        self._alarms.is_over("archive-unfit")

    def digest(self, node: Node, wanted: Archive) -> bytes:
        """Return an archive's digest. Write the archive first if it is not there. Blocks.

        Raises ItemsMissing, Unavailable or Unreadable.
        """
        opened = self._opened.get(wanted.until_ms)
        if opened is None or opened.index.after_ms != wanted.after_ms:
            opened = self._opened[wanted.until_ms] = self._write(node, wanted)
        return opened.digest

    def check(self, wanted: Archive) -> None:
        """Read the whole archive. Blocks. Raises Unreadable if a part is missing or damaged."""
        self._opened[wanted.until_ms].check()

    def _write(self, node: Node, wanted: Archive) -> ArchiveFolder:
        """Write an archive. Only then remove those that it replaces: they may have its items.

        Raises ItemsMissing, Unavailable or Unreadable.
        """
        folder, unfinished = self._folder / str(wanted.until_ms), self._folder / UNFINISHED
        made = unfinished / folder.name
        shutil.rmtree(unfinished, ignore_errors=True)
        try:
            private_folder(self._folder)
            private_folder(made)
            self._write_files(node, wanted, made)
            self._opened.pop(wanted.until_ms, None)
            if folder.exists():
                folder.rename(unfinished / "replaced")
            made.rename(folder)
            for changed in (unfinished, self._folder):
                sync_folder(changed)  # the store removes the items once others have signed, too
        except OSError as error:
            raise unavailable(error, folder) from None
        finally:
            shutil.rmtree(made, ignore_errors=True)  # after a failure, the node needs the room
        for until_ms, other in list(self._opened.items()):
            if other.index.after_ms == wanted.after_ms:  # ballots have decided anew since
                del self._opened[until_ms]
                shutil.rmtree(self._folder / str(until_ms), ignore_errors=True)
        shutil.rmtree(unfinished, ignore_errors=True)
        return ArchiveFolder(folder)

    def _write_files(self, node: Node, wanted: Archive, folder: Path) -> None:
        with closing(node.store.snapshot()) as snapshot:
            first, stop = (
                first_leaf_since(snapshot.get, node.events.height, time_ms)
                for time_ms in (wanted.after_ms, wanted.until_ms)
            )
            items = items_between(snapshot.get, snapshot.scan, first, stop)
            for name, data in archive_files(wanted.after_ms, wanted.until_ms, items):
                if node.events.stopping:
                    raise Unavailable("the node stops")
                if shutil.disk_usage(folder).free - len(data) < FREE_BYTES_MIN:
                    raise Unavailable(
                        f"{self._folder}: the archive would leave less than 0.5 GB free",
                        remedy="Make room on the disk, or put `node.archives` on a larger one.",
                    )
                write_whole(folder / name, data)


async def tend_archives(node: Node, author: Author, held: Archives) -> None:
    """Hold this department's archives, and let the store's files shrink, every ten seconds."""
    await node.until_whole()
    shrunk = items_compacted(node.store.get)
    while True:
        is_well = await hold_archives(node, author, held)
        stop = await free_room(node.store, shrunk)
        if stop > shrunk:
            node.replica.has_compacted(stop)
            shrunk = stop
        await asyncio.sleep(LOOK_S if is_well else AGAIN_S)


async def free_room(store: LevelStore, first: LeafIndex) -> LeafIndex:
    """Drop the items that have left a store from its files, from the leaf `first` on.

    Returns the next leaf.
    """
    _, stop = items_removed(store.get)
    while first < stop:
        last = LeafIndex(min(first + COMPACTED_LEAVES, stop))
        await in_thread(store.compact, attached_key(first), attached_key(last))
        first = last
    return first


async def hold_archives(node: Node, author: Author, held: Archives) -> bool:
    """Write each archive that this department is to hold, and sign it. Returns True if all is well.

    Else an alarm says why not, until all is. A node that catches up does nothing yet, because
    ballots may have replaced the decisions that it knows.
    """
    is_holder = any(node.department in each.holders for each in archives(node.view()))
    if not is_holder and not held.has_failed:
        return True
    if await node.read_barrier(timeout_s=TIMEOUT_S) is None:
        return True
    failure = None
    for wanted in archives(node.view()):
        if node.department in wanted.holders:
            try:
                await _hold(node, author, held, wanted)
            except (LedgerError, Unavailable, Unreadable) as error:
                failure = error
    if failure is None:
        held.work()
    else:
        held.failed(failure)
    return failure is None


async def _hold(node: Node, author: Author, held: Archives, wanted: Archive) -> None:
    """Write an archive if it is not here, and sign its digest if no node of the department has.

    Raises ItemsMissing, Unavailable or Unreadable. Raises Unavailable also if others have signed
    another digest, and too few agree on one.
    """
    digest = await in_thread(held.digest, node, wanted)
    if wanted.digest not in (None, digest):
        raise Unavailable(
            f"the archive {wanted.until_ms} differs from that of the other holders",
            remedy="Replace its folder in `node.archives` by that of a department that holds it: "
            "`concordat consortium status`. Then start the node again.",
        )
    node.replica.archive_is_held(digest)
    if Holder(node.department, digest) not in wanted.signed:
        await in_thread(held.check, wanted)  # somebody may have copied only a part of it
        draft = Draft("archive.hold", ArchiveHold(wanted.until_ms, digest), "node")
        record = author.build(draft).to_bytes()
        outcome = await node.submit(record, wait="committed", timeout_s=TIMEOUT_S)
        if isinstance(outcome, Rejected) and outcome.code not in OVERTAKEN:
            raise Unavailable(f"the ledger does not take the digest: {outcome.code}")
    others = [each.department for each in wanted.signed if each.digest != digest]
    if others and held_until(node.view()) < wanted.until_ms:
        raise Unavailable(
            f"{', '.join(others)} signed another archive {wanted.until_ms} than this node, and too "
            "few departments agree on one",
            remedy="All items are still at every node. At these departments and here, move the "
            "archive's folder out of `node.archives` and start the node again. It writes anew.",
        )
