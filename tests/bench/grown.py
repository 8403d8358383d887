"""Fast creation of a ledger of any length, on the disks of stopped nodes.

Through the nodes, ten million signed records take an hour, because each node checks every
signature. Here several processes sign the records as usual. One process executes them into one
node's store with the ledger's own code, like a node that catches up. The other nodes get links to
the same tables, which LevelDB never changes. Every node signs the end, and they continue from
there.
"""

import os
import shutil
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import closing
from hashlib import sha256
from multiprocessing import get_context
from pathlib import Path

from audit.sources.leveldb_files import delete_unreferenced_tables
from bench.cluster import Authors, Nodes
from bench.records import request_of
from consensus import EntryPoint, HardState
from consensus.ready import Unwritten
from contracts.state_machine import Candidate
from ledger import store_keys
from ledger.blocks import Entry
from ledger.checkpoints import Certificate, Checkpoint, Cosignature, cosignature_message
from ledger.records import parse_record
from ledger.tree import leaf_hash
from ledger.types import Height
from node.credentials.identity import load_genesis, load_identity
from node.replica.chain import Chain
from node.replica.nonce_filter import LOAD_BATCH_SIZE, NonceFilter
from node.replica.raft import RaftLog
from node.replica.settings import ReplicaSettings
from node.replica.write_buffer import WriteBuffer
from node.storage import nonce_filter_file
from node.storage.leveldb import LevelStore

SETTINGS = ReplicaSettings()

BLOCKS_AHEAD = 8
"""Limit of the blocks whose records are being signed or wait."""

TABLES = (".ldb", ".sst")

NODES_OWN = (store_keys.ENTRY, store_keys.OWN_SIGNATURE, store_keys.PROMISE)
"""Kinds of keys that belong to one node only, or are out of date after the growth."""


Block = tuple[int, Sequence[bytes]]
"""The time of a block, Unix time in milliseconds, and its signed records."""

Make = Callable[[Authors, int], Iterable[bytes]]
"""Makes a number of signed records. Other processes call it."""


def requests_of(authors: Authors, count: int) -> Iterator[bytes]:
    """Make signed grant requests."""
    return (request_of(authors, number) for number in range(count))


