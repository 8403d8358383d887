"""The route class of the API, which rejects unknown query parameters."""

from collections.abc import Callable, Coroutine
from typing import Any

from fastapi import Request, Response
from fastapi.routing import APIRoute

from node.http.parameters import check_query_names, declared_query_names


class StrictRoute(APIRoute):
    """Rejects unknown and repeated query parameters, so that a misspelt `dry_run` cannot write."""

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        """Return FastAPI's handler, preceded by the check."""
        handle = super().get_route_handler()
        names = declared_query_names(self.dependant)

        async def handle_checked(request: Request) -> Response:
            if request.scope["query_string"]:
                check_query_names(request, names)
            return await handle(request)

        return handle_checked
