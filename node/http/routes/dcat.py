"""The catalogue for open-data portals: DCAT-AP 3.0.1, as JSON-LD or Turtle.

Portals need no token. Without one there are only datasets with the classification `public`: all
else about a city's registers is for its members. Portals ask again and again, so the node keeps
its answers for a while.
"""

import asyncio
import re
from collections.abc import AsyncIterator
from typing import Annotated, Literal

from anyio.to_thread import run_sync
from fastapi import APIRouter, Query, Request, Response
from fastapi.responses import StreamingResponse

from contracts.catalogue import parse_description
from contracts.consortium import member
from ledger.blocks import parse_block_header
from ledger.store_keys import find_header, read_document, read_leaf
from node.http.authorization import ServiceDep
from node.http.media import answering
from node.http.pagination import offered, snapshot_of
from node.http.problems import Problem
from node.tasks.department import Department

router = APIRouter(tags=["catalogue"])

JSON_LD, TURTLE = "application/ld+json", "text/turtle"
FORMATS = {"json-ld": JSON_LD, "turtle": TURTLE}

KEPT_S = 60.0
"""Seconds for which an answer is kept."""

HERE = b"http://node.invalid"
"""The node's address in the answers that are kept. Each reader gets the one that it asked."""

PART_BYTES = 32 * 1024
"""Least size of the parts in which an answer is sent, except the last."""

_HOST = re.compile(r"[A-Za-z0-9.\[\]:-]{1,255}")
"""A short one: it stands in the answer many times."""


class DcatCache:
    """Makes the answers one at a time, and keeps them."""

    def __init__(self) -> None:
        self._kept: dict[tuple[str, bool], tuple[float, bytes]] = {}
        self._making = asyncio.Lock()

    async def answer(self, service: Department, form: str, *, everything: bool) -> bytes:
        """Return the catalogue as it was within the last `KEPT_S` seconds, with the address `HERE`.

        All readers share it. form: a key of `FORMATS`. everything: also what is not public.
        """
        place = (form, everything)
        async with self._making:
            now_s = asyncio.get_running_loop().time()
            made_s, data = self._kept.get(place, (-KEPT_S, b""))
            if now_s - made_s >= KEPT_S:
                data = await run_sync(_written, service, form, everything)
                self._kept[place] = now_s, data
        return data


async def parts_of(data: bytes, base: bytes) -> AsyncIterator[bytes]:
    """Yield a kept answer with the address `base` in place of `HERE`.

    Readers may be slow, and many. Each holds one part beside the answer that they share.
    """
    start = 0
    while start < len(data):
        end = data.find(HERE, start + PART_BYTES)
        end = len(data) if end < 0 else end
        yield data[start:end].replace(HERE, base)
        start = end


@router.get("/catalogue", **answering(JSON_LD, TURTLE))
async def harvest(
    service: ServiceDep,
    request: Request,
    format: Annotated[  # noqa: A002 (the word that portals use)
        Literal["json-ld", "turtle"] | None, Query(description="instead of the header Accept")
    ] = None,
) -> Response:
    """Get the catalogue in DCAT-AP 3.0.1, for open-data portals.

    Without a token, only datasets with the classification `public` are in it.
    """
    host = request.headers.get("host", "")
    if _HOST.fullmatch(host) is None:
        raise Problem("invalid-request", "the header Host is no address")
    wants_turtle = TURTLE in request.headers.get("accept", "")
    form = format or ("turtle" if wants_turtle else "json-ld")
    everything = hasattr(request.state, "token")
    harvests: DcatCache = request.app.state.harvests
    base = f"{request.url.scheme}://{host}".encode()
    data = await harvests.answer(service, form, everything=everything)
    size = len(data) + data.count(HERE) * (len(base) - len(HERE))
    headers = {"Vary": "Accept, Authorization", "Content-Length": str(size)}
    return StreamingResponse(parts_of(data, base), media_type=FORMATS[form], headers=headers)


def _written(service: Department, form: str, everything: bool) -> bytes:
    """Write the catalogue. Blocks."""
    from node.http.dcat import Offered, describe

    datasets = []
    with snapshot_of(service) as view:
        get = view.reader.get
        for known in offered(view):
            if not everything and known.offer.classification != "public":
                continue
            owner = member(view, known.publisher)
            leaf = find_header(get, known.changed_height)
            assert owner is not None and leaf is not None, "datasets have a publisher and a block"
            described = parse_description(read_document(get, known.document))
            changed_ms = parse_block_header(read_leaf(get, leaf)).time_ms
            datasets.append(Offered(known, described, owner.title, changed_ms))
    graph = describe(service.node.genesis.genesis.title, HERE.decode(), datasets)
    return graph.serialize(format=form, encoding="utf-8")
