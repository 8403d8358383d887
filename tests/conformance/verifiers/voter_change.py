"""A ledger with a voter change, and proofs of each kind built after the change."""

from collections.abc import Iterator
from functools import cache

from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset, grant_request, receipts

from audit.proofs.build import Prover
from contracts.grants import GrantApprove
from contracts.membership import ChangeVoters

EXCHANGE = (7).to_bytes(32, "big")


@cache
def build_voter_change_ledger() -> Branch:
    """Build a ledger in which tourism replaces civil-affairs as a voter.

    After the change, health serves data to housing under a grant.
    """
    consortium = InMemoryConsortium(voter_count=3)
    branch = Branch(consortium)
    ids = dict(zip(consortium.departments, consortium.node_ids, strict=True))
    branch.decide(ChangeVoters((ids["tourism"],), (ids["civil-affairs"],)))
    for _ in ("enter the joint configuration", "leave it"):
        branch.change_voters()
        branch.certify(("civil-affairs", "health", "housing", "tourism"))
    request = grant_request(consortium, "housing", "health", "vaccinations")
    approval = GrantApprove(request.record_id, 1)
    branch.block(dataset(consortium, "health", "vaccinations"))
    branch.block(request)
    branch.block(
        consortium.record("health", "grant.approve", approval, created_ms=START_MS + 9_000)
    )
    branch.block(receipts(consortium, "health", request.record_id, range(16)))
    branch.certify(("health", "tourism"))
    return branch


def proofs_after_change(branch: Branch) -> Iterator[bytes]:
    """Yield one proof of each kind. The browser verifier supports the first three."""
    prover = Prover(branch.genesis, branch)
    grant_id = grant_request(branch.consortium, "housing", "health", "vaccinations").record_id
    yield prover.record(grant_id)
    yield prover.receipt(EXCHANGE)
    yield prover.grant(grant_id)
    yield prover.receipts(grant_id)


def get_voter_chain(branch: Branch) -> bytes:
    return Prover(branch.genesis, branch).voters()
