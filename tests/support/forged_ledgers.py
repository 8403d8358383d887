"""In-memory ledgers for tests that hold every key and can therefore forge, fork and certify.

A `Branch` has the content of one node's store. The real contracts execute its blocks, and the test
chooses who signs them. Copy a branch at any height to fork it.
"""

from collections.abc import Iterable, Iterator, Sequence
from copy import deepcopy
from functools import partial
from pathlib import Path
from unittest.mock import patch

from audit.verify.replay import Replay
from common import leveldb
from contracts.consortium import RULES_SUPPORTED, NodeSupports, next_config_change, voters_after
from contracts.governance import Ballot, Propose
from contracts.membership import Action, UpgradeRules
from contracts.state_machine import execute_entry
from contracts.successor_ledger import build_successor_genesis
from ledger import store_keys
from ledger.blocks import BlockHeader, ConfigChange, Entry
from ledger.checkpoints import Certificate, Checkpoint, Cosignature, cosignature_message
from ledger.codec import encode
from ledger.genesis import GenesisFile
from ledger.records import Record
from ledger.signatures import is_valid_signature
from ledger.state_tree import StateTree
from ledger.statements import entry_hash, proposal_statement
from ledger.types import Height
from support.factories import START_MS, InMemoryConsortium


def cosign(
    consortium: InMemoryConsortium, department: str, checkpoint: Checkpoint, clock_ms: int = 0
) -> Cosignature:
    """Sign any checkpoint as the department's node."""
    signer = consortium.checkpoint_signer(department)
    timestamp_s = clock_ms // 1000 or START_MS // 1000 + checkpoint.height
    message = cosignature_message(checkpoint, timestamp_s)
    return Cosignature(signer.public_key, timestamp_s, signer.sign(message))


def make_successor_genesis(branch: Branch, certificate: Certificate) -> GenesisFile:
    """Build the signed genesis of a successor ledger that starts after the branch's last block."""
    consortium = branch.consortium
    file = build_successor_genesis(
        branch.genesis,
        branch.replay.view(),
        certificate,
        voters=consortium.node_ids,
        created_ms=START_MS + 60_000,
    )
    return file.merged(
        file.signed(name, consortium.record_signer(name)) for name in consortium.departments
    )


