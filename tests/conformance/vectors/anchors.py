"""Golden cases for the confirmed and unconfirmed verdicts, which all three verifiers must share.

Two of three founding voters are replaced. An attacker with their discarded keys then signs a grant
that never existed, and a voter chain in which they never left.
"""

import json
from dataclasses import dataclass
from functools import cache

from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset, grant_request

from audit.proofs.build import Prover
from contracts.membership import ChangeVoters

RETIRED = ("civil-affairs", "housing")
CURRENT = ("health", "tourism", "transport")


@dataclass(frozen=True)
class LongRangeAttack:
    """The ledger before and after the voter change, and the attacker's branch of `old`."""

    old: Branch
    current: Branch
    forged: Branch
    files: dict[str, bytes]


@cache
def build_attack() -> LongRangeAttack:
    """Build the ledgers, and the proofs and voter chains that `CASES` names."""
    consortium = InMemoryConsortium(voter_count=3)
    ids = dict(zip(consortium.departments, consortium.node_ids, strict=True))
    old = Branch(consortium)
    genuine = grant_request(consortium, "housing", "health", "vaccinations")
    old.block(dataset(consortium, "health", "vaccinations"))
    old.block(genuine)
    current, forged = old.copy(), old.copy()
    for branch in (old, current):
        branch.certify(RETIRED)
    current.decide(
        ChangeVoters(
            tuple(sorted(ids[name] for name in CURRENT[1:])),
            tuple(sorted(ids[name] for name in RETIRED)),
        )
    )
    for _ in ("enter the joint configuration", "leave it"):
        current.change_voters()
        current.certify((*RETIRED, *CURRENT))
    current.block(dataset(consortium, "health", "later"))
    current.certify(CURRENT[1:])
    invented = grant_request(consortium, "tourism", "health", "vaccinations")
    forged.block(invented)
    forged.certify(RETIRED)
    past, now, attacker = (Prover(old.genesis, branch) for branch in (old, current, forged))
    files = {
        "genesis": old.genesis.to_json(),
        "old proof": past.grant(genuine.record_id),
        "new proof": now.grant(genuine.record_id),
        "forged proof": attacker.grant(invented.record_id),
        "old chain": past.voters(),
        "chain": now.voters(),
        "chain for old proof": now.voters(old.checkpoint.tree_size),
        "chain for forged proof": now.voters(forged.checkpoint.tree_size),
        "forged chain": attacker.voters(),
    }
    chain = json.loads(files["chain"])
    for name, change in (
        ("truncated chain", {"changes": []}),
        ("chain with forged anchor", {"anchor": json.loads(files["forged chain"])["anchor"]}),
    ):
        files[name] = json.dumps(chain | change, indent=1).encode() + b"\n"
    return LongRangeAttack(old, current, forged, files)


CASES = (
    ("new proof", "chain", "confirmed"),
    ("new proof", None, "invalid"),
    ("old proof", "old chain", "confirmed"),
    ("old proof", "chain", "unconfirmed"),
    ("old proof", "chain for old proof", "confirmed"),
    ("old proof", "chain for forged proof", "unconfirmed"),
    ("forged proof", "chain", "unconfirmed"),
    ("forged proof", "chain for old proof", "unconfirmed"),
    ("forged proof", "chain for forged proof", "unconfirmed"),
    ("forged proof", "truncated chain", "invalid"),
    ("forged proof", "chain with forged anchor", "invalid"),
    # An anchor cannot expose keys that were discarded after it, and must not come from the prover.
    ("forged proof", None, "confirmed"),
    ("forged proof", "old chain", "confirmed"),
    ("forged proof", "forged chain", "confirmed"),
)
"""The proof, the voter chain if any, and the verdict."""
