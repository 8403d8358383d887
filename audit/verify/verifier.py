"""Verification of a whole ledger, read from a `LedgerSource`, in nine steps.

    1  genesis       every founder signed it, and its keys and settings are valid
    2  files         a store's files match their checksums, an export's files its checkpoint
    3  leaves        canonical encoding, authors' signatures, attachments
    4  blocks        heights, hash links, times, tree sizes and roots
    5  contracts     on replay, every record is accepted and every state root matches
    6  store         every stored key and value derives from the blocks (data directories only)
    7  raft-log      the entries are signed and match the blocks (data directories only)
    8  certificates  a quorum of voters signed checkpoints of this tree, including every voter
                     change (`audit.verify.certificates`)
    9  consistency   the ledger extends the last checkpoint that this auditor verified

For a successor ledger, the audit starts with the predecessor's blocks, under the predecessor's
genesis. The audit continues after a finding unless later results would be meaningless.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, pairwise
from types import MappingProxyType
from typing import Any, Literal, Protocol

from audit.leaves import read_ledger_id
from audit.verify.certificates import VoterHistory, audit_certificates
from audit.verify.findings import Finding
from audit.verify.key_names import KEY_KINDS, describe_key
from audit.verify.raft_log import RaftLogVerifier
from audit.verify.replay import Replay
from audit.verify.resume import MISSING_ATTACHMENT, PROGRESS_KEY, TREE_HEAD, Progress, read_progress
from audit.verify.segment_reader import audit_segments
from audit.verify.segments import Leaf, SegmentSubmitter, audit_inline, parse_verified_leaves
from audit.verify.spill import ScratchStore, ScratchTable
from contracts.consortium import (
    RULES_SUPPORTED,
    check_genesis,
    get_next_rules,
    get_node,
    next_config_change,
)
from contracts.state_machine import Candidate, successor_tip, tip_after
from contracts.successor_ledger import check_predecessor_end
from ledger import store_keys
from ledger.anchors import Anchor
from ledger.blocks import (
    ENTRY_BYTES_MAX,
    ENTRY_RECORDS_MAX,
    BlockHeader,
    ConfigChange,
    parse_any_leaf,
    parse_block_header,
)
from ledger.checkpoints import Certificate, Checkpoint, Cosignature, is_valid_cosignature
from ledger.codec import encode, parse_known_fields
from ledger.errors import LedgerError, Malformed, NewerFormatVersion, NewerVersion
from ledger.genesis import GenesisFile
from ledger.records import Record, parse_leaf
from ledger.state_tree import unflushed_pages
from ledger.store_keys import prefix_end
from ledger.timestamps import format_time
from ledger.tree import leaf_hash
from ledger.types import Height, LeafIndex

FINDINGS_MAX = 1_000
"""Number of findings at which an audit stops."""

_CODES_BY_STEP = {
    "genesis": ("genesis-invalid", "ledger-mismatch"),
    "files": ("file-corrupt", "store-unreadable"),
    "leaves": ("malformed-leaf", "bad-signature", "attachment-mismatch"),
    "blocks": ("broken-link", "incomplete-block"),
    "contracts": ("record-refused", "wrong-block"),
    "store": ("key-missing", "value-mismatch", "key-unexpected", "metadata-invalid"),
    "raft-log": ("entry-invalid",),
    "certificates": ("certificate-invalid", "certificate-missing", "voter-change-uncertified"),
    "consistency": ("ledger-superseded", "ledger-forked"),
}

STEPS = tuple(_CODES_BY_STEP)

STEP_BY_CODE = {code: step for step, codes in _CODES_BY_STEP.items() for code in codes}
"""The step that a finding normally belongs to. Steps 3 to 6 run together, block by block."""

_HEIGHT_MAX = (1 << 63) - 1

_NO_OVERRIDES: Mapping[bytes, bytes] = MappingProxyType({})

_DERIVED_PREFIXES = (
    store_keys.ATTACHED,
    store_keys.BLOCK,
    store_keys.DOCUMENT,
    store_keys.LIST_ITEM,
    store_keys.LEAF,
    store_keys.NONCE,
    store_keys.RECORD,
    store_keys.TILE,
)

BLOCK_BYTES_MAX = 2 * ENTRY_BYTES_MAX
"""More than the leaves and attachments of any block, which are in memory until its header."""


class SourceUnreadable(Exception):
    """A ledger source cannot be read. `remedy` tells the user what to do."""

    code = "unreadable"
    remedy = "Specify a stopped node's data directory, a copy of one, or a node's URL and --token."

    def __init__(self, message: str, remedy: str | None = None) -> None:
        super().__init__(message)
        self.remedy = self.remedy if remedy is None else remedy


class NodeUnreachable(SourceUnreadable):
    """A running node does not respond."""

    code = "unreachable"
    remedy = (
        "Check that the node is running and that the URL is correct, or specify a copy of its "
        "data directory."
    )


class LedgerSource(Protocol):
    """Read-only access to a ledger's keys and values. Reads may raise SourceUnreadable."""

    @property
    def is_full_store(self) -> bool:
        """Whether the source is a node's complete store, so that every key can be compared."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order."""

    def find_corruption(self) -> Iterable[tuple[str, str]]:
        """Return the location and description of each corruption in the source's files."""


