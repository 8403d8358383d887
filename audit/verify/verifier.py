"""Proof of a whole ledger from its bytes, in numbered steps. Bytes come from a `LedgerSource`.

    1  genesis       every founder signed it; keys and settings are within the rules
    2  files         the store's files match their checksums (a data directory only)
    3  leaves        canonical bytes, authors' signatures, attachments
    4  blocks        heights, links, times, tree sizes and roots
    5  contracts     the contracts accept every record at its place; every state root
    6  store         every stored key and value follows from the blocks (a data directory only)
    7  agreement     leaders signed the Raft log, and the blocks were made of it (likewise)
    8  certificates  enough of the voters in force vouch for checkpoints of this tree, and for
                     every change of the voters (`audit.verify.certificates`)
    9  memory        the ledger continues the checkpoint that this auditor saw last

If the ledger continues another one, the audit begins with that one's blocks, under its own genesis.
The audit goes on after a finding, unless later results would mean nothing.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain, pairwise
from types import MappingProxyType
from typing import Any, Literal, Protocol

from audit.evidence.forks import ledger_of
from audit.verify.certificates import VoterHistory, judge_certificates
from audit.verify.findings import Finding
from audit.verify.key_names import KINDS, name_of
from audit.verify.raft_log import AuditedLog
from audit.verify.replay import Replay
from audit.verify.resume import MARK, Progress, ProgressRefused, chained, seal, unseal
from audit.verify.segment_reader import judged_segments
from audit.verify.segments import Judge, Leaf, judge_at_once, reread
from audit.verify.spill import Scratch, ScratchTable
from contracts.consortium import check_genesis, next_step, node
from contracts.state_machine import Candidate, continued_tip, parse_tip, tip_after
from contracts.successor_ledger import check_end
from ledger import store_keys
from ledger.blocks import ENTRY_RECORDS_MAX, BlockHeader, ConfigChange, block_hash
from ledger.checkpoints import Certificate, Checkpoint, Cosignature, check_cosignature
from ledger.errors import LedgerError, Malformed
from ledger.genesis import GenesisFile
from ledger.records import Record
from ledger.state_tree import late_pages
from ledger.store_keys import after
from ledger.types import Height, LeafIndex

PROGRESS_LEAVES = 50_000
"""Number of leaves after which an audit that can be continued writes its progress."""

FINDINGS_MAX = 1_000
"""Number of findings at which an audit stops."""

STEPS = (
    "genesis",
    "files",
    "leaves",
    "blocks",
    "contracts",
    "store",
    "agreement",
    "certificates",
    "memory",
)

_HEIGHT_MAX = (1 << 63) - 1

NONE_LATE: Mapping[bytes, bytes] = MappingProxyType({})

_DERIVED = (
    store_keys.ATTACHED,
    store_keys.BLOCK,
    store_keys.DOCUMENT,
    store_keys.LIST_ITEM,
    store_keys.LEAF,
    store_keys.NONCE,
    store_keys.RECORD,
    store_keys.TILE,
)


_SCRATCHED = (
    store_keys.BLOCK,
    store_keys.NONCE,
    store_keys.STATE_PAGE,
    store_keys.STATE_VALUE,
)
"""Kinds of keys of a scratch store, which are of no use without progress."""


class Unreadable(Exception):
    """The source cannot give more bytes. remedy: what to do now."""

    remedy = "Name the directory of a stopped node or a copy, or a running node's URL and --token."

    def __init__(self, text: str, remedy: str | None = None) -> None:
        super().__init__(text)
        self.remedy = remedy or self.remedy


class Unreachable(Unreadable):
    """A running node does not answer."""

    remedy = (
        "Is the node running, and the address right? You can also name a copy of its data "
        "directory."
    )


class LedgerSource(Protocol):
    """The place from which a ledger's bytes come."""

    @property
    def whole(self) -> bool:
        """True if the source is a node's whole store, so that every key can be compared."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None. Raises Unreadable."""

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order. Raises Unreadable."""

    def damage(self) -> Iterable[tuple[str, str]]:
        """Yield place and description of every damage in its files."""


Level = Literal["structure", "signatures", "full"]
"""Depth of an audit, from fast to full:

