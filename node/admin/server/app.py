"""The ASGI application of a node: the API routes and the console inside the middleware."""

from fastapi import FastAPI
from starlette.types import ASGIApp

from node.system.threads import in_thread
from node.web.handlers.context import DepartmentContext
from node.web.http.admission import AdmissionMiddleware, ConsoleApp
from node.web.http.app import create_api
from node.web.http.gateway_errors import GatewayErrorMiddleware
from node.web.http.middleware import (
    ConventionsMiddleware,
    RequestMiddleware,
    SubPathMiddleware,
    TrustedProxyMiddleware,
)


def make_app(department: DepartmentContext, api: FastAPI | None = None) -> ASGIApp:
    """Build the application. The last middleware added here is the first to see a request.

    Args:
        api: The result of `create_api`, if the caller needs it too.
    """
    console = department.config.console
    make_console = _load_console if console.enabled else None
    app: ASGIApp = AdmissionMiddleware(api or create_api(department.node), department, make_console)
    app = ConventionsMiddleware(app, has_console=console.enabled)
    app = GatewayErrorMiddleware(RequestMiddleware(app, department.node))
    return TrustedProxyMiddleware(SubPathMiddleware(app, console.root_path), department.node)


async def _load_console(department: DepartmentContext) -> ConsoleApp:
    """Import and build the console on first use, so that a node without visitors never loads it."""

    def load() -> ConsoleApp:
        from node.web.console.app import Console

        return Console(department)

    return await in_thread(load)