Level = Literal["structure", "signatures", "full"]
"""How thorough an audit is, from fastest to slowest:

    structure    genesis, files, hash links, Merkle tree and certificates
    signatures   also every author's signature and the attachments
    full         also contract execution, every derived key and the Raft log
"""


@dataclass(slots=True)
class AuditResult:
    """The result of an audit.

    Attributes:
        height: The height of the last complete block, which `tree_size` and `root` also describe.
        records: The number of records that this audit read.
        missing_attachments: How many of them lack their attachment.
        is_older: Whether the ledger ends before the trusted checkpoint.
        certified: The checkpoint of the newest valid certificate.
        anchor: That checkpoint with its voters, for later audits to trust.
        signers: The departments whose nodes signed that certificate.
        steps: A one-line summary of each step that passed, by step name.
        failed_steps: The first finding of each step that has any.
        is_finished: False if a finding stopped the audit early.
    """

    ledger_id: bytes
    fingerprint: str
    height: int = 0
    tree_size: int = 0
    root: bytes = b""
    records: int = 0
    time_ms: int = 0
    missing_attachments: int = 0
    is_older: bool = False
    certified: Checkpoint | None = None
    anchor: Anchor | None = None
    signers: tuple[str, ...] = ()
    steps: dict[str, str] = field(default_factory=dict)
    failed_steps: dict[str, Finding] = field(default_factory=dict)
    is_finished: bool = False
    findings: list[Finding] = field(default_factory=list)

    @property
    def is_valid(self) -> bool:
        """Whether the audit had no findings."""
        return not self.findings

    def is_confirmed_by(self, trusted: Anchor) -> bool:
        """Return False for an older copy that ends with other voters than the trusted checkpoint.

        The keys of former voters could have forged such a copy.
        """
        return not self.is_older or (
            self.anchor is not None and self.anchor.voters == trusted.voters
        )


class _Abort(Exception):
    """Stops the audit: later results would be meaningless, or there are too many findings."""