structure    genesis, files, links, tree and certificates: the voters vouch for these bytes
signatures   also every author's signature and the attachments
full         also the contracts' results, every derived key and the Raft log
"""


@dataclass(slots=True)
class Report:
    """The result of an audit.

    checkpoint: at the end of the last whole block. certified: the newest valid certificate's.
    signers: departments whose nodes signed it. resumed_height: up to which an earlier audit had
    checked everything, 0 if none was continued. steps: a sentence on what was checked, by name.
    """

    ledger_id: bytes
    fingerprint: str
    height: int = 0
    tree_size: int = 0
    root: bytes = b""
    records: int = 0
    time_ms: int = 0
    resumed_height: int = 0
    certified: Checkpoint | None = None
    signers: tuple[str, ...] = ()
    steps: dict[str, str] = field(default_factory=dict)
    findings: list[Finding] = field(default_factory=list)

    @property
    def holds(self) -> bool:
        """True if there are no findings."""
        return not self.findings


class _Abort(Exception):
    """Later results would mean nothing, or there are too many findings."""


class Verifier:
    """One audit of one source."""

    def __init__(
        self,
        genesis: GenesisFile,
        source: LedgerSource,
        *,
        judge: Judge = judge_at_once,
        level: Level = "full",
        remembered: Checkpoint | None = None,
        scratch: Scratch | None = None,
        secret: bytes | None = None,
        progress: Callable[[str, int], None] = lambda step, done: None,
    ) -> None:
        """Prepare an audit.

        judge: starts the checks of segments. scratch: a store for data that outgrows memory.
        secret: 32 bytes that seal the audit's progress (`audit.verify.resume`). With it, an audit
        at the full level continues the one in the scratch store. Without it, the scratch store must
        be empty. progress(step, done): called with the number of leaves done.
        """
        self._genesis = genesis
        self._first = genesis.lineage[0]
        self._present = self._first
        self._ended: list[tuple[GenesisFile, VoterHistory, int]] = []
        self._source = source
        self._judge = judge
        self._level = level
        self._remembered = remembered
        self._progress = progress
        self._scratch = scratch
        self._secret = secret if level == "full" else None
        if scratch is not None and not scratch.get(MARK):
            for prefix in _SCRATCHED:
                scratch.clear(prefix)
        self._replay = Replay(genesis, derive=source.whole, scratch=scratch)
        self._tip = self._replay.tip
        self._ends = ScratchTable(scratch, store_keys.BLOCK)
        self._ends_digest = bytes(32)
        self._saved_size = 0
        self._voters = VoterHistory([self._replay.tip.voters])
        self._due_steps: dict[int, ConfigChange] = {}
        self._attachments = self._unheld = 0
        self._newest_unheld: int | None = None
        self.report = Report(genesis.ledger_id, genesis.fingerprint)

    def run(self) -> Report:
        """Run all steps in order."""
        try:
            self._step_genesis()
            self._step_files()
            self._step_ledger()
            if self._source.whole and self._level == "full":
                self._step_store()
                self._step_agreement()
            self._step_certificates()
            self._step_memory()
            if self._source.whole:  # a node's store may change
                self._forget_progress()
        except _Abort:
            pass
        except Unreadable as error:
            self.report.findings.append(Finding("store-unreadable", "store", str(error)))
        return self.report

    def _find(self, code: str, place: str, detail: str) -> None:
        self.report.findings.append(Finding(code, place, detail))
        if len(self.report.findings) >= FINDINGS_MAX:
            raise _Abort

    # Steps 1 and 2.

    def _step_genesis(self) -> None:
        try:
            self._genesis.check()
            for file in self._genesis.lineage:
                check_genesis(file.genesis)
        except LedgerError as error:
            self._find("genesis-invalid", "genesis", str(error))
            raise _Abort from None
        founders = len(self._genesis.genesis.departments)
        self.report.steps["genesis"] = (
            f"signed by all {founders} founders"
            if self._genesis.before is None
            else f"signed by {len(self._genesis.signatures)} of {founders} departments; continues "
            f"ledger {self._genesis.before.ledger_id.hex()[:16]}… from height "
            f"{self._genesis.genesis.height}"
        )

    def _step_files(self) -> None:
        if not self._source.whole:
            if ledger_of(self._source) not in (None, self._first.ledger_id):
                self._find("other-ledger", "block 1", "its genesis is another one")
                raise _Abort
            return
        damages = 0
        for place, what in self._source.damage():
            damages += 1
            self._find("file-damaged", place, what)
        if damages == 0:
            self.report.steps["files"] = "every checksum fits"
        stored = self._source.get(store_keys.GENESIS_MARK)
        if stored != self._genesis.genesis_bytes:
            detail = "it holds no ledger" if stored is None else "its genesis is another one"
            self._find("other-ledger", "store", detail)
            raise _Abort
        self._check_whole()

    def _check_whole(self) -> None:
        """Report blocks that a node still lacks, because it joined with a later state."""
        joined = self._source.get(store_keys.JOINED_MARK)
        if joined is not None:
            older = self._source.get(store_keys.history_key(store_keys.TIP_MARK))
            first = 1 if older is None else parse_tip(older).height + 1
            last = parse_tip(joined).height
            self._find("blocks-missing", "store", f"the blocks from {first} to {last}")
            raise _Abort

    # Steps 3 to 5.

    def _step_ledger(self) -> None:
        self._continue()
        deep = self._level != "structure"
        read = judged_segments(
            self._source,
            self._judge,
            first=self._tip.tree_size,
            signatures=deep,
            attachments=deep,
        )
        block: list[Leaf] = []
        for segment, judged in read:
            for leaf in reread(segment, judged):
                if leaf.finding is not None:
                    self._find(leaf.finding.code, leaf.finding.place, leaf.finding.detail)
                if leaf.parsed is None:
                    raise _Abort
                block.append(leaf)
                if len(block) > ENTRY_RECORDS_MAX + 1:
                    detail = f"more than {ENTRY_RECORDS_MAX} records have no block header"
                    self._find("incomplete-block", f"leaf {self._tip.tree_size}", detail)
                    raise _Abort
                if isinstance(leaf.parsed, BlockHeader):
                    self._block(block, leaf.parsed)
                    block = []
                    self._save()
            self._progress("ledger", segment.first + len(segment.leaves))
        if block:
            self.report.records += len(block)
            place = f"leaf {self._tip.tree_size}"
            self._find("incomplete-block", place, f"{len(block)} records have no block header")
        for index in self._replay.repeated_nonces():
            detail = "replayed: its key has used its nonce before"
            self._find("record-refused", f"leaf {index}", detail)
        self._report_ledger()

    def _continue(self) -> None:
        """Continue from the progress in the scratch store, if there is any."""
        if self._scratch is None or self._secret is None:
            return
        kept = self._scratch.get(MARK)
        if not kept:
            return
        progress = unseal(kept, self._secret)
        tip = progress.replayed.tip
        last = self._source.get(store_keys.leaf_key(LeafIndex(tip.tree_size - 1)))
        if (
            progress.ledger_id != self._genesis.ledger_id
            or progress.whole != self._source.whole
            or last is None
            or block_hash(last) != tip.block_hash
        ):
            raise ProgressRefused(f"this ledger has no such block {tip.height}: it is another one")
        self._replay.restore(progress.replayed)
        for _, end in self._scratch.scan(store_keys.BLOCK, after(store_keys.BLOCK)):
            self._ends_digest = chained(self._ends_digest, end)
        if self._ends_digest != progress.ends_digest:
            raise ProgressRefused("the scratch store holds other blocks than the progress says")
        self._tip, self._saved_size = tip, tip.tree_size
        self._voters = VoterHistory(progress.voter_sets, progress.voter_heights)
        for file in self._genesis.lineage:
            if file.genesis.height <= tip.height:
                self._present = file
        self._due_steps = dict(progress.due_steps)
        self._attachments, self._unheld = progress.attachments, progress.unheld
        self._newest_unheld = progress.newest_unheld
        self.report.records, self.report.resumed_height = progress.records, tip.height

    def _save(self) -> None:
        """Save data that memory cannot hold, and the progress, after a block."""
        if self._scratch is None:
            return
        due = self._tip.tree_size - self._saved_size >= PROGRESS_LEAVES
        if not (self._replay.is_full or self._ends.is_full or (due and self._secret is not None)):
            return
        puts = self._replay.unsaved() | self._ends.unsaved()
        puts[MARK] = b""
        if self._secret is not None and self.report.holds:
            progress = Progress(
                version=1,
                ledger_id=self._genesis.ledger_id,
                whole=self._source.whole,
                replayed=self._replay.progress(),
                records=self.report.records,
                attachments=self._attachments,
                ends_digest=self._ends_digest,
                voter_heights=(self._present.genesis.height, *self._voters.changes),
                voter_sets=self._voters.sets,
                due_steps=tuple(sorted(self._due_steps.items())),
                unheld=self._unheld,
                newest_unheld=self._newest_unheld,
            )
            puts[MARK] = seal(progress, self._secret)
        self._scratch.write(puts)
        self._saved_size = self._tip.tree_size

    def _forget_progress(self) -> None:
        """Let the next audit begin at genesis."""
        if self._scratch is not None:
            self._scratch.write({MARK: b""})

    def _end(self, height: int) -> tuple[int, bytes] | None:
        """Return tree size and root after a block, or None if there is no such block."""
        end = self._ends.get(height.to_bytes(8, "big")) if 0 <= height < 1 << 63 else None
        return None if end is None else (store_keys.read_number(end[:8]), end[8:])

    def _report_ledger(self) -> None:
        tip, report = self._tip, self.report
        report.height, report.tree_size = tip.height, tip.tree_size
        report.root, report.time_ms = tip.tree().root(), tip.time_ms
        missing = f", {self._unheld} missing" if self._unheld else ""
        if self._level != "structure" and self._newest_unheld is not None:
            self._forget_progress()  # the auditor may fetch the items, and audit again
            self._find("key-missing", f"leaf {self._newest_unheld}", "its items are missing")
        report.steps["leaves"] = (
            f"{report.records} records, their signatures not checked"
            if self._level == "structure"
            else f"{report.records} records with valid signatures, {self._attachments} attachments"
            f"{missing}"
        )
        report.steps["blocks"] = f"{tip.height} blocks link up to genesis"
        if self._level == "full":
            report.steps["contracts"] = f"replayed; state root {tip.state_root.hex()[:16]}…"

    def _block(self, leaves: list[Leaf], header: BlockHeader) -> None:
        """Check one block: its authors, its links, and at the full level its execution.

        leaves: those of its records, then that of its header.
        """
        place = f"block {header.height}"
        last = leaves.pop()
        records = [leaf.parsed for leaf in leaves if isinstance(leaf.parsed, Record)]
        self.report.records += len(records)
        for leaf, record in zip(leaves, records, strict=True):
            self._attachments += record.attached is not None
            if record.header.attached is not None and record.attached is None:
                self._unheld += 1
                if leaf.finding is None:
                    self._newest_unheld = leaf.index
            if not leaf.signed:
                self._find("bad-signature", f"leaf {leaf.index}", f"of {record.header.department}")
        self._links(place, last.index - len(records), header, len(records))
        if self._level == "full":
            candidates = [
                Candidate(record, "", leaf.signed, leaf.leaf_hash)
                for leaf, record in zip(leaves, records, strict=True)
            ]
            self._execute(place, last.data, header, candidates)
        else:
            hashes = [leaf.leaf_hash for leaf in (*leaves, last)]
            self._tip = tip_after(header, last.data, self._tip.tree().extend(hashes))
        tip = self._tip
        end = tip.tree_size.to_bytes(8, "big") + tip.tree().root()
        self._ends.update({tip.height.to_bytes(8, "big"): end})
        self._ends_digest = chained(self._ends_digest, end)
        self._voters.block(header)
        for genesis in self._genesis.lineage[1:]:
            if genesis.genesis.height == header.height:
                self._continue_as(genesis)

    def _continue_as(self, genesis: GenesisFile) -> None:
        """Leave a ledger at its last certified block, for the one that continues it."""
        height = genesis.genesis.height
        size, root = self._end(height) or (0, b"")
        end = Checkpoint(self._present.ledger_id, height, size, root)
        try:
            check_end(genesis, end, self._voters.required(height))
        except LedgerError as error:
            self._find("genesis-invalid", f"block {height}", str(error))
            raise _Abort from None
        if self._level != "full":
            self._tip = continued_tip(self._tip, genesis, state_root=self._tip.state_root)
        self._ended.append((self._present, self._voters, height))
        self._present, self._voters = genesis, VoterHistory([self._tip.voters], [height])

    def _execute(
        self, place: str, data: bytes, header: BlockHeader, candidates: list[Candidate]
    ) -> None:
        """Run step 5 for one block, and compare the keys that a store derives from it."""
        due = next_step(self._replay.view(), self._replay.tip.voters)
        if due is not None:
            self._due_steps[header.height] = due
        try:
            replayed = self._replay.execute_judged(header, candidates, attachments_judged=True)
        except Malformed as error:  # the next genesis does not follow from the state
            self._find("genesis-invalid", place, str(error))
            raise _Abort from None
        for refused in replayed.block.refused:
            refusal = refused.refusal
            if refusal.code != "bad-signature":
                name = "?" if refused.record_id is None else refused.record_id.hex()[:16]
                detail = f"record {name}…: {refusal.code}: {refusal.detail}"
                self._find("record-refused", place, detail)
        if replayed.block.header_bytes != data:
            self._find("wrong-block", place, _difference(replayed.block.header, header))
            raise _Abort
        self._tip = self._replay.tip
        if self._source.whole:
            for key, value in replayed.stored:
                self._compare(key, value, place)

    def _links(self, place: str, first: int, header: BlockHeader, count: int) -> None:
        tip = self._tip
        if header.ledger_id != self._present.ledger_id:
            self._find("other-ledger", place, "from here on it is another ledger")
            raise _Abort
        checks: tuple[tuple[str, Any, Any], ...] = (
            ("height", header.height, tip.height + 1),
            ("previous hash", header.previous_hash, tip.block_hash),
            ("tree size", header.tree_size, first),
            ("tree root", header.tree_root, tip.tree().root()),
            ("record count", header.record_count, count),
        )
        wrong = [name for name, said, true in checks if said != true]
        if header.time_ms < tip.time_ms:
            wrong.append("time")
        if header.term < tip.term:
            wrong.append("term")
        if wrong:
            self._find("broken-link", place, f"wrong: {', '.join(wrong)}")
            raise _Abort

    # Step 6.

    def _compare(self, key: bytes, value: bytes, place: str) -> None:
        if key[:1] == store_keys.LEAF:
            return  # that is where it was read from
        stored = self._source.get(key)
        if stored is None:
            self._find("key-missing", f"{place}, {name_of(key)}", "it is not in the store")
        elif stored != value:
            self._find("key-differs", f"{place}, {name_of(key)}", "the store holds another value")

    def _step_store(self) -> None:
        for prefix in _DERIVED:
            count = sum(1 for _ in self._source.scan(prefix, after(prefix)))
            expected = self._replay.counts.get(prefix, 0)
            if count > expected:
                detail = f"{count - expected} more than follow from the blocks"
                self._find("key-unexpected", f"{KINDS[prefix]} keys", detail)
        self._compare_all(store_keys.STATE_VALUE, self._replay.state)
        self._compare_all(store_keys.STATE_PAGE, self._replay.pages, late=self._late_pages())
        if self._source.get(store_keys.TIP_MARK) != self._replay.tip.to_bytes():
            self._find("mark-invalid", "mark tip", "it is not the last block's")
        known = b"".join((*_DERIVED, b"cehmopsvwx"))
        for key, _ in self._source.scan(b"", b"\xff"):
            if key[0] not in known:
                self._find("key-unexpected", name_of(key), "no such kind of key exists")
        self.report.steps["store"] = "every key follows from the blocks"

    def _late_pages(self) -> dict[bytes, bytes]:
        """Return the state pages, by key, that a node would make again when it starts."""
        height = self._replay.tip.height
        changed = [
            key for key, _ in self._source.scan(store_keys.CHANGED, after(store_keys.CHANGED))
        ]
        newest = range(max(1, height - len(changed) + 1), height + 1)
        if changed != [store_keys.changed_key(Height(each)) for each in newest]:
            detail = "they are not the newest blocks', without a gap"
            self._find("key-unexpected", KINDS[store_keys.CHANGED], detail)
        try:
            pages = late_pages(self._source.get, Height(height))
        except Malformed as error:
            self._find("key-differs", KINDS[store_keys.CHANGED], str(error))
            return {}
        return {store_keys.state_page_key(path): page for path, page in pages.items()}

    def _compare_all(
        self, prefix: bytes, expected: ScratchTable, *, late: Mapping[bytes, bytes] = NONE_LATE
    ) -> None:
        """Compare all values of one kind with the store. late: newer values than the store's."""
        seen = 0
        stored = self._source.scan(prefix, after(prefix))
        for key, value in chain(late.items(), (one for one in stored if one[0] not in late)):
            seen += 1
            right = expected.get(key[1:])
            if right is None:
                self._find("key-unexpected", name_of(key), "it does not follow from the blocks")
            elif right != value:
                self._find("key-differs", name_of(key), "the store holds another value")
        count = sum(1 for _ in expected.items())
        if seen < count:
            self._find("key-missing", f"{KINDS[prefix]} keys", f"{count - seen} missing")

    # Step 7.

    def _step_agreement(self) -> None:
        log = AuditedLog(
            self._source,
            self._genesis.ledger_id,
            tip_height=self._replay.tip.height,
            view=self._replay.view(),
            due_steps=self._due_steps,
            voters=self._voters,
            block_end=self._end,
            find=self._find,
        )
        kept = log.check()
        if kept is not None:
            self.report.steps["agreement"] = kept

    # Steps 8 and 9.

    def _step_certificates(self) -> None:
        count = changes = 0
        newest: Certificate | None = None
        for genesis, history, last in (*self._ended, (self._present, self._voters, _HEIGHT_MAX)):
            made = judge_certificates(
                self._source.scan(
                    store_keys.certificate_key(Height(genesis.genesis.height + 1)),
                    store_keys.certificate_key(Height(last + 1)),
                ),
                ledger_id=genesis.ledger_id,
                lying_voters=genesis.genesis.lying_voters,
                history=history,
                block_end=self._end,
                continued_at=0 if genesis is self._present else last,
            )
            for finding in made.findings:
                self._find(finding.code, finding.place, finding.detail)
            count, changes = count + made.count, changes + len(history.changes)
            newest = made.newest
        if newest is None:
            self._find("certificate-missing", "certificates", "there is no valid one")
            return
        self.report.certified = newest.checkpoint
        self.report.signers = self._departments(newest)
        voters = {each for sets in self._voters.required(newest.height) for each in sets}
        self.report.steps["certificates"] = (
            f"{count} valid; the newest covers height {newest.height}, "
            f"signed by {len(newest.signers)} of {len(voters)} voters"
            + (f"; the voters changed {changes} times" if changes else "")
        )

    def _departments(self, certificate: Certificate) -> tuple[str, ...]:
        found = []
        for entry in certificate.signers:
            cosignature = Cosignature(entry.node_id, entry.timestamp_s, entry.signature)
            assert check_cosignature(certificate.checkpoint, cosignature)
            state = node(self._replay.view(), entry.node_id)
            found.append("?" if state is None else state.department)
        return tuple(sorted(found))

    def _step_memory(self) -> None:
        seen = self._remembered
        if seen is None:
            self.report.steps["memory"] = "no earlier checkpoint is remembered"
            return
        if seen.ledger_id not in [file.ledger_id for file in self._genesis.lineage]:
            detail = f"the ledger that continues it was seen up to height {seen.height}"
            self._find("ledger-continued", f"block {self.report.height}", detail)
            return
        for before, successor in pairwise(self._genesis.lineage):
            height = successor.genesis.height
            if seen.ledger_id == before.ledger_id and seen.height > height:
                self.report.steps["memory"] = (
                    f"the ledger before was seen up to height {seen.height}; this one continues it "
                    f"from {height}"
                )
                return
        place = f"block {seen.height}"
        end = self._end(seen.height)
        if end is None:
            self._find("ledger-shorter", place, f"the ledger ends at {self.report.height}")
        elif end != (seen.tree_size, seen.root):
            self._find("ledger-forked", place, "it is another block than the one seen earlier")
        else:
            self.report.steps["memory"] = f"continues the checkpoint of height {seen.height}"


def _difference(made: BlockHeader, said: BlockHeader) -> str:
    names = [name for name in made.__struct_fields__ if getattr(made, name) != getattr(said, name)]
    return f"executing its records gives another {', '.join(names) or 'spelling'}"
