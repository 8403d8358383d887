"""Ledger routes: records, blocks, and the raw bytes that auditors verify."""

from typing import Annotated

from fastapi import APIRouter, Path, Query, Request, Response

from ledger import store_keys
from ledger.blocks import block_hash, parse_any_leaf, parse_block_header
from ledger.codec import encode
from ledger.records import RecordLeaf, parse_leaf
from ledger.store_keys import find_header, find_record, read_leaf
from ledger.types import Height, LeafIndex
from node.handlers.id_resolution import check_departments
from node.handlers.ledger_reads import check_leaf_backfilled, height_of_leaf, open_snapshot
from node.handlers.pagination import paginate
from node.handlers.problems import Problem
from node.handlers.proofs import require_certificate
from node.handlers.schemas.sharing import (
    BlockView,
    DryRunResult,
    Name,
    RecordPage,
    RecordView,
    WriteResult,
)
from node.handlers.scope import check_record_visible, check_unscoped, may_see_record
from node.handlers.serializers import record_view
from node.handlers.submit import submit_signed
from node.http.authorization import (
    Auditor,
    DepartmentDep,
    Reader,
    ReaderOrApp,
    RecordPath,
    Submitter,
)
from node.http.openapi_bodies import BYTES_TYPE, consumes, produces
from node.http.parameters import (
    Consistent,
    CursorQuery,
    DryRunQuery,
    KindQuery,
    LimitQuery,
    WaitQuery,
)
from node.http.routing import StrictRoute

router = APIRouter(tags=["ledger"], route_class=StrictRoute)

PAGE_BYTES_MAX = 8 * 1024 * 1024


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
    key.
    """
    return await submit_signed(department, await request.body(), token, wait=wait, dry_run=dry_run)


@router.get("/records", dependencies=[Consistent])
def list_records(
    own_department: DepartmentDep,
    token: Auditor,
    kind: KindQuery,
    department: Annotated[Name | None, Query()] = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> RecordPage:
    """List records in ledger order."""
    with open_snapshot(own_department) as view:
        check_departments(view, department)

        def parse(key: bytes, leaf: bytes) -> RecordView | None:
            if not isinstance(parse_any_leaf(leaf), RecordLeaf):
                return None
            header = parse_leaf(leaf).header
            if kind not in (None, header.kind) or department not in (None, header.department):
                return None
            if not may_see_record(token, own_department.name, view, leaf):
                return None
            index = store_keys.read_number(key[1:])
            height = height_of_leaf(view.reader, index)
            return record_view(leaf, leaf_index=index, height=height, raw=None)

        items, next_cursor = paginate(own_department, view, store_keys.LEAF, cursor, limit, parse)
    return RecordPage(items=items, next=next_cursor)


@router.get("/records/{record_id}", dependencies=[Consistent])
def get_record(department: DepartmentDep, token: ReaderOrApp, record_id: RecordPath) -> RecordView:
    """Get one record. `raw` contains its signed bytes."""
    check_record_visible(department, token, record_id)
    with open_snapshot(department) as view:
        store = view.reader
        location = find_record(store.get, bytes.fromhex(record_id))
        if location is None:
            check_leaf_backfilled(department, view, 0)
            raise Problem("not-found", f"there is no record {record_id}")
        leaf = read_leaf(store.get, location.leaf_index)
        attached = store.get(store_keys.attached_key(location.leaf_index))
        return record_view(leaf, **location._asdict(), raw=encode((leaf, attached)))


@router.get("/blocks/{height}", dependencies=[Consistent])
def get_block(
    department: DepartmentDep, _: Reader, height: Annotated[int, Path(ge=1, lt=2**63)]
) -> BlockView:
    """Get the header of one block."""
    store = department.node.store
    index = find_header(store.get, height)
    if index is None:
        raise Problem("not-found", f"there is no block {height} yet")
    leaf = read_leaf(store.get, index)
    header = parse_block_header(leaf)
    return BlockView(
        height=header.height,
        hash=block_hash(leaf).hex(),
        previous_hash=header.previous_hash.hex(),
        term=header.term,
        time_ms=header.time_ms,
        tree_size=header.tree_size,
        tree_root=header.tree_root.hex(),
        state_root=header.state_root.hex(),
        record_count=header.record_count,
    )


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
        pairs: list[tuple[bytes, bytes]] = []
        size = 0
        index = start
        stop = store_keys.leaf_key(LeafIndex(start + count))
        for key, leaf in view.reader.scan(store_keys.leaf_key(LeafIndex(start)), stop):
            pairs.append((key, leaf))
            attached_key = store_keys.attached_key(LeafIndex(index))
            attached = view.reader.get(attached_key)
            if attached is not None:
                pairs.append((attached_key, attached))
                size += len(attached)
            index += 1
            size += len(leaf)
            if size > PAGE_BYTES_MAX:
                break
        if start == 0:
            certificates = dict(
                view.reader.scan(
                    store_keys.CERTIFICATE, store_keys.prefix_end(store_keys.CERTIFICATE)
                )
            )
            if latest is not None:
                key = store_keys.certificate_key(Height(latest.height))
                certificates.setdefault(key, latest.to_bytes())
            pairs += sorted(certificates.items())
    headers = {"Concordat-Next": str(index)}
    return Response(encode(pairs), media_type=BYTES_TYPE, headers=headers)
