"""The route class of the API, which rejects unknown query parameters."""

from collections import Counter
from collections.abc import Callable, Collection, Coroutine
from functools import cached_property
from typing import Any

from fastapi import Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.openapi.utils import get_openapi
from fastapi.routing import APIRoute


class StrictRoute(APIRoute):
    """Rejects unknown and repeated query parameters, so that a misspelt `dry_run` cannot write."""

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        """Return FastAPI's handler, preceded by the check."""
        handle = super().get_route_handler()

        async def handle_checked(request: Request) -> Response:
            if request.scope["query_string"]:
                _check_query_names(request, self.query_names)
            return await handle(request)

        return handle_checked

    @cached_property
    def query_names(self) -> list[str]:
        """The query parameters in this route's OpenAPI description.

        The description covers only this route, because building the whole document would stall the
        event loop.
        """
        document = get_openapi(title=self.name, version="1", routes=[self])
        return [
            parameter["name"]
            for operations in document["paths"].values()
            for operation in operations.values()
            for parameter in operation.get("parameters", ())
            if parameter["in"] == "query"
        ]


def _check_query_names(request: Request, allowed: Collection[str]) -> None:
    """Raise RequestValidationError if a query parameter is unknown or repeated."""
    unknown = (
        f"unknown; expected one of {', '.join(allowed)}"
        if allowed
        else "unknown; this route has no query parameters"
    )
    names = Counter(name for name, _ in request.query_params.multi_items())
    errors = [
        {"loc": ("query", name), "msg": unknown if name not in allowed else f"given {count} times"}
        for name, count in names.items()
        if name not in allowed or count > 1
    ]
    if errors:
        raise RequestValidationError(errors)
