"""Appends blocks with any timestamps to the ledger of stopped nodes.

The records are executed into one store with the normal ledger code, as in block sync. The other
nodes get hard links to the same LevelDB tables, which are immutable. All nodes then cosign the
final checkpoint and resume from it.
"""

import os
import shutil
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec

from common.leveldb_files import delete_unreferenced_tables
from consensus import HardState, LogPosition
from consensus.ready import PendingWrite
from contracts.state_machine import Candidate
from ledger import store_keys
from ledger.attachments import attach_document, attach_items
from ledger.blocks import Entry
from ledger.checkpoints import Certificate, Checkpoint, Cosignature, cosignature_message
from ledger.codec import encode
from ledger.genesis import GenesisFile
from ledger.records import OFFLINE_ACTOR, Record, RecordHeader, assemble_record, parse_record
from ledger.signatures import Signer
from ledger.statements import record_statement
from ledger.tree import leaf_hash
from ledger.types import Height
from node.replication.credentials.identity import load_genesis, load_identity, read_key_file
from node.replication.replica.chain import Chain
from node.replication.replica.nonce_filter import LOAD_BATCH_SIZE, NonceFilter
from node.replication.replica.raft import RaftLog
from node.replication.replica.settings import ReplicaSettings
from node.replication.replica.write_buffer import WriteBuffer
from node.replication.storage import nonce_filter_file
from node.replication.storage.leveldb import LedgerStore

SETTINGS = ReplicaSettings()

TABLE_SUFFIXES = (".ldb", ".sst")

NODE_LOCAL_PREFIXES = (store_keys.ENTRY, store_keys.OWN_SIGNATURE, store_keys.PROMISE)
"""Key prefixes that are specific to one node or become stale when the ledger is extended."""


Block = tuple[int, Sequence[bytes]]
"""A block's timestamp in Unix milliseconds, and its signed records."""


class RecordSigner:
    """Signs records with the departments' record keys, as an application with its own key would.

    `folders` maps each department to its node's directory.
    """

    def __init__(self, ledger_id: bytes, folders: Mapping[str, Path]) -> None:
        self.names = tuple(folders)
        self._ledger_id = ledger_id
        self._signers = {
            name: Signer(read_key_file(folder / "keys" / "record.key"))
            for name, folder in folders.items()
        }

    def record(
        self,
        department: str,
        kind: str,
        body: Any,
        items: tuple[bytes, ...] = (),
        *,
        document: bytes | None = None,
        now_ms: int | None = None,
    ) -> bytes:
        """Build a signed record.

        `items` or `document` becomes the attachment. `now_ms` is the creation time in Unix
        milliseconds and defaults to the current time.
        """
        attached = data = None
        if items:
            attached, data = attach_items(items)
        elif document is not None:
            attached, data = attach_document(document)
        now_ms = now_ms or time.time_ns() // 1_000_000
        signer = self._signers[department]
        header = RecordHeader(
            version=1,
            ledger_id=self._ledger_id,
            kind=kind,
            department=department,
            actor=OFFLINE_ACTOR,
            key=signer.public_key,
            created_ms=now_ms,
            valid_until_ms=now_ms + 3_600_000,
            nonce=now_ms.to_bytes(6, "big") + os.urandom(10),
            body=msgspec.Raw(encode(body)),
            attached=attached,
        )
        signature = signer.sign(record_statement(self._ledger_id, encode(header)))
        record: Record = assemble_record(header, signature, attached=data)
        return record.to_bytes()


class LedgerWriter:
    """Executes blocks into a store, whose state can be read between two blocks."""

    def __init__(self, store: LedgerStore, genesis: GenesisFile) -> None:
        self.store = store
        self._buffer = WriteBuffer(store, last_batch_number=store.batch_number)
        self._nonces = NonceFilter(store, size_bytes=SETTINGS.nonce_filter_bytes)
        self._chain = Chain(
            genesis, self._buffer, nonces=self._nonces, dirty_pages_max=SETTINGS.dirty_pages_max
        )
        for _ in range(0, self._chain.tip.tree_size + 1, LOAD_BATCH_SIZE):
            self._nonces.load()

    def append(self, time_ms: int, raw_records: Sequence[bytes]) -> None:
        """Append a block. Raises RuntimeError if a contract refuses one of its records."""
        _execute(self._chain, time_ms, raw_records)
        _write(self.store, self._buffer)

    def certify(self, folders: Sequence[Path]) -> None:
        """Certify the last block with the keys in these node directories."""
        _certify_tip(self._chain, self.store, self._buffer, folders)
        _write(self.store, self._buffer)
        nonce_filter_file.save(self.store, self._nonces)