class Branch:
    """The content of one node's store. It also implements the auditor's source interface."""

    is_full_store = True

    def __init__(self, consortium: InMemoryConsortium) -> None:
        self.consortium = consortium
        self.genesis = consortium.genesis_file
        self.replay = Replay(self.genesis)
        self.values: dict[bytes, bytes] = {
            store_keys.GENESIS_MARK: self.genesis.genesis_bytes,
            store_keys.FORMAT_MARK: store_keys.encode_store_version(store_keys.STORE_VERSION),
        }
        self.corruptions: list[tuple[str, str]] = []
        self._previous_hash = self.genesis.ledger_id
        self._store_state()

    # The auditor's source interface.

    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for key in sorted(key for key in self.values if start <= key < stop):
            yield key, self.values[key]

    def find_corruption(self) -> Iterable[tuple[str, str]]:
        return self.corruptions

    # Building the ledger.

    def copy(self) -> Branch:
        """Return an independent copy, to fork the ledger."""
        other = object.__new__(Branch)
        other.consortium, other.genesis = self.consortium, self.genesis
        other.values, other.corruptions = dict(self.values), list(self.corruptions)
        other._previous_hash = self._previous_hash
        other.replay = deepcopy(self.replay)
        other.replay._tree = StateTree(other.replay.pages.get)
        return other

    @property
    def checkpoint(self) -> Checkpoint:
        """The checkpoint at the end of the last block."""
        tip = self.replay.tip
        return Checkpoint(self.genesis.ledger_id, tip.height, tip.tree_size, tip.tree().root())

    def block(
        self,
        *records: Record,
        time_ms: int | None = None,
        term: int = 1,
        leader: str | None = None,
        log: bool = True,
        steps: bool = False,
        step: ConfigChange | None = None,
    ) -> None:
        """Append a block and its Raft entry. The contracts must accept every record.

        Args:
            log: Whether to store the Raft entry.
            steps: Whether the entry carries the configuration change that is due.
            step: An explicit configuration change, used if `steps` is false.
        """
        tip = self.replay.tip
        step = next_config_change(self.replay.view(), tip.voters) if steps else step
        height = tip.height + 1
        time_ms = START_MS + 10_000 + 100 * height if time_ms is None else time_ms
        data = encode(Entry(time_ms, step, tuple(record.to_bytes() for record in records)))
        statement = proposal_statement(
            self.genesis.ledger_id,
            term=term,
            index=height,
            previous_hash=self._previous_hash,
            data=data,
        )
        digest = entry_hash(
            self.genesis.ledger_id,
            term=term,
            index=height,
            previous_hash=self._previous_hash,
            data=data,
        )
        header = BlockHeader(
            version=1,
            ledger_id=self.genesis.ledger_id,
            height=height,
            previous_hash=tip.block_hash,
            term=term,
            entry_hash=digest,
            time_ms=time_ms,
            tree_size=tip.tree_size,
            tree_root=tip.tree().root(),
            state_root=bytes(32),
            voters=voters_after(self.replay.view(), tip.voters, step),
            record_count=len(records),
        )
        assert all(is_valid_signature(r.header.key, r.statement(), r.signature) for r in records)
        executed = self.replay.execute(header, records)
        assert not executed.block.refused, executed.block.refused
        self.values.update(executed.derived)
        if log:
            department = leader or self.consortium.departments[0]
            signature = self.consortium.proposal_signer(department).sign(statement)
            proposer = self.consortium.checkpoint_signer(department).public_key
            entry = ((term, height, data, proposer, signature), digest)
            self.values[store_keys.entry_key(height)] = encode(entry)
        self._previous_hash = digest
        self._store_state()

    def decide(self, action: Action, *, ballots: int | None = None) -> None:
        """Append two blocks in which the founders propose and approve an action.

        Args:
            ballots: Number of approving departments besides the proposer. The default is two thirds
                of all departments, which membership changes require.
        """
        proposer, *others = self.consortium.departments
        proposal = self.consortium.record(
            proposer, "consortium.propose", Propose(action, "a test"), created_ms=START_MS + 9_000
        )
        self.block(proposal)
        needed = 2 * len(self.consortium.departments) // 3 if ballots is None else ballots
        ballot = Ballot(proposal.record_id, True)
        self.block(
            *(
                self.consortium.record(
                    name, "consortium.ballot", ballot, created_ms=START_MS + 9_000
                )
                for name in others[:needed]
            )
        )

    def change_voters(self) -> None:
        """Append a block that applies the configuration change that is due."""
        step = next_config_change(self.replay.view(), self.replay.tip.voters)
        assert step is not None
        self.block(step=step)

    def certify(self, departments: Sequence[str], *, clock_ms: int = 0) -> Certificate:
        """Certify the last block with these departments' nodes, even if they are not a quorum.

        Args:
            clock_ms: The signers' Unix time. By default, one second passes per block.
        """
        checkpoint = self.checkpoint
        certificate = Certificate.of(
            checkpoint,
            [cosign(self.consortium, name, checkpoint, clock_ms) for name in departments],
        )
        key = store_keys.certificate_key(Height(checkpoint.height))
        self.values[key] = certificate.to_bytes()
        return certificate

    def add_own_signature(self, department: str) -> None:
        """Store the department's cosignature of the last block as the local node's own."""
        checkpoint = self.checkpoint
        cosignature = cosign(self.consortium, department, checkpoint)
        key = store_keys.own_signature_key(Height(checkpoint.height))
        self.values[key] = encode(
            (
                checkpoint.height,
                checkpoint.tree_size,
                checkpoint.root,
                cosignature.timestamp_s,
                cosignature.signature,
            )
        )

    def _store_state(self) -> None:
        for key, value in self.replay.state.items():
            self.values[store_keys.state_key(key)] = value
        for path, page in self.replay.pages.items():
            self.values[store_keys.state_page_key(path)] = page
        self.values[store_keys.TIP_MARK] = self.replay.tip.to_bytes()


def build_upgraded_ledger() -> Branch:
    """Return a certified ledger whose last two blocks have rules that this version lacks."""
    settings = (("rules", RULES_SUPPORTED), ("rules-notice-ms", 0))
    consortium = InMemoryConsortium(("health",), voter_count=1, settings=settings)
    branch, later = Branch(consortium), RULES_SUPPORTED + 1
    with patch("audit.verify.replay.execute_entry", partial(execute_entry, rules_supported=later)):
        support = NodeSupports(branch.genesis.genesis.voters[0], later)
        branch.block(consortium.record("health", "node.supports", support))
        branch.decide(UpgradeRules(later))
        branch.block()
        branch.block()
    branch.certify(consortium.departments)
    return branch


def write_store(branch: Branch, folder: Path) -> Path:
    """Write the branch as a stopped node's data directory."""
    with leveldb.DB(str(folder), create_if_missing=True) as db, db.write_batch() as batch:
        for key, value in branch.values.items():
            batch.put(key, value)
    return folder
