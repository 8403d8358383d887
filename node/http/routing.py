"""The route class of the API, which rejects unknown query parameters."""

from collections.abc import Callable, Coroutine
from typing import Any

from fastapi import Request, Response
from fastapi.routing import APIRoute

from node.http.parameters import check_names, declared_names


class StrictRoute(APIRoute):
    """Rejects unknown and repeated query parameters: a misspelt `dry_run` would write."""

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        """Return FastAPI's handler, preceded by the check."""
        handle = super().get_route_handler()
        names = declared_names(self.dependant)

        async def handle_checked(request: Request) -> Response:
            if request.scope["query_string"]:
                check_names(request, names)
            return await handle(request)

        return handle_checked