def grow(cluster: Nodes, count: int, make: Make = requests_of) -> None:
    """Add `count` signed records, in whole blocks. Stops the nodes and starts them again."""
    for department in cluster.cluster.departments.values():
        department.stop()
    signed = _signed(cluster.ledger_id, cluster.folders, count, make)
    extend(
        tuple(cluster.folders.values()), ((time.time_ns() // 1_000_000, each) for each in signed)
    )
    cluster.cluster.start()


def extend(folders: Sequence[Path], blocks: Iterable[Block]) -> None:
    """Add blocks to the ledger of stopped nodes, also of some that have never started.

    folders: of the nodes. Enough of them have to vote.
    """
    first, *others = folders
    with closing(LevelStore(first / "data")) as store:
        _extend(store, folders, blocks)
    for folder in others:
        _copy(first / "data", folder / "data")
        if (first / "data.nonces").exists():
            shutil.copy2(first / "data.nonces", folder)
        # It counts the batches of the store that was.
        (folder / "keys" / "watermark").unlink(missing_ok=True)


def _extend(store: LevelStore, folders: Sequence[Path], blocks: Iterable[Block]) -> None:
    buffer = WriteBuffer(store, last_batch_number=store.batch_number)
    nonces = NonceFilter(store, size_bytes=SETTINGS.nonce_filter_bytes)
    genesis = load_genesis(folders[0] / "genesis.json")
    chain = Chain(genesis, buffer, nonces=nonces, dirty_pages_max=SETTINGS.dirty_pages_max)
    for _ in range(0, chain.tip.tree_size + 1, LOAD_BATCH_SIZE):
        nonces.load()
    for time_ms, raws in blocks:
        _execute(chain, time_ms, raws)
        _write(store, buffer)
    _end_here(chain, store, buffer, folders)
    _write(store, buffer)
    nonce_filter_file.save(store, nonces)


def _execute(chain: Chain, time_ms: int, raws: Sequence[bytes]) -> None:
    """Execute the next block of newly signed records."""
    records = [parse_record(raw) for raw in raws]
    appended = chain.execute(
        term=chain.tip.term,
        entry_hash=_entry_hash(chain.tip.height + 1),
        entry=Entry(time_ms, None, tuple(raws)),
        candidates=[
            Candidate(record, "", signature_valid=True, leaf_hash=leaf_hash(record.leaf_bytes))
            for record in records
        ],
    )
    if appended.block.refused:
        raise RuntimeError(f"refused: {appended.block.refused[0]}")


def _entry_hash(height: int) -> bytes:
    """Make a substitute for the hash of an entry that nobody proposed."""
    return sha256(b"grown %d" % height).digest()


def _write(store: LevelStore, buffer: WriteBuffer) -> None:
    batch = buffer.take_batch(term=0, vote=None, signed_height=0)
    store.write(batch)
    buffer.on_persisted(batch.number)


def _end_here(
    chain: Chain, store: LevelStore, buffer: WriteBuffer, folders: Sequence[Path]
) -> None:
    """Let every node sign the ledger's end, and begin the Raft log after it."""
    checkpoint = chain.checkpoint()
    height = Height(checkpoint.height)
    for kind in NODES_OWN:
        for key, _ in store.scan(kind, bytes([kind[0] + 1])):
            buffer.delete(key)
    signatures = [_cosignature(folder / "keys", checkpoint) for folder in folders]
    certificate = Certificate.of(checkpoint, signatures)
    buffer.put(store_keys.certificate_key(height), certificate.to_bytes())
    buffer.put(store_keys.SIGNED_MARK, height.to_bytes(8, "big"))
    log = RaftLog(buffer, store, ledger_id=checkpoint.ledger_id)
    start = EntryPoint(height, chain.tip.term, _entry_hash(height))
    hard_state = HardState(log.hard_state().term, None, height)
    log.write(Unwritten(hard_state, start, (), last_index=height))


def _cosignature(keys: Path, checkpoint: Checkpoint) -> Cosignature:
    identity = load_identity(keys)
    now_s = int(time.time())
    signature = identity.sign_checkpoint(cosignature_message(checkpoint, now_s))
    return Cosignature(identity.node_id, now_s, signature)


def _copy(source: Path, target: Path) -> None:
    """Give a node another node's store."""
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target, copy_function=_link_table, ignore=lambda *_: ["LOCK"])
    # A store that closes during a compaction leaves an unused table. LevelDB gives its number
    # again, and would write over the other nodes' content.
    delete_unreferenced_tables(target)


def _link_table(source: str, target: str) -> None:
    (os.link if source.endswith(TABLES) else shutil.copy2)(source, target)


# Signing, in processes of its own.

_authors: Authors
_make: Make


def _signed(
    ledger_id: bytes, folders: Mapping[str, Path], count: int, make: Make
) -> Iterator[tuple[bytes, ...]]:
    """Yield the signed records of whole blocks, at least `count` in all."""
    with ProcessPoolExecutor(
        mp_context=get_context("spawn"), initializer=_begin, initargs=(ledger_id, folders, make)
    ) as signers:
        under_way: deque[Future[tuple[bytes, ...]]] = deque()
        for _ in range(-(-count // SETTINGS.block_records_max)):
            under_way.append(signers.submit(_sign_block))
            if len(under_way) > BLOCKS_AHEAD:
                yield under_way.popleft().result()
        for each in under_way:
            yield each.result()


def _begin(ledger_id: bytes, folders: Mapping[str, Path], make: Make) -> None:
    global _authors, _make
    _authors, _make = Authors(ledger_id, folders), make


def _sign_block() -> tuple[bytes, ...]:
    return tuple(_make(_authors, SETTINGS.block_records_max))
