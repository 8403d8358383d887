"""OpenAPI descriptions of request and response bodies that are not JSON."""

from typing import Any

from starlette.responses import Response

BYTES_TYPE = "application/octet-stream"

TEXT: dict[str, Any] = {"type": "string"}
BYTES: dict[str, Any] = {"type": "string", "format": "binary"}

UNBUFFERED = {"X-Accel-Buffering": "no"}
"""Response header that tells a reverse proxy to pass a stream on without buffering it."""


def produces(*media_types: str) -> dict[str, Any]:
    """Return the route arguments that declare a response in one of these media types."""
    content = {media_type: {"schema": _schema(media_type)} for media_type in media_types}
    return {
        "response_class": Response,
        "responses": {200: {"description": "Successful Response", "content": content}},
    }


def _schema(media_type: str) -> dict[str, Any]:
    if media_type.endswith("json"):
        return {"type": "array", "items": {"type": "object"}}
    return TEXT if media_type.startswith("text/") else BYTES


def consumes(*media_types: str) -> dict[str, Any]:
    """Return the `openapi_extra` of a route that reads a raw body in one of these media types.

    Client generators support application/octet-stream, and skip routes that do not accept it.
    """
    content = {media_type: {"schema": BYTES} for media_type in media_types}
    return {"requestBody": {"required": True, "content": content}}
