"""A client for apps. It gets data from a Concordat node under a grant, and checks proofs itself.

    from concordat_client import Client

    with Client("http://127.0.0.1:8400", "cct_…", genesis="genesis.json") as node:
        answer = node.exchange(
            "‹grant id›",
            purpose="dpv:RequestedServiceProvision",
            case="A-17",
            query={"where": {"id_number": "SYN-000100"}},
        )
        for row in node.rows(answer):
            …

`AsyncClient` has the same methods for asyncio. `Trust` and `check_proof` check proof files without
a node. Every error is a `ConcordatError` with a code and a remedy.

    synchronous, asynchronous   the methods that an app calls
    receipts, proofs, contents  checks of records, proof files and rows
    trust, memory               the ledger's voters, and the newest checkpoint seen
    formats, encoding, hashing  bytes, as in docs/reference/formats.md
"""

from concordat_client.asynchronous import AsyncClient
from concordat_client.errors import (
    ConcordatError,
    NodeBehind,
    OtherHistory,
    Problem,
    ProofRefused,
    ResponseMismatch,
    Unreachable,
)
from concordat_client.models import Answer, Dataset, Event, Grant, GrantPart, GrantRequest, Written
from concordat_client.proofs import Proved, check_proof
from concordat_client.synchronous import Client
from concordat_client.trust import Checkpoint, Trust

__all__ = [
    "Answer",
    "AsyncClient",
    "Checkpoint",
    "Client",
    "ConcordatError",
    "Dataset",
    "Event",
    "Grant",
    "GrantPart",
    "GrantRequest",
    "NodeBehind",
    "OtherHistory",
    "Problem",
    "ProofRefused",
    "Proved",
    "ResponseMismatch",
    "Trust",
    "Unreachable",
    "Written",
    "check_proof",
]
