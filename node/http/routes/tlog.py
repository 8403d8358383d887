"""Routes for public transparency-log tools: C2SP tlog-tiles, and Merkle proofs (RFC 9162).

All answers are as of the newest certificate. The node adds a log signature by its own publication
key to the note, so that standard tools can read it. That signature is *this node's* claim. Only the
certificate is the ledger's.
"""

import base64
from typing import Annotated

from fastapi import APIRouter, Path, Query, Response

from audit.evidence.statements import show_proposal
from ledger import store_keys
from ledger.checkpoints import Certificate
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.store_keys import find_record, read_leaf
from ledger.tree import (
    LEVELS_MAX,
    TILE_HEIGHT,
    TILE_WIDTH,
    consistency_proof,
    encode_entries,
    inclusion_proof,
    parse_index_path,
)
from ledger.types import TreeSize
from node.http.authorization import Auditor, Reader, RecordPath, ServiceDep
from node.http.media import BYTES_TYPE, answering
from node.http.pagination import check_reaches, snapshot_of
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.schemas.sharing import ConsistencyView, InclusionView
from node.storage.leveldb import stored_nodes
from node.tasks.department import Department

router = APIRouter(tags=["transparency"], route_class=StrictRoute)
tlog_router = APIRouter(tags=["transparency"])

PAGE_BYTES_MAX = 8 * 1024 * 1024
"""Limit of the bytes that are read from the store for one page of statements."""

_FOR_EVER = {"Cache-Control": "private, max-age=31536000, immutable"}


@tlog_router.get("/checkpoint", **answering("text/plain"))
def log_checkpoint(service: ServiceDep, _: Reader) -> Response:
    """Get the newest certificate as a signed note, with a signature by this node's publication key.

    If witnesses are configured, get the newest note that one cosigned, unless it is too old.
    """
    note = service.witnessed.shown(certified(service))
    return Response(
        note.to_bytes(),
        media_type="text/plain; charset=utf-8",
        headers={"Cache-Control": "no-store"},
    )


IndexPath = Annotated[str, Path(max_length=100, description="<index>[.p/<width>]")]


@tlog_router.get("/tile/entries/{index:path}", **answering(BYTES_TYPE))
def log_entries(service: ServiceDep, _: Reader, index: IndexPath) -> Response:
    """Get a tile of leaves, each after its length. A full tile has 256."""
    first, width = _place(service, 0, index)
    with snapshot_of(service) as view:
        found = [read_leaf(view.reader.get, at) for at in range(first, first + width)]
    return Response(encode_entries(found), media_type=BYTES_TYPE, headers=_FOR_EVER)


@tlog_router.get("/tile/{level}/{index:path}", **answering(BYTES_TYPE))
def log_tile(
    service: ServiceDep,
    _: Reader,
    level: Annotated[int, Path(ge=0, lt=LEVELS_MAX)],
    index: IndexPath,
) -> Response:
    """Get a tile of hashes of one level. A full tile has 256."""
    first, width = _place(service, level, index)
    with snapshot_of(service) as view:
        nodes = stored_nodes(
            view.reader, TreeSize((first + width) << (TILE_HEIGHT * level)), service.node.tile_roots
        )
        hashes = [nodes(TILE_HEIGHT * level, at) for at in range(first, first + width)]
    return Response(b"".join(hashes), media_type=BYTES_TYPE, headers=_FOR_EVER)


def _place(service: Department, level: int, path: str) -> tuple[int, int]:
    """Return a tile's first hash or leaf and their number. Raises Problem if it is not
    certified."""
    place, partial, text = path.partition(".p/")
    try:
        index = parse_index_path(place)
        width = int(text) if partial else TILE_WIDTH
    except (Malformed, ValueError):
        raise Problem("not-found", f"{path} names no tile") from None
    if (partial and str(width) != text) or not 0 < width <= TILE_WIDTH - bool(partial):
        raise Problem("not-found", f"{path} names no tile")
    first = index * TILE_WIDTH
    if first + width > certified(service).tree_size >> (TILE_HEIGHT * level):
        raise Problem("not-found", f"the certified tree has no tile {path} at level {level}")
    return first, width


