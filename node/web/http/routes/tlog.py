"""Routes for public transparency-log tools: C2SP tlog-tiles and Merkle proofs (RFC 9162).

All responses reflect the latest certificate. The node adds a log signature with its own publication
key to the note, so that standard tools can read it. That signature speaks for *this node* only; the
certificate speaks for the ledger.
"""

import base64
from typing import Annotated

from fastapi import APIRouter, Path, Query, Response

from ledger.codec import encode
from ledger.errors import Malformed
from ledger.tree import (
    LEVELS_MAX,
    TILE_HEIGHT,
    TILE_WIDTH,
    consistency_proof,
    encode_entries,
    inclusion_proof,
    parse_index_path,
)
from ledger.types import LeafIndex, TreeSize
from node.replication.storage.leveldb import tree_node_reader
from node.replication.storage.raw_pages import read_statements
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.proofs import require_certificate
from node.web.handlers.schemas.sharing import ConsistencyView, InclusionView
from node.web.handlers.scope import check_record_visible, check_unscoped
from node.web.http.authorization import Auditor, DepartmentDep, Reader, ReaderOrApp, RecordPath
from node.web.http.openapi_bodies import BYTES_TYPE, produces
from node.web.http.routing import StrictRoute

router = APIRouter(tags=["transparency"], route_class=StrictRoute)
tlog_router = APIRouter(tags=["transparency"])

_IMMUTABLE = {"Cache-Control": "private, max-age=31536000, immutable"}


@tlog_router.get("/checkpoint", **produces("text/plain"))
def get_log_checkpoint(department: DepartmentDep, _: Reader) -> Response:
    """Get the latest certificate as a note signed with this node's publication key.

    If witnesses are configured, this returns the latest cosigned note, unless it is too old.
    """
    note = department.witness_client.get_checkpoint_note(require_certificate(department))
    return Response(
        note.to_bytes(),
        media_type="text/plain; charset=utf-8",
        headers={"Cache-Control": "no-store"},
    )


IndexPath = Annotated[str, Path(max_length=100, description="<index>[.p/<width>]")]


@tlog_router.get("/tile/entries/{index:path}", **produces(BYTES_TYPE))
def get_entry_tile(department: DepartmentDep, token: Reader, index: IndexPath) -> Response:
    """Get a tile of length-prefixed leaves. A full tile has 256."""
    check_unscoped(token)
    first, width = _parse_tile_path(department, 0, index)
    with open_snapshot(department) as view:
        leaves = [view.read_leaf(position) for position in range(first, first + width)]
    return Response(encode_entries(leaves), media_type=BYTES_TYPE, headers=_IMMUTABLE)


@tlog_router.get("/tile/{level}/{index:path}", **produces(BYTES_TYPE))
def get_hash_tile(
    department: DepartmentDep,
    _: Reader,
    level: Annotated[int, Path(ge=0, lt=LEVELS_MAX)],
    index: IndexPath,
) -> Response:
    """Get a tile of hashes at one level. A full tile has 256."""
    first, width = _parse_tile_path(department, level, index)
    with open_snapshot(department) as view:
        nodes = tree_node_reader(
            view.reader,
            TreeSize((first + width) << (TILE_HEIGHT * level)),
            department.node.tile_roots,
        )
        hashes = [nodes(TILE_HEIGHT * level, position) for position in range(first, first + width)]
    return Response(b"".join(hashes), media_type=BYTES_TYPE, headers=_IMMUTABLE)


def _parse_tile_path(department: DepartmentContext, level: int, path: str) -> tuple[int, int]:
    """Return the index of a tile's first hash or leaf, and the tile's width.

    Raises:
        Problem: The path is malformed, or the tile is not in the certified tree.
    """
    index_path, partial, width_text = path.partition(".p/")
    try:
        index = parse_index_path(index_path)
        width = int(width_text) if partial else TILE_WIDTH
    except Malformed, ValueError:
        raise Problem("not-found", f"{path} is not a tile path") from None
    if (partial and str(width) != width_text) or not 0 < width <= TILE_WIDTH - bool(partial):
        raise Problem("not-found", f"{path} is not a tile path")
    first = index * TILE_WIDTH
    if first + width > require_certificate(department).tree_size >> (TILE_HEIGHT * level):
        raise Problem("not-found", f"the certified tree has no tile {path} at level {level}")
    return first, width


@router.get("/ledger/consistency")
def get_consistency_proof(
    department: DepartmentDep,
    _: ReaderOrApp,
    old: Annotated[int, Query(ge=1, lt=2**63)],
    new: Annotated[int, Query(ge=1, lt=2**63)],
) -> ConsistencyView:
    """Get a consistency proof between the tree sizes `old` and `new` (RFC 9162 §2.1.4)."""
    if old > new:
        raise Problem("invalid-request", f"old ({old}) is greater than new ({new})")
    size = require_certificate(department).tree_size
    if new > size:
        raise Problem("not-found", f"{size} leaves are certified, not {new}")
    with open_snapshot(department) as view:
        nodes = tree_node_reader(view.reader, TreeSize(new), department.node.tile_roots)
        proof = consistency_proof(nodes, old_size=TreeSize(old), new_size=TreeSize(new))
    hashes = [base64.b64encode(digest).decode("ascii") for digest in proof]
    return ConsistencyView(old_size=old, new_size=new, hashes=hashes)


@router.get("/ledger/statements", **produces(BYTES_TYPE))
def get_statements(
    department: DepartmentDep,
    token: Auditor,
    after: Annotated[str, Query(pattern=r"^([0-9a-f]{2}){0,64}$")] = "",
) -> Response:
    """Get signed statements other than certificates, as MessagePack key-value pairs.

    These are this node's latest signatures, its evidence against other nodes, and the proposals in
    its Raft log without their entries. The `Concordat-Next` header gives the next `after`, and is
    empty on the last page.
    """
    check_unscoped(token)
    with open_snapshot(department) as view:
        pairs, last = read_statements(view.reader, department.node.ledger_id, bytes.fromhex(after))
    return Response(encode(pairs), media_type=BYTES_TYPE, headers={"Concordat-Next": last.hex()})


@router.get("/records/{record_id}/inclusion")
def get_inclusion_proof(
    department: DepartmentDep, token: ReaderOrApp, record_id: RecordPath
) -> InclusionView:
    """Get a record's inclusion proof in the latest certified tree (RFC 9162 §2.1.3)."""
    check_record_visible(department, token, record_id)
    certificate = require_certificate(department)
    with open_snapshot(department) as view:
        record = view.find_record(bytes.fromhex(record_id))
        if record is None or record.leaf_index >= certificate.tree_size:
            raise Problem("not-found", f"there is no certified record {record_id}")
        size = TreeSize(certificate.tree_size)
        nodes = tree_node_reader(view.reader, size, department.node.tile_roots)
        path = inclusion_proof(nodes, leaf_index=LeafIndex(record.leaf_index), tree_size=size)
    hashes = [base64.b64encode(digest).decode("ascii") for digest in path]
    return InclusionView(leaf_index=record.leaf_index, tree_size=size, hashes=hashes)
