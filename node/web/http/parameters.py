"""The query parameters and headers that several routes share."""

from typing import Annotated, Literal

from fastapi import Depends, Header, Query, Request

from node.web.handlers.ledger_reads import require_read_barrier
from node.web.handlers.ledger_search import check_kind
from node.web.handlers.submit import WriteOptions
from node.web.http.authorization import AnyRole, get_department

CursorQuery = Annotated[
    str | None, Query(max_length=600, description="`next` from the previous page")
]
LimitQuery = Annotated[int, Query(ge=1, le=10_000, description="maximum items per page")]
ConsistentQuery = Annotated[
    bool, Query(description="linearizable read: include everything committed before this request")
]


WaitQuery = Annotated[
    Literal["certified", "committed"],
    Query(
        description=(
            "certified: respond once enough voters have signed the block; committed: respond "
            "once this node has executed it"
        )
    ),
]
DryRunQuery = Annotated[
    bool, Query(description="only report whether the record would be accepted now, and if not, why")
]
IdempotencyKeyHeader = Annotated[
    str | None,
    Header(
        alias="Idempotency-Key",
        max_length=200,
        description="a retry with the same key returns the response of the first attempt",
    ),
]


async def validate_kind(
    kind: Annotated[
        str | None, Query(max_length=64, description="such as `grant.approve` or `grant`")
    ] = None,
) -> str | None:
    """Return the `kind` query parameter. Raises Problem if it is not a known record kind."""
    check_kind(kind)
    return kind


KindQuery = Annotated[str | None, Depends(validate_kind)]


async def write_options(
    wait: WaitQuery = "certified",
    dry_run: DryRunQuery = False,
    idempotency_key: IdempotencyKeyHeader = None,
) -> WriteOptions:
    """Collect the query parameters and the header that every write route accepts."""
    return WriteOptions(wait=wait, dry_run=dry_run, key=idempotency_key)


Options = Annotated[WriteOptions, Depends(write_options)]

ReasonQuery = Annotated[
    str,
    Query(
        max_length=500,
        description=(
            "reason for this access; every member can read it on the ledger, so do not identify "
            "anyone"
        ),
    ),
]


async def consistent_read(
    request: Request, _: AnyRole, consistent: ConsistentQuery = False
) -> None:
    """Wait for a read barrier if the request has `consistent=true`.

    Raises:
        Problem: No leader confirmed the read in time, or this node is cut off or stopping.
    """
    if consistent:
        await require_read_barrier(get_department(request))


Consistent = Depends(consistent_read)