@router.get("/ledger/consistency")
def consistency(
    service: ServiceDep,
    _: Reader,
    old: Annotated[int, Query(ge=1, lt=2**63)],
    new: Annotated[int, Query(ge=1, lt=2**63)],
) -> ConsistencyView:
    """Get the proof that the tree of `old` leaves is a prefix of that of `new` (RFC 9162
    §2.1.4)."""
    if old > new:
        raise Problem("invalid-request", f"old is {old}, which is more than new, {new}")
    size = certified(service).tree_size
    if new > size:
        raise Problem("not-found", f"{size} leaves are certified, not {new}")
    with snapshot_of(service) as view:
        check_reaches(service, view, old)
        nodes = stored_nodes(view.reader, TreeSize(new), service.node.tile_roots)
        proof = consistency_proof(nodes, old_size=TreeSize(old), new_size=TreeSize(new))
    hashes = [base64.b64encode(digest).decode("ascii") for digest in proof]
    return ConsistencyView(old_size=old, new_size=new, hashes=hashes)


@router.get("/ledger/statements", **answering(BYTES_TYPE))
def statements(
    service: ServiceDep,
    _: Auditor,
    after: Annotated[str, Query(pattern=r"^([0-9a-f]{2}){0,64}$")] = "",
) -> Response:
    """Get the statements that nodes signed beside certificates: MessagePack pairs of keys and
    values.

    These are this node's newest signatures, its evidence against others, and its Raft log's
    proposals without their entries. The header `Concordat-Next` names the next `after`, empty at
    the end.
    """
    pairs: list[tuple[bytes, bytes]] = []
    size = 0
    start = bytes.fromhex(after)
    with snapshot_of(service) as view:
        for prefix in (store_keys.ENTRY, store_keys.OWN_SIGNATURE, store_keys.EVIDENCE):
            first = max(prefix, start + b"\x00" if start else prefix)
            before = view.reader.get(start) if start[:1] == store_keys.ENTRY == prefix else None
            for key, stored in view.reader.scan(first, bytes([prefix[0] + 1])):
                value: bytes | None = stored
                if prefix == store_keys.ENTRY:
                    value = show_proposal(stored, before, service.node.ledger_id)
                    before = stored
                if value is not None:
                    pairs.append((key, value))
                size += len(stored)
                if size > PAGE_BYTES_MAX:
                    return _page_of(pairs, key.hex())
    return _page_of(pairs, "")


def _page_of(pairs: list[tuple[bytes, bytes]], following: str) -> Response:
    return Response(encode(pairs), media_type=BYTES_TYPE, headers={"Concordat-Next": following})


@router.get("/records/{record_id}/inclusion")
def inclusion(service: ServiceDep, _: Reader, record_id: RecordPath) -> InclusionView:
    """Get a record's inclusion proof in the newest certified tree (RFC 9162 §2.1.3)."""
    certificate = certified(service)
    with snapshot_of(service) as view:
        place = find_record(view.reader.get, bytes.fromhex(record_id))
        check_reaches(service, view, 0 if place is None else place.leaf_index)
        if place is None or place.leaf_index >= certificate.tree_size:
            raise Problem("not-found", f"there is no certified record {record_id}")
        size = TreeSize(certificate.tree_size)
        nodes = stored_nodes(view.reader, size, service.node.tile_roots)
        path = inclusion_proof(nodes, leaf_index=place.leaf_index, tree_size=size)
    hashes = [base64.b64encode(digest).decode("ascii") for digest in path]
    return InclusionView(leaf_index=place.leaf_index, tree_size=size, hashes=hashes)


def certified(service: Department) -> Certificate:
    """Return the newest certificate. Raises Problem if there is none yet."""
    certificate = service.node.certificate
    if certificate is None:
        raise Problem("not-found", "nothing is certified yet")
    return certificate
