"""Ledger routes: records, blocks, and the raw bytes that auditors verify."""

import base64
from typing import Annotated

from fastapi import APIRouter, Path, Query, Request, Response

from ledger.codec import encode
from ledger.records import record_bytes
from node.replication.storage.raw_pages import read_certificates, read_leaves
from node.web.handlers import ledger_search
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.ledger_search import RecordQuery
from node.web.handlers.proofs import require_certificate
from node.web.handlers.record_descriptions import RecordDescriber
from node.web.handlers.schemas.sharing import (
    BlockView,
    DecisionPage,
    DryRunResult,
    Name,
    RecordPage,
    RecordView,
    SearchResult,
    WriteResult,
)
from node.web.handlers.scope import (
    check_unscoped,
    get_visible_record,
)
from node.web.handlers.submit import submit_signed
from node.web.http.authorization import (
    Auditor,
    DepartmentDep,
    Reader,
    ReaderOrApp,
    RecordPath,
    Submitter,
)
from node.web.http.openapi_bodies import BYTES_TYPE, consumes, produces
from node.web.http.parameters import (
    Consistent,
    CursorQuery,
    DryRunQuery,
    KindQuery,
    LimitQuery,
    WaitQuery,
)
from node.web.http.routing import StrictRoute

router = APIRouter(tags=["ledger"], route_class=StrictRoute)

DECISIONS_MAX = 100
"""Maximum decisions in a page. Each costs a sample of the routine run that follows it."""

AuthorQuery = Annotated[Name | None, Query(description="the records' author")]
FirstLeafQuery = Annotated[int, Query(ge=0, lt=2**63, description="the lowest `leaf_index`")]
LastLeafQuery = Annotated[int | None, Query(ge=0, lt=2**63, description="the highest `leaf_index`")]


@router.post("/records", status_code=201, openapi_extra=consumes(BYTES_TYPE))
async def submit_record(
    department: DepartmentDep,
    request: Request,
    token: Submitter,
    wait: WaitQuery = "certified",
    dry_run: DryRunQuery = False,
) -> WriteResult | DryRunResult:
    """Submit the bytes of one record that this department has signed.

    The node also accepts other departments' ballots, proposals, and records that add or revoke a
    key. The actor must be `offline signer`, or in this department's records the token's name.
    """
    return await submit_signed(department, await request.body(), token, wait=wait, dry_run=dry_run)


@router.get("/records", dependencies=[Consistent])
def list_records(
    own_department: DepartmentDep,
    token: Reader,
    kind: KindQuery,
    department: AuthorQuery = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
    height: Annotated[int | None, Query(ge=1, lt=2**63, description="only this block")] = None,
    first_leaf: FirstLeafQuery = 0,
    last_leaf: LastLeafQuery = None,
    newest_first: bool = False,
) -> RecordPage:
    """List records in ledger order, or in reverse. A page may be empty and still have a `next`."""
    query = RecordQuery(
        limit=min(limit, own_department.node.config.http.page_max),
        kind=kind,
        author=department,
        height=height,
        first_leaf=first_leaf,
        last_leaf=last_leaf,
        newest_first=newest_first,
        cursor=cursor,
    )
    with open_snapshot(own_department) as view:
        records, next_cursor = ledger_search.list_records(own_department, view, token, query)
        describer = RecordDescriber(view, token, own_department.name)
        return RecordPage(items=list(map(describer.serialize, records)), next=next_cursor)


@router.get("/ledger/decisions", dependencies=[Consistent])
def list_decisions(
    own_department: DepartmentDep,
    token: Reader,
    department: AuthorQuery = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
    last_leaf: LastLeafQuery = None,
) -> DecisionPage:
    """List decisions, newest first, with one item for each run of routine records between them.

    `limit` counts the decisions. A page may have none and still have a `next`.
    """
    query = RecordQuery(
        limit=min(limit, DECISIONS_MAX, own_department.node.config.http.page_max),
        author=department,
        last_leaf=last_leaf,
        newest_first=True,
        cursor=cursor,
    )
    with open_snapshot(own_department) as view:
        describer = RecordDescriber(view, token, own_department.name)
        items, following = ledger_search.list_decisions(
            own_department, view, token, query, describer
        )
        return DecisionPage(items=items, next=following)


@router.get("/records/{record_id}", dependencies=[Consistent])
def get_record(department: DepartmentDep, token: ReaderOrApp, record_id: RecordPath) -> RecordView:
    """Get one record. `raw` contains its signed bytes."""
    with open_snapshot(department) as view:
        record = get_visible_record(department, view, token, record_id)
        result = RecordDescriber(view, token, department.name).serialize(record)
        raw = record_bytes(record.signed.leaf_bytes, view.find_attachment(record))
    result.raw = base64.b64encode(raw).decode("ascii")
    return result


@router.get("/blocks/{height}", dependencies=[Consistent])
def get_block(
    department: DepartmentDep, _: Reader, height: Annotated[int, Path(ge=1, lt=2**63)]
) -> BlockView:
    """Get the header of one block, and the departments that certified it."""
    with open_snapshot(department) as view:
        return ledger_search.describe_block(department, view, height)


@router.get("/ledger/search", dependencies=[Consistent])
def search_ledger(
    department: DepartmentDep, token: Reader, q: Annotated[str, Query(max_length=100)]
) -> SearchResult:
    """Find a block by its height, or a record by its ID, a grant's ID or an exchange ID.

    IDs may be abbreviated. An exchange's ID finds its receipt or denial, whatever its parties.
    """
    return ledger_search.search_ledger(department, token, q)


@router.get("/checkpoint", **produces("text/plain"))
def get_checkpoint(department: DepartmentDep, _: ReaderOrApp) -> Response:
    """Get the latest certificate as a signed note (C2SP tlog-checkpoint, tlog-cosignature)."""
    return Response(
        require_certificate(department).to_note().to_bytes(), media_type="text/plain; charset=utf-8"
    )


@router.get("/ledger/entries", **produces(BYTES_TYPE))
def get_raw_entries(
    department: DepartmentDep,
    token: Auditor,
    start: Annotated[int, Query(ge=0, lt=2**63)] = 0,
    count: Annotated[int, Query(ge=1, le=10_000)] = 1_000,
) -> Response:
    """Get the ledger's raw keys and values from leaf `start`, as MessagePack pairs, for
    verification.

    Each leaf comes with its attachment. The first page (`start=0`) also has all certificates, which
    cover every record that this node has reported as certified. The `Concordat-Next` header gives
    the next `start`.
    """
    check_unscoped(token)
    # A certificate may be reported before it is stored, but never before its blocks are.
    latest = department.node.certificate
    with open_snapshot(department) as view:
        pairs, index = read_leaves(view.reader, start=start, count=count)
        if start == 0:
            pairs += read_certificates(view.reader, latest)
    headers = {"Concordat-Next": str(index)}
    return Response(encode(pairs), media_type=BYTES_TYPE, headers=headers)
