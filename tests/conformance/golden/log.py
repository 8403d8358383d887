"""The golden log: raw log entries, with the outcome of each record and the hash of each block.

The entries are those that the contract tests executed when a release was recorded, so they include
each refusal and the values at each limit. Tests start from the same few blocks, so the log is a
tree for each genesis. Replaying it uses only the product, and none of the tests' builders.
"""

import lzma
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import patch

import msgspec

from contracts.catalogue import DatasetWithdraw
from contracts.consortium import RULES_SUPPORTED, genesis_state
from contracts.membership import ACTIONS
from contracts.refusals import REFUSALS, Refusal
from contracts.registry import CONTRACTS, Contract, decode_body
from contracts.state import Context
from contracts.state_machine import (
    Candidate,
    ExecutedBlock,
    Tip,
    execute_entry,
    genesis_tip,
    get_contract,
    parse_candidate,
)
from ledger.blocks import parse_entry
from ledger.codec import Decoder
from ledger.genesis import parse_genesis_file
from ledger.records import parse_record
from ledger.signatures import is_valid_signature
from ledger.state_tree import StateTree
from ledger.statements import entry_hash

ACCEPTED = "accepted"

PROVIDER_SIDE = ("consent-required", "delivered-externally", "subjects-exhausted", "query-refused")
"""Codes that no contract returns, because contracts never see the query or whom it names.

The last two come from the gateway (see `tests/integration/exchanges/test_refused_exchanges.py`).
"""


class Step(msgspec.Struct, array_like=True):
    """A log entry of term 1 and its result.

    Attributes:
        parent: The index of the previous entry's step, or -1 after the genesis.
        outcomes: For each record, `ACCEPTED` or its refusal code.
        origin: The test that built the entry.
    """

    parent: int
    entry: bytes
    outcomes: list[str]
    block_hash: bytes
    origin: str


class Tree(msgspec.Struct, array_like=True):
    """A genesis file, and the steps that follow it in depth-first order."""

    genesis: bytes
    steps: list[Step]


def write_log(path: Path, trees: list[Tree]) -> None:
    """Write a compressed log."""
    path.write_bytes(lzma.compress(msgspec.msgpack.encode(trees)))


def read_log(path: Path) -> list[Tree]:
    """Read a compressed log."""
    return msgspec.msgpack.decode(lzma.decompress(path.read_bytes()), type=list[Tree])


def _write_then_raise(context: Context, body: object) -> Refusal | None:
    context.state.put(b"half", b"done")
    raise ValueError("a mistake in a contract")


FAILING_CONTRACTS = {
    "test.fails": Contract(
        Decoder(DatasetWithdraw, what="test", bytes_max=4096), _write_then_raise, None
    )
}
"""Only a faulty contract causes `internal-error`, so the replay registers one."""


@dataclass(frozen=True)
class Replica:
    """What a node stores after a block. Executing an entry returns a new replica."""

    ledger_id: bytes
    tip: Tip
    entry_hash: bytes
    state: dict[bytes, bytes]
    pages: dict[bytes, bytes]
    nonces: frozenset[tuple[bytes, bytes]]

    @classmethod
    def from_genesis(cls, data: bytes) -> Replica:
        """Return the replica before the first block."""
        file = parse_genesis_file(data)
        state = genesis_state(file.genesis)
        update = StateTree(lambda _: None).update(state)
        tip = genesis_tip(file, state_root=update.root)
        return cls(file.ledger_id, tip, file.ledger_id, state, update.pages, frozenset())

    def execute(self, data: bytes) -> tuple[Replica, ExecutedBlock, list[str]]:
        """Execute an encoded entry. Returns the new replica, the block and the outcomes."""
        entry, index = parse_entry(data), self.tip.height + 1
        digest = entry_hash(
            self.ledger_id, term=1, index=index, previous_hash=self.entry_hash, data=data
        )
        candidates = [_verify(parse_candidate(each)) for each in entry.records]
        with patch.dict(CONTRACTS, FAILING_CONTRACTS):
            block = execute_entry(
                ledger_id=self.ledger_id,
                tip=self.tip,
                term=1,
                entry_hash=digest,
                entry=entry,
                candidates=candidates,
                view=self.state,
                state_tree=StateTree(self.pages.get),
                nonce_used=lambda *nonce: nonce in self.nonces,
            )
        nonces = self.nonces | {(x.header.key, x.header.nonce) for x in block.accepted}
        state, pages = self.state | block.writes, self.pages | block.pages
        after = Replica(self.ledger_id, block.tip, digest, state, pages, nonces)
        accepted, refused = set(map(id, block.accepted)), iter(block.refused)
        outcomes = [
            ACCEPTED if id(each.record) in accepted else next(refused).refusal.code
            for each in candidates
        ]
        return after, block, outcomes


def _verify(candidate: Candidate) -> Candidate:
    record = candidate.record
    if record is None:
        return candidate
    is_valid = is_valid_signature(record.header.key, record.statement(), record.signature)
    return msgspec.structs.replace(candidate, signature_valid=is_valid)


def find_differences(tree: Tree) -> Iterator[str]:
    """Replay a tree, and describe the first step on each branch whose result has changed."""
    branch = [(-1, Replica.from_genesis(tree.genesis))]
    skipped: set[int] = set()
    for index, step in enumerate(tree.steps):
        if step.parent in skipped:
            skipped.add(index)
            continue
        while branch[-1][0] != step.parent:
            branch.pop()
        replica, block, outcomes = branch[-1][1].execute(step.entry)
        branch.append((index, replica))
        if (outcomes, block.tip.block_hash) != (step.outcomes, step.block_hash):
            skipped.add(index)
            yield f"{_describe(step, outcomes)}, in block {block.height} of {step.origin}"


def _describe(step: Step, outcomes: list[str]) -> str:
    records = [parse_candidate(each).record for each in parse_entry(step.entry).records]
    kinds = ["an unreadable record" if each is None else each.header.kind for each in records]
    changes = [
        f"{kind} was {before} and is now {after}"
        for kind, before, after in zip(kinds, step.outcomes, outcomes, strict=True)
        if before != after
    ]
    return changes[0] if changes else f"the state or header after {sorted({*kinds})} has changed"


def list_missing_cases(
    trees: list[Tree], *, rules: int, released_codes: Collection[str]
) -> list[str]:
    """List the record kinds, governance actions and refusal codes that a log does not exercise.

    Args:
        rules: The latest rules version of the log's release. What needs a later one is exempt.
        released_codes: The refusal codes of that release. A code declares no rules version, so a
            new one is exempt if a later version exists. The replay shows if earlier rules use it.
    """
    codes = REFUSALS if rules == RULES_SUPPORTED else released_codes
    expected = {f"refusal {code}" for code in codes if code not in PROVIDER_SIDE}
    expected |= {f"record kind {kind}" for kind in CONTRACTS if get_contract(kind, rules=rules)}
    expected |= {f"action {cls.__name__}" for cls in ACTIONS if cls.since <= rules}
    for step in (step for tree in trees for step in tree.steps):
        expected -= {f"refusal {code}" for code in step.outcomes}
        for data, outcome in zip(parse_entry(step.entry).records, step.outcomes, strict=True):
            if outcome == ACCEPTED:
                header = parse_record(data).header
                expected.discard(f"record kind {header.kind}")
                if header.kind == "consortium.propose":
                    expected.discard(f"action {type(decode_body(header).action).__name__}")
    return sorted(expected)
