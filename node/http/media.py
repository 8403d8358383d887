"""OpenAPI descriptions of request and response bodies that are not JSON."""

from typing import Any

from starlette.responses import Response

BYTES_TYPE = "application/octet-stream"

TEXT: dict[str, Any] = {"type": "string"}
BYTES: dict[str, Any] = {"type": "string", "format": "binary"}

UNBUFFERED = {"X-Accel-Buffering": "no"}
"""Response header that tells a reverse proxy to pass a stream on without buffering it."""


def answering(*media_types: str) -> dict[str, Any]:
    """Describe a route that answers in one of these media types."""
    content = {each: {"schema": _schema(each)} for each in media_types}
    return {
        "response_class": Response,
        "responses": {200: {"description": "as asked for", "content": content}},
    }


def _schema(media_type: str) -> dict[str, Any]:
    if media_type.endswith("json"):
        return {"type": "array", "items": {"type": "object"}}
    return TEXT if media_type.startswith("text/") else BYTES


def taking(*media_types: str) -> dict[str, Any]:
    """Make the `openapi_extra` of a route that reads its own body, in any of these media types.

    Generated clients know application/octet-stream, and leave out routes that do not take it.
    """
    content = {each: {"schema": BYTES} for each in media_types}
    return {"requestBody": {"required": True, "content": content}}
