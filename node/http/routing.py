"""Routes and groups of routes that check more than FastAPI's own, or take less time."""

import inspect
from collections.abc import Callable, Coroutine
from functools import cached_property, wraps
from typing import Any, TypeVar

from fastapi import APIRouter, Request, Response
from fastapi.routing import APIRoute
from pydantic import BaseModel
from starlette.concurrency import run_in_threadpool
from starlette.routing import Match, Route
from starlette.types import Scope

from node.http.edge import DirectRoute
from node.http.parameters import check_names, declared_names

Endpoint = TypeVar("Endpoint", bound=Callable[..., Any])


class StrictRoute(APIRoute):
    """A route that refuses unknown query parameters: a misspelt `dry_run` would write."""

    def __init__(self, path: str, endpoint: Callable[..., Any], **options: Any) -> None:
        """Make the route. The arguments are those of `APIRoute`."""
        super().__init__(path, _with_one_thread_call(endpoint), **options)

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        """Return the handler of the route's requests."""
        handle = super().get_route_handler()
        names = declared_names(self.dependant)

        async def handle_checked(request: Request) -> Response:
            if request.scope["query_string"]:
                check_names(request, names)
            return await handle(request)

        return handle_checked


def _with_one_thread_call(endpoint: Callable[..., Any]) -> Callable[..., Any]:
    """Make a coroutine of a blocking function whose result is a model. Return others unchanged.

    FastAPI runs a blocking function in a thread, and checks its result in a thread again. A model
    is checked when it is made. Without the second call, a read by id takes an eighth less time.
    """
    result = inspect.signature(endpoint).return_annotation
    is_model = inspect.isclass(result) and issubclass(result, BaseModel)
    if inspect.iscoroutinefunction(endpoint) or not is_model:
        return endpoint

    @wraps(endpoint)
    async def call(**arguments: Any) -> Any:
        return await run_in_threadpool(endpoint, **arguments)

    return call


class RouteGroup(APIRouter):
    """Routes that a request skips together if none of them begins like its address.

    FastAPI compares an address with one route after the other, twice. With a hundred routes that
    took longer than most answers. A route here begins with a name, not with a parameter.
    """

    def __init__(
        self,
        *,
        tags: list[str],
        prefix: str = "",
        route_class: type[APIRoute] = StrictRoute,
    ) -> None:
        """Make an empty group. tags, prefix: of all its routes."""
        super().__init__(prefix=prefix, tags=[*tags], route_class=route_class)

    def post_directly(self, path: str, **options: Any) -> Callable[[Endpoint], Endpoint]:
        """Declare a `DirectRoute`, as `post` declares other routes."""

        def declare(endpoint: Endpoint) -> Endpoint:
            self.add_api_route(
                path, endpoint, methods=["POST"], route_class_override=DirectRoute, **options
            )
            return endpoint

        return declare

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        """Return how far a request matches one of the routes, and what it adds to the scope."""
        if self._first_names.isdisjoint(scope["path"].split("/", 3)[1:3]):  # of /v1/records/…
            return Match.NONE, {}
        return super().matches(scope)

    @cached_property
    def _first_names(self) -> frozenset[str]:
        """The first name of each route's address, without the prefix of the whole group."""
        routes = (route for route in self.routes if isinstance(route, Route))
        return frozenset(route.path.split("/", 2)[1] for route in routes)
