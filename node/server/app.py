"""The ASGI application of a node: the API routes and the console inside the middleware."""

import asyncio

from starlette.types import ASGIApp

from node.http.admission import AdmissionMiddleware, ConsoleApp
from node.http.app import make_routes
from node.http.middleware import RequestMiddleware, TrustedProxyMiddleware
from node.tasks.department import Department


def make_app(service: Department) -> ASGIApp:
    """Build the ASGI application of one node: the routes and the console, inside the middleware."""
    make_console = _pages if service.config.console.enabled else None
    app: ASGIApp = AdmissionMiddleware(make_routes(service), service, make_console)
    app = RequestMiddleware(app, service.node)
    return TrustedProxyMiddleware(app, service.node)


async def _pages(service: Department) -> ConsoleApp:
    """Make the pages. They are imported only now: a node that nobody looks at needs none."""

    def make() -> ConsoleApp:
        from node.console.app import Console

        return Console(service)

    return await asyncio.to_thread(make)
