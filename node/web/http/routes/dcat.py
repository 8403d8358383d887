"""Serves the catalogue to open-data portals in DCAT-AP 3.0.1, as JSON-LD or Turtle.

Portals need no token, but without one they see only datasets classified as `public`; everything
else is for members. Portals poll frequently, so responses are cached.
"""

import asyncio
import re
from collections.abc import AsyncIterator
from typing import Annotated, Literal

from anyio.to_thread import run_sync
from fastapi import APIRouter, Query, Request, Response
from fastapi.responses import StreamingResponse

from contracts.consortium import get_member
from node.roles import READER_ROLES
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.http.authorization import DepartmentDep
from node.web.http.openapi_bodies import produces

router = APIRouter(tags=["catalogue"])

JSON_LD, TURTLE = "application/ld+json", "text/turtle"
FORMATS = {"json-ld": JSON_LD, "turtle": TURTLE}

CACHE_TTL_S = 60.0
"""How long a response is cached, in seconds."""

BASE_PLACEHOLDER = b"http://node.invalid"
"""Stands for the node's base URL in cached responses. Each client gets the URL that it requested.
"""

CHUNK_BYTES = 32 * 1024
"""Minimum size of each response chunk except the last."""

_HOST = re.compile(r"[A-Za-z0-9.\[\]:-]{1,255}")
"""Bounds the length of the host, which the response repeats many times."""


class DcatCache:
    """Caches the serialized catalogues, and builds one at a time."""

    def __init__(self) -> None:
        self._entries: dict[tuple[str, bool], tuple[float, bytes]] = {}
        self._lock = asyncio.Lock()

    async def get(
        self, department: DepartmentContext, rdf_format: str, *, include_private: bool
    ) -> bytes:
        """Return the catalogue, at most `CACHE_TTL_S` old, with `BASE_PLACEHOLDER` as its base URL.

        All clients share the returned bytes.

        Args:
            rdf_format: A key of `FORMATS`.
            include_private: Whether to include datasets that are not public.
        """
        key = (rdf_format, include_private)
        async with self._lock:
            now_s = asyncio.get_running_loop().time()
            built_s, data = self._entries.get(key, (-CACHE_TTL_S, b""))
            if now_s - built_s >= CACHE_TTL_S:
                data = await run_sync(_serialize, department, rdf_format, include_private)
                self._entries[key] = now_s, data
        return data


async def iter_chunks(data: bytes, base: bytes) -> AsyncIterator[bytes]:
    """Yield a cached response in chunks, replacing `BASE_PLACEHOLDER` with `base`.

    There may be many slow clients, so each holds only one chunk besides the shared response.
    """
    start = 0
    while start < len(data):
        end = data.find(BASE_PLACEHOLDER, start + CHUNK_BYTES)
        end = len(data) if end < 0 else end
        yield data[start:end].replace(BASE_PLACEHOLDER, base)
        start = end


@router.get("/catalogue", **produces(JSON_LD, TURTLE))
async def get_dcat_catalogue(
    department: DepartmentDep,
    request: Request,
    format: Annotated[  # noqa: A002 (the name that portals use)
        Literal["json-ld", "turtle"] | None, Query(description="overrides the Accept header")
    ] = None,
) -> Response:
    """Get the catalogue in DCAT-AP 3.0.1, for open-data portals.

    It contains only datasets classified as `public`, unless the token may list all datasets.
    """
    host = request.headers.get("host", "")
    if _HOST.fullmatch(host) is None:
        raise Problem("invalid-request", "the Host header is invalid")
    wants_turtle = TURTLE in request.headers.get("accept", "")
    rdf_format = format or ("turtle" if wants_turtle else "json-ld")
    token = getattr(request.state, "token", None)
    include_private = (
        token is not None and token.role in (*READER_ROLES, "app") and not token.datasets
    )
    cache: DcatCache = request.app.state.dcat_cache
    base = f"{request.url.scheme}://{host}{request.scope['root_path']}".encode()
    data = await cache.get(department, rdf_format, include_private=include_private)
    size = len(data) + data.count(BASE_PLACEHOLDER) * (len(base) - len(BASE_PLACEHOLDER))
    headers = {"Vary": "Accept, Authorization", "Content-Length": str(size)}
    return StreamingResponse(
        iter_chunks(data, base), media_type=FORMATS[rdf_format], headers=headers
    )


def _serialize(department: DepartmentContext, rdf_format: str, include_private: bool) -> bytes:
    """Build and serialize the catalogue. Blocks."""
    from node.web.http.dcat import CatalogueEntry, build_graph

    datasets = []
    with open_snapshot(department) as view:
        for dataset in view.iter_offered_datasets():
            if not include_private and dataset.offer.classification != "public":
                continue
            owner = get_member(view, dataset.publisher)
            changed_ms = view.find_block_time(dataset.changed_height)
            assert owner is not None and changed_ms is not None, "a department published it"
            description = view.read_description(dataset)
            datasets.append(CatalogueEntry(dataset, description, owner.title, changed_ms))
    graph = build_graph(department.node.genesis.genesis.title, BASE_PLACEHOLDER.decode(), datasets)
    return graph.serialize(format=rdf_format, encoding="utf-8")
