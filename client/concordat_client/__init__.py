"""Python client for Concordat: requests data under a grant and verifies the ledger's proofs.

    from concordat_client import Client

    with Client("http://127.0.0.1:8400", "cct_…", genesis="genesis.json") as client:
        result = client.exchange(
            "registry/residents",
            case="A-17",
            query={"where": {"id_number": "SYN-000100"}},
        )
        for row in result:
            …

`AsyncClient` has the same methods for asyncio. `TrustRoot` and `check_proof` verify proof files
offline. Every error is a `ConcordatError` with a code and a remedy.

    synchronous, asynchronous      the HTTP clients
    models, errors                 result types and exceptions
    queries, lookups               the values in a query, and the batches of a long list
    downloads                      the temporary file of an export
    receipts, proofs, commitments  verification of receipts, proof files and rows
    certified_block                verification of the records and state values in a proof
    bundles, bundle_verifier       saving and verification of evidence bundles
    trust, checkpoint_store        the ledger's voters, and the latest verified checkpoint
    formats, encoding, hashing     wire formats, as specified in docs/reference/formats.md
"""

from .asynchronous import AsyncClient
from .errors import (
    AmbiguousGrant,
    ConcordatError,
    ConsentRequired,
    InvalidArgument,
    InvalidProof,
    LedgerForked,
    NewerVersion,
    NodeBehind,
    NodeUnreachable,
    Problem,
    ResponseMismatch,
    RowFilterChanged,
    UnconfirmedProof,
)
from .models import (
    Dataset,
    Event,
    ExchangeResult,
    ExportProgress,
    ExportResult,
    Grant,
    GrantRequest,
    LookupProgress,
    LookupResult,
    PartialApproval,
    RowCondition,
    WriteResult,
)
from .proofs import VerifiedProof, check_proof
from .synchronous import Client
from .trust import Anchor, Checkpoint, TrustRoot

__all__ = [
    "AmbiguousGrant",
    "Anchor",
    "AsyncClient",
    "Checkpoint",
    "Client",
    "ConcordatError",
    "ConsentRequired",
    "Dataset",
    "Event",
    "ExchangeResult",
    "ExportProgress",
    "ExportResult",
    "Grant",
    "GrantRequest",
    "InvalidArgument",
    "InvalidProof",
    "LedgerForked",
    "LookupProgress",
    "LookupResult",
    "NewerVersion",
    "NodeBehind",
    "NodeUnreachable",
    "PartialApproval",
    "Problem",
    "ResponseMismatch",
    "RowCondition",
    "RowFilterChanged",
    "TrustRoot",
    "UnconfirmedProof",
    "VerifiedProof",
    "WriteResult",
    "check_proof",
]
