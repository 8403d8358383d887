"""A ledger whose voters changed, and proofs of each kind after that."""

from collections.abc import Iterator
from functools import cache

from support.factories import START_MS, Consortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset, grant_request, receipts

from audit.proofs.build import Prover
from contracts.grants import GrantApprove
from contracts.membership import ChangeVoters

EXCHANGE = (7).to_bytes(32, "big")


@cache
def elected() -> Branch:
    """Tourism votes in place of civil-affairs; then health hands housing data under a grant."""
    consortium = Consortium(voter_count=3)
    branch = Branch(consortium)
    ids = dict(zip(consortium.departments, consortium.node_ids, strict=True))
    branch.decide(ChangeVoters((ids["tourism"],), (ids["civil-affairs"],)))
    for _ in ("enter the joint configuration", "leave it"):
        branch.change_voters()
        branch.certify(("civil-affairs", "health", "housing", "tourism"))
    asked = grant_request(consortium, "housing", "health", "vaccinations")
    approval = GrantApprove(asked.record_id)
    branch.block(dataset(consortium, "health", "vaccinations"))
    branch.block(asked)
    branch.block(
        consortium.record("health", "grant.approve", approval, created_ms=START_MS + 9_000)
    )
    branch.block(receipts(consortium, "health", asked.record_id, range(16)))
    branch.certify(("health", "tourism"))
    return branch


def proofs_after(branch: Branch) -> Iterator[bytes]:
    """A proof of each kind that lists or shows something; the first three are for browsers too."""
    prover = Prover(branch.genesis, branch)
    asked = grant_request(branch.consortium, "housing", "health", "vaccinations").record_id
    yield prover.record(asked)
    yield prover.receipt(EXCHANGE)
    yield prover.grant(asked)
    yield prover.receipts(asked)
    yield prover.timeline(asked)
    yield prover.grants("health", "vaccinations")
    yield prover.absence("tourism", "health", "vaccinations")


def chain_of(branch: Branch) -> bytes:
    """The ledger's voter chain."""
    return Prover(branch.genesis, branch).voters()
