"""The OpenAPI document, and Swagger UI to browse it and try requests.

These routes need no token: their content is the same on every node of a release.
"""

import json
from collections.abc import AsyncIterator
from functools import cache
from importlib.resources import files

import anyio
from fastapi import APIRouter, Request
from starlette.responses import Response, StreamingResponse

from node.web.handlers.problems import Problem
from node.web.http.openapi import build_openapi
from node.web.http.routing import StrictRoute

CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; "
    "connect-src 'self'; form-action 'none'; base-uri 'none'; frame-ancestors 'none'"
)
"""No inline code and no other origin, so a token entered on the page goes only to the node."""

ASSETS = {
    "docs.js": ("node.web.http", "static", "text/javascript"),
    "favicon-32x32.png": ("fastapi_swagger", "resources", "image/png"),
    "swagger-ui-bundle.js": ("fastapi_swagger", "resources", "text/javascript"),
    "swagger-ui.css": ("fastapi_swagger", "resources", "text/css"),
}
"""The package, directory and media type of each file that the page loads."""

CHUNK_BYTES = 64 * 1024

router = APIRouter(route_class=StrictRoute, include_in_schema=False)


class OpenApiCache:
    """The encoded OpenAPI document, which is built on first use."""

    def __init__(self) -> None:
        self._lock = anyio.Lock()
        self._content = b""

    async def get(self, request: Request) -> bytes:
        """Return the document of the request's application."""
        async with self._lock:
            if not self._content:
                document = await anyio.to_thread.run_sync(build_openapi, request.app)
                if root_path := request.scope.get("root_path"):
                    document["servers"] = [{"url": root_path}]
                self._content = json.dumps(document, separators=(",", ":")).encode()
        return self._content


@router.get("/v1/openapi.json")
async def get_openapi(request: Request) -> Response:
    """Return the OpenAPI document."""
    return _stream(await request.app.state.openapi_cache.get(request), "application/json")


@router.get("/docs")
async def get_docs_page() -> Response:
    """Return the interactive documentation."""
    response = _stream(_read("node.web.http", "static", "docs.html"), "text/html")
    response.headers["Content-Security-Policy"] = CONTENT_SECURITY_POLICY
    return response


@router.get("/docs/{name}")
async def get_docs_asset(name: str) -> Response:
    """Return a script, style sheet or icon of the interactive documentation."""
    if name not in ASSETS:
        raise Problem("not-found", "the documentation has no such file")
    package, directory, media_type = ASSETS[name]
    response = _stream(_read(package, directory, name), media_type)
    response.headers["Cache-Control"] = "public, max-age=3600"
    return response


@cache
def _read(package: str, directory: str, name: str) -> bytes:
    return (files(package) / directory / name).read_bytes()


def _stream(content: bytes, media_type: str) -> Response:
    """Send in chunks, so that a slow anonymous client does not occupy a copy of the content."""

    async def iter_chunks() -> AsyncIterator[bytes]:
        for start in range(0, len(content), CHUNK_BYTES):
            yield content[start : start + CHUNK_BYTES]

    headers = {"Content-Length": str(len(content))}
    return StreamingResponse(iter_chunks(), headers=headers, media_type=media_type)