class Verifier:
    """Runs one audit of one ledger source."""

    def __init__(
        self,
        genesis: GenesisFile,
        source: LedgerSource,
        *,
        submit: SegmentSubmitter = audit_inline,
        level: Level = "full",
        trusted_checkpoint: Checkpoint | None = None,
        scratch: ScratchStore | None = None,
        is_export: bool = False,
        incremental: bool = False,
        certified_height: int = 0,
        progress: Callable[[str, int], None] = lambda step, done: None,
    ) -> None:
        """Prepare an audit.

        Args:
            submit: Starts the verification of a segment, inline or on a worker.
            trusted_checkpoint: The last checkpoint that this auditor verified, for step 9.
            scratch: A store for data that does not fit in memory.
            is_export: Whether the source is a ledger export, whose files are to be checked.
            incremental: Whether to resume from the progress in `scratch`, and to save the verified
                ledger there (`audit.verify.resume`). The source must then end with a certified
                block, and missing attachments are not a finding. After a finding, the caller must
                discard `scratch`. Otherwise `scratch` must be empty.
            certified_height: The height up to which an earlier incremental audit has also
                verified the certificates.
            progress: Called with the name of the current phase and the number of leaves processed.
        """
        self._genesis = genesis
        self._first_genesis = genesis.lineage[0]
        self._current_genesis = self._first_genesis
        self._predecessors: list[tuple[GenesisFile, VoterHistory, int]] = []
        self._source = source
        self._submit = submit
        self._level = level
        self._trusted_checkpoint = trusted_checkpoint
        self._report_progress = progress
        self._scratch = scratch
        self._is_export = is_export
        self._is_incremental = incremental
        self._replay = Replay(
            genesis, derive=source.is_full_store, scratch=scratch, persist=incremental
        )
        self._tip = self._replay.tip
        self._tree_heads = ScratchTable(scratch, TREE_HEAD)
        self._missing = ScratchTable(scratch, MISSING_ATTACHMENT)
        self._certified_height = certified_height
        self._has_started = False
        self._voters = VoterHistory([self._replay.tip.voters])
        self._expected_config_changes: dict[int, ConfigChange] = {}
        self._attachments = 0
        self._last_missing_attachment: int | None = None
        self.result = AuditResult(genesis.ledger_id, genesis.fingerprint)

    def advance(self, stop: int) -> int:
        """Do a part of an incremental audit: verify and save the blocks before the leaf `stop`.

        The source needs no later leaves yet. Unless `result` has a finding afterwards, continue
        with another call or with `run`, which alone verifies certificates.

        Returns:
            The tree size after the last complete block. Earlier leaves are not read again.
        """
        with self._stopping_early():
            self._start()
            self._audit_blocks(stop)
            self._flush()
        return self._tip.tree_size

    def run(self) -> AuditResult:
        """Run all steps in order.

        Raises:
            NewerVersion: A block needs a later version, and there is no finding before it or in the
                links and certificates after it.
        """
        try:
            with self._stopping_early():
                self._start()
                self._audit_ledger()
                if self._source.is_full_store and self._level == "full":
                    self._audit_store()
                    self._audit_raft_log()
                self._audit_certificates()
                self._audit_consistency()
                self.result.is_finished = True
                if self._is_incremental and self.result.is_valid:
                    self._flush()
        except SourceUnreadable as error:
            if self._is_incremental:
                raise
            with suppress(_Abort):
                self._add_finding("store-unreadable", "store", str(error))
        for step in self.result.failed_steps:
            self.result.steps.pop(step, None)
        return self.result

    @contextmanager
    def _stopping_early(self) -> Iterator[None]:
        """End the audit with its findings so far. Newer data never hides them."""
        try:
            yield
        except _Abort:
            pass
        except NewerVersion:
            if "genesis" in self.result.steps and not self._is_incremental:
                with suppress(_Abort):
                    self._audit_newer_blocks()
                    self._audit_certificates()
                    self._audit_consistency()
            if not self.result.findings:
                raise

    def _audit_newer_blocks(self) -> None:
        """Verify the links of the remaining blocks, which are the same in every version."""
        self._level = "structure"
        hashes: list[bytes] = []
        first = store_keys.leaf_key(LeafIndex(self._tip.tree_size))
        for _, leaf in self._source.scan(first, prefix_end(store_keys.LEAF)):
            hashes.append(leaf_hash(leaf))
            try:
                header = parse_known_fields(parse_block_header, leaf)
            except Malformed:  # a record
                if len(hashes) > ENTRY_RECORDS_MAX:
                    return
                continue
            records = len(hashes) - 1
            self._audit_links(f"block {header.height}", self._tip.tree_size, header, records)
            self._tip = tip_after(header, leaf, self._tip.tree().extend(hashes))
            self._finish_block(header)
            hashes = []
            if self._tree_heads.is_full:
                self._flush()

    def _add_finding(self, code: str, location: str, detail: str, *, step: str = "") -> None:
        finding = Finding(code, location, detail)
        self.result.findings.append(finding)
        self.result.failed_steps.setdefault(step or STEP_BY_CODE[code], finding)
        if len(self.result.findings) >= FINDINGS_MAX:
            raise _Abort

    def _start(self) -> None:
        if not self._has_started:
            self._has_started = True
            self._audit_genesis()
            self._audit_files()
            self._resume()

    # Steps 1 and 2.

    def _audit_genesis(self) -> None:
        try:
            self._genesis.check()
            for file in self._genesis.lineage:
                check_genesis(file.genesis)
        except NewerVersion:
            raise
        except LedgerError as error:
            self._add_finding("genesis-invalid", "genesis", str(error))
            raise _Abort from None
        founders = len(self._genesis.genesis.departments)
        self.result.steps["genesis"] = (
            f"signed by all {founders} founders"
            if self._genesis.predecessor is None
            else (
                f"signed by {len(self._genesis.signatures)} of {founders} departments; succeeds "
                f"ledger {self._genesis.predecessor.ledger_id.hex()[:16]}… from height "
                f"{self._genesis.genesis.height}"
            )
        )

    def _audit_files(self) -> None:
        if not self._source.is_full_store:
            if read_ledger_id(self._source) not in (None, self._first_genesis.ledger_id):
                self._add_finding("ledger-mismatch", "block 1", "it has a different genesis")
                raise _Abort
            if self._is_export:
                self._find_corrupt_files("every file matches the checkpoint")
            return
        self._find_corrupt_files("all checksums match")
        stored = self._source.get(store_keys.GENESIS_MARK)
        if stored is None:
            self._add_finding("key-missing", "store", "it contains no ledger", step="files")
            raise _Abort
        if stored != self._genesis.genesis_bytes:
            self._add_finding("ledger-mismatch", "store", "it has a different genesis")
            raise _Abort

    def _find_corrupt_files(self, summary: str) -> None:
        for location, description in self._source.find_corruption():
            self._add_finding("file-corrupt", location, description)
        self.result.steps["files"] = summary  # `run` removes it if the step has failed

    # Steps 3 to 5.

    def _audit_blocks(self, stop: int | None) -> list[Leaf]:
        """Verify the next blocks, and return the leaves that follow the last complete one."""
        check_records = self._level != "structure"
        segments = audit_segments(
            self._source,
            self._submit,
            first=self._tip.tree_size,
            stop=stop,
            signatures=check_records,
            attachments=check_records,
        )
        block: list[Leaf] = []
        block_bytes = 0
        for segment, result in segments:
            for leaf in parse_verified_leaves(segment, result):
                if leaf.parsed is None:
                    self._check_not_newer(leaf.data)
                if leaf.finding is not None:
                    self._add_finding(
                        leaf.finding.code, leaf.finding.location, leaf.finding.detail, step="leaves"
                    )
                if leaf.parsed is None:
                    raise _Abort
                block.append(leaf)
                block_bytes += len(leaf.data)
                if not isinstance(leaf.parsed, BlockHeader):
                    block_bytes += len(leaf.parsed.attached or b"")
                if len(block) > ENTRY_RECORDS_MAX + 1 or block_bytes > BLOCK_BYTES_MAX:
                    detail = f"{len(block)} records of {block_bytes} bytes have no block header"
                    self._add_finding("incomplete-block", f"leaf {self._tip.tree_size}", detail)
                    raise _Abort
                if isinstance(leaf.parsed, BlockHeader):
                    self._audit_block(block, leaf.parsed)
                    block, block_bytes = [], 0
                    tables = (self._replay, self._tree_heads, self._missing)
                    if any(table.is_full for table in tables):
                        self._flush()
            self._report_progress("ledger", segment.first + len(segment.leaves))
        return block

    def _check_not_newer(self, leaf: bytes) -> None:
        """Raise NewerFormatVersion if later rules may explain a leaf that cannot be parsed."""
        if self._level == "full":  # the other levels have no state
            upgrade = get_next_rules(self._replay.view())
            if upgrade is None or upgrade.number <= RULES_SUPPORTED:
                return
        try:
            if not isinstance(parse_any_leaf(leaf), BlockHeader):
                parse_leaf(leaf)
        except NewerFormatVersion:
            raise
        except Malformed:
            return

    def _audit_ledger(self) -> None:
        if block := self._audit_blocks(None):
            self.result.records += len(block)
            location = f"leaf {self._tip.tree_size}"
            self._add_finding(
                "incomplete-block", location, f"{len(block)} records have no block header"
            )
        for index in self._replay.find_reused_nonces():
            detail = "replayed: its key has already used this nonce"
            self._add_finding("record-refused", f"leaf {index}", detail)
        self._summarize_ledger()

    def _resume(self) -> None:
        """Resume from the progress in the scratch store, if there is any."""
        if self._scratch is None or not self._is_incremental:
            return
        progress = read_progress(self._scratch.get)
        if progress is None:
            return
        self._replay.restore(progress.replay)
        self._tip = self._replay.tip
        self._voters = VoterHistory(progress.voter_sets, progress.voter_heights)
        lineage = pairwise(self._genesis.lineage)
        for voters, (file, successor) in zip(progress.predecessors, lineage, strict=False):
            self._predecessors.append((file, VoterHistory(*voters), successor.genesis.height))
            self._current_genesis = successor

    def _encode_progress(self) -> dict[bytes, bytes]:
        if not self.result.is_valid:  # an audit that resumed here would miss the finding
            return {PROGRESS_KEY: b""}
        progress = Progress(
            self._replay.snapshot(),
            self._voters.heights,
            self._voters.sets,
            tuple((voters.sets, voters.heights) for _, voters, _ in self._predecessors),
        )
        return {
            PROGRESS_KEY: encode(progress),
            store_keys.GENESIS_MARK: self._genesis.genesis_bytes,
            store_keys.TIP_MARK: self._tip.to_bytes(),
        }

    def _flush(self) -> None:
        """Between blocks, write the values in memory and the progress in one atomic batch."""
        assert self._scratch is not None, "without a store, no table is ever full"
        puts = self._encode_progress() if self._is_incremental else {}
        for table in (self._replay, self._tree_heads, self._missing):
            puts |= table.take_unsaved()
        self._scratch.write(puts)

    def _get_tree_head(self, height: int) -> tuple[int, bytes] | None:
        """Return the tree size and root after a block, or None if there is no such block."""
        tree_head = (
            self._tree_heads.get(height.to_bytes(8, "big")) if 0 <= height < 1 << 63 else None
        )
        return None if tree_head is None else (store_keys.read_number(tree_head[:8]), tree_head[8:])

    def _summarize_ledger(self) -> None:
        tip, result = self._tip, self.result
        result.height, result.tree_size = tip.height, tip.tree_size
        result.root, result.time_ms = tip.tree().root(), tip.time_ms
        missing = f", {result.missing_attachments} missing" if result.missing_attachments else ""
        if self._level != "structure" and self._last_missing_attachment is not None:
            self._add_finding(
                "key-missing",
                f"leaf {self._last_missing_attachment}",
                f"its items are missing; attachments: {self._attachments} present{missing}",
                step="leaves",
            )
        result.steps["leaves"] = (
            f"{result.records} records, signatures not checked"
            if self._level == "structure"
            else f"{result.records} records with valid signatures, {self._attachments} attachments"
            f"{missing}"
        )
        result.steps["blocks"] = f"{tip.height} blocks linked to genesis"
        if self._level == "full":
            result.steps["contracts"] = f"replayed; state root {tip.state_root.hex()[:16]}…"

    def _audit_block(self, leaves: list[Leaf], header: BlockHeader) -> None:
        """Verify a block's signatures, its links and, at the full level, its execution.

        Args:
            leaves: The leaves of the block's records, followed by the leaf of its header.
        """
        location = f"block {header.height}"
        header_leaf = leaves.pop()
        records = [leaf.parsed for leaf in leaves if isinstance(leaf.parsed, Record)]
        self.result.records += len(records)
        for leaf, record in zip(leaves, records, strict=True):
            self._attachments += record.attached is not None
            if record.header.attached is not None and record.attached is None:
                self.result.missing_attachments += 1
                if self._is_incremental:
                    self._missing.update({leaf.index.to_bytes(8, "big"): b""})
                elif leaf.finding is None:
                    self._last_missing_attachment = leaf.index
            if not leaf.signature_valid:
                self._add_finding(
                    "bad-signature",
                    f"leaf {leaf.index}",
                    f"attributed to {record.header.department}",
                )
        self._audit_links(location, header_leaf.index - len(records), header, len(records))
        if self._level == "full":
            candidates = [
                Candidate(record, "", leaf.signature_valid, leaf.leaf_hash)
                for leaf, record in zip(leaves, records, strict=True)
            ]
            self._replay_block(location, header_leaf.data, header, candidates)
        else:
            hashes = [leaf.leaf_hash for leaf in (*leaves, header_leaf)]
            self._tip = tip_after(header, header_leaf.data, self._tip.tree().extend(hashes))
        self._finish_block(header)

    def _finish_block(self, header: BlockHeader) -> None:
        """Record what the certificates of the new tip will be verified against."""
        tip = self._tip
        tree_head = tip.tree_size.to_bytes(8, "big") + tip.tree().root()
        self._tree_heads.update({tip.height.to_bytes(8, "big"): tree_head})
        self._voters.add_block(header)
        for genesis in self._genesis.lineage[1:]:
            if genesis.genesis.height == header.height:
                self._start_successor(genesis)

    def _start_successor(self, genesis: GenesisFile) -> None:
        """Switch from a predecessor, at its last certified block, to its successor ledger."""
        height = genesis.genesis.height
        size, root = self._get_tree_head(height) or (0, b"")
        end = Checkpoint(self._current_genesis.ledger_id, height, size, root)
        try:
            check_predecessor_end(genesis, end, self._voters.required_sets(height))
        except LedgerError as error:
            self._add_finding("genesis-invalid", f"block {height}", str(error))
            raise _Abort from None
        if self._level != "full":
            self._tip = successor_tip(self._tip, genesis, state_root=self._tip.state_root)
        self._predecessors.append((self._current_genesis, self._voters, height))
        self._current_genesis, self._voters = genesis, VoterHistory([self._tip.voters], [height])

    def _replay_block(
        self, location: str, data: bytes, header: BlockHeader, candidates: list[Candidate]
    ) -> None:
        """Replay one block (step 5), and compare the keys derived from it with the store's."""
        config_change = next_config_change(self._replay.view(), self._replay.tip.voters)
        if config_change is not None:
            self._expected_config_changes[header.height] = config_change
        try:
            replayed = self._replay.execute_candidates(
                header, candidates, attachments_verified=True
            )
        except Malformed as error:  # the successor's genesis does not match the state
            self._add_finding("genesis-invalid", location, str(error))
            raise _Abort from None
        for refused in replayed.block.refused:
            refusal = refused.refusal
            if refusal.code != "bad-signature":
                name = "?" if refused.record_id is None else refused.record_id.hex()[:16]
                detail = f"record {name}…: {refusal.code}: {refusal.detail}"
                self._add_finding("record-refused", location, detail)
        if replayed.block.header_bytes != data:
            self._add_finding(
                "wrong-block", location, _describe_difference(replayed.block.header, header)
            )
            raise _Abort
        self._tip = self._replay.tip
        if self._source.is_full_store:
            for key, value in replayed.derived:
                self._compare_key(key, value, location)

    def _audit_links(
        self, location: str, first_leaf_index: int, header: BlockHeader, record_count: int
    ) -> None:
        tip = self._tip
        if header.ledger_id != self._current_genesis.ledger_id:
            self._add_finding(
                "ledger-mismatch", location, "this block belongs to a different ledger"
            )
            raise _Abort
        checks: tuple[tuple[str, Any, Any], ...] = (
            ("height", header.height, tip.height + 1),
            ("previous hash", header.previous_hash, tip.block_hash),
            ("tree size", header.tree_size, first_leaf_index),
            ("tree root", header.tree_root, tip.tree().root()),
            ("record count", header.record_count, record_count),
        )
        mismatches = [name for name, claimed, expected in checks if claimed != expected]
        if header.time_ms < tip.time_ms:
            mismatches.append("time")
        if header.term < tip.term:
            mismatches.append("term")
        if mismatches:
            self._add_finding("broken-link", location, f"wrong: {', '.join(mismatches)}")
            raise _Abort

    # Step 6.

    def _compare_key(self, key: bytes, value: bytes, location: str) -> None:
        if key[:1] == store_keys.LEAF:
            return  # the replay read the leaf from this very key
        stored = self._source.get(key)
        if stored is None:
            self._add_finding(
                "key-missing", f"{location}, {describe_key(key)}", "it is not in the store"
            )
        elif stored != value:
            self._add_finding(
                "value-mismatch", f"{location}, {describe_key(key)}", "the stored value differs"
            )

    def _audit_store(self) -> None:
        for prefix in _DERIVED_PREFIXES:
            count = sum(1 for _ in self._source.scan(prefix, prefix_end(prefix)))
            expected = self._replay.key_counts.get(prefix, 0)
            if count > expected:
                detail = f"{count - expected} more than the blocks produce"
                self._add_finding("key-unexpected", f"{KEY_KINDS[prefix]} keys", detail)
        self._compare_table(store_keys.STATE_VALUE, self._replay.state)
        self._compare_table(
            store_keys.STATE_PAGE, self._replay.pages, overrides=self._recompute_unflushed_pages()
        )
        if self._source.get(store_keys.TIP_MARK) != self._replay.tip.to_bytes():
            self._add_finding("metadata-invalid", "mark tip", "it does not match the last block")
        known_prefixes = b"".join(KEY_KINDS)
        for key, _ in self._source.scan(b"", b"\xff"):
            if key[0] not in known_prefixes:
                self._add_finding("key-unexpected", describe_key(key), "unknown key prefix")
        self.result.steps["store"] = "every key derives from the blocks"

    def _recompute_unflushed_pages(self) -> dict[bytes, bytes]:
        """Return the state pages, by store key, that a node would recompute at startup."""
        height = self._replay.tip.height
        changed = [
            key for key, _ in self._source.scan(store_keys.CHANGED, prefix_end(store_keys.CHANGED))
        ]
        newest = range(max(1, height - len(changed) + 1), height + 1)
        if changed != [store_keys.changed_key(Height(changed_height)) for changed_height in newest]:
            detail = "they do not cover exactly the newest blocks"
            self._add_finding("key-unexpected", KEY_KINDS[store_keys.CHANGED], detail)
        try:
            pages = unflushed_pages(self._source.get, Height(height))
        except Malformed as error:
            self._add_finding("value-mismatch", KEY_KINDS[store_keys.CHANGED], str(error))
            return {}
        return {store_keys.state_page_key(path): page for path, page in pages.items()}

    def _compare_table(
        self,
        prefix: bytes,
        expected: ScratchTable,
        *,
        overrides: Mapping[bytes, bytes] = _NO_OVERRIDES,
    ) -> None:
        """Compare all values under a key prefix with the store's.

        Args:
            overrides: Values that take precedence over the stored ones, by store key.
        """
        seen = 0
        stored = self._source.scan(prefix, prefix_end(prefix))
        for key, value in chain(
            overrides.items(), (pair for pair in stored if pair[0] not in overrides)
        ):
            seen += 1
            expected_value = expected.get(key[1:])
            if expected_value is None:
                self._add_finding(
                    "key-unexpected", describe_key(key), "it does not derive from the blocks"
                )
            elif expected_value != value:
                self._add_finding("value-mismatch", describe_key(key), "the stored value differs")
        count = sum(1 for _ in expected.items())
        if seen < count:
            self._add_finding("key-missing", f"{KEY_KINDS[prefix]} keys", f"{count - seen} missing")

    # Step 7.

    def _audit_raft_log(self) -> None:
        log = RaftLogVerifier(
            self._source,
            self._genesis.ledger_id,
            tip_height=self._replay.tip.height,
            view=self._replay.view(),
            expected_config_changes=self._expected_config_changes,
            voters=self._voters,
            get_tree_head=self._get_tree_head,
            add_finding=partial(self._add_finding, step="raft-log"),
        )
        summary = log.audit()
        if summary is not None:
            self.result.steps["raft-log"] = summary

    # Steps 8 and 9.

    def _audit_certificates(self) -> None:
        count = changes = 0
        newest: Certificate | None = None
        for genesis, history, last_height in (
            *self._predecessors,
            (self._current_genesis, self._voters, _HEIGHT_MAX),
        ):
            verified_height = max(genesis.genesis.height, self._certified_height)
            if last_height <= self._certified_height:
                continue
            result = audit_certificates(
                self._source.scan(
                    store_keys.certificate_key(Height(verified_height + 1)),
                    store_keys.certificate_key(Height(last_height + 1)),
                ),
                ledger_id=genesis.ledger_id,
                byzantine_voters=genesis.genesis.byzantine_voters,
                history=history,
                get_tree_head=self._get_tree_head,
                successor_height=0 if genesis is self._current_genesis else last_height,
                verified_height=verified_height,
            )
            for finding in result.findings:
                self._add_finding(finding.code, finding.location, finding.detail)
            count, changes = count + result.count, changes + len(history.change_heights)
            newest = result.newest
        if newest is None:
            self._add_finding("certificate-missing", "certificates", "no certificate is valid")
            return
        self.result.certified = newest.checkpoint
        self.result.anchor = Anchor(
            newest.checkpoint, self._voters.voters_after(newest.height), 1000 * newest.median_s
        )
        self.result.signers = self._get_signing_departments(newest)
        voters = {node_id for sets in self._voters.required_sets(newest.height) for node_id in sets}
        self.result.steps["certificates"] = (
            f"{count} valid; the newest covers height {newest.height}, "
            f"signed by {len(newest.signers)} of {len(voters)} voters"
            + (f"; the voters changed {changes} times" if changes else "")
        )

    def _get_signing_departments(self, certificate: Certificate) -> tuple[str, ...]:
        departments = []
        for entry in certificate.signers:
            cosignature = Cosignature(entry.node_id, entry.timestamp_s, entry.signature)
            assert is_valid_cosignature(certificate.checkpoint, cosignature)
            node = get_node(self._replay.view(), entry.node_id)
            departments.append("?" if node is None else node.department)
        return tuple(sorted(departments))

    def _audit_consistency(self) -> None:
        trusted = self._trusted_checkpoint
        if trusted is None:
            self.result.steps["consistency"] = (
                "no trusted checkpoint from an earlier audit; the only anchor is the genesis of "
                + format_time(self._genesis.genesis.created_ms)
            )
            return
        if trusted.ledger_id not in self._genesis.ledger_ids:
            detail = f"its successor was verified up to height {trusted.height}"
            self._add_finding("ledger-superseded", f"block {self.result.height}", detail)
            return
        for predecessor, successor in pairwise(self._genesis.lineage):
            height = successor.genesis.height
            if trusted.ledger_id == predecessor.ledger_id and trusted.height > height:
                self.result.steps["consistency"] = (
                    f"the predecessor was verified up to height {trusted.height}; this ledger "
                    f"succeeds it from height {height}"
                )
                return
        location = f"block {trusted.height}"
        tree_head = self._get_tree_head(trusted.height)
        if tree_head is None:
            self.result.is_older = True
            self.result.steps["consistency"] = (
                f"an older copy: it ends before the trusted checkpoint at height {trusted.height}"
            )
        elif tree_head != (trusted.tree_size, trusted.root):
            self._add_finding("ledger-forked", location, "it differs from the trusted checkpoint")
        else:
            self.result.steps["consistency"] = (
                f"extends the trusted checkpoint at height {trusted.height}"
            )


def _describe_difference(computed: BlockHeader, stored: BlockHeader) -> str:
    names = [
        name
        for name in computed.__struct_fields__
        if getattr(computed, name) != getattr(stored, name)
    ]
    return f"replaying its records produces a different {', '.join(names) or 'encoding'}"