@contextmanager
def open_ledger(folders: Sequence[Path]) -> Iterator[LedgerWriter]:
    """Open the ledger of nodes that are stopped or have never run. On exit, each gets a copy.

    `folders` are the node directories, which must include a quorum of voters.
    """
    first, *others = folders
    with closing(LedgerStore(first / "data")) as store:
        writer = LedgerWriter(store, load_genesis(first / "genesis.json"))
        yield writer
        writer.certify(folders)
    for folder in others:
        _copy_store(first / "data", folder / "data")
        if (first / "data.nonces").exists():
            shutil.copy2(first / "data.nonces", folder)
        # The watermark counts the batches of the replaced store.
        (folder / "keys" / "watermark").unlink(missing_ok=True)


def extend(folders: Sequence[Path], blocks: Iterable[Block]) -> None:
    """Append blocks to the ledger of the nodes in `folders` (see `open_ledger`)."""
    with open_ledger(folders) as writer:
        for time_ms, raw_records in blocks:
            writer.append(time_ms, raw_records)


def _execute(chain: Chain, time_ms: int, raw_records: Sequence[bytes]) -> None:
    records = [parse_record(raw) for raw in raw_records]
    appended = chain.execute(
        term=chain.tip.term,
        entry_hash=_entry_hash(chain.tip.height + 1),
        entry=Entry(time_ms, None, tuple(raw_records)),
        candidates=[
            Candidate(record, "", signature_valid=True, leaf_hash=leaf_hash(record.leaf_bytes))
            for record in records
        ],
    )
    if appended.block.refused:
        raise RuntimeError(f"refused: {appended.block.refused[0]}")


def _entry_hash(height: int) -> bytes:
    """Return a placeholder hash for a Raft entry that was never proposed."""
    return sha256(b"grown %d" % height).digest()


def _write(store: LedgerStore, buffer: WriteBuffer) -> None:
    batch = buffer.take_batch(term=0, vote=None, signed_height=0)
    store.write(batch)
    buffer.on_persisted(batch.number)


def _certify_tip(
    chain: Chain, store: LedgerStore, buffer: WriteBuffer, folders: Sequence[Path]
) -> None:
    """Certify the ledger's tip with every node's key and start the Raft log after it."""
    checkpoint = chain.checkpoint()
    height = Height(checkpoint.height)
    for kind in NODE_LOCAL_PREFIXES:
        for key, _ in store.scan(kind, bytes([kind[0] + 1])):
            buffer.delete(key)
    signatures = [_cosignature(folder / "keys", checkpoint) for folder in folders]
    certificate = Certificate.of(checkpoint, signatures)
    buffer.put(store_keys.certificate_key(height), certificate.to_bytes())
    buffer.put(store_keys.SIGNED_MARK, height.to_bytes(8, "big"))
    buffer.put(store_keys.CAUGHT_UP_MARK, b"")
    log = RaftLog(buffer, store, ledger_id=checkpoint.ledger_id)
    start = LogPosition(height, chain.tip.term, _entry_hash(height))
    hard_state = HardState(log.hard_state().term, None, height)
    log.write(PendingWrite(hard_state, start, (), last_index=height))


def _cosignature(keys: Path, checkpoint: Checkpoint) -> Cosignature:
    identity = load_identity(keys)
    now_s = int(time.time())
    signature = identity.sign_checkpoint(cosignature_message(checkpoint, now_s))
    return Cosignature(identity.node_id, now_s, signature)


def _copy_store(source: Path, target: Path) -> None:
    """Replace a node's store with a copy of another's."""
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target, copy_function=_link_table, ignore=lambda *_: ["LOCK"])
    # Closing a store during compaction leaves an unreferenced table. LevelDB would reuse its number
    # and overwrite the file shared with the other nodes.
    delete_unreferenced_tables(target)


def _link_table(source: str, target: str) -> None:
    (os.link if source.endswith(TABLE_SUFFIXES) else shutil.copy2)(source, target)
