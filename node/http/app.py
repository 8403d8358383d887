"""Assembles the FastAPI application: routers, shared state and exception handlers."""

import anyio
from fastapi import APIRouter, FastAPI
from fastapi.exceptions import RequestValidationError
from starlette.exceptions import HTTPException
from starlette.responses import JSONResponse

from node.errors import StatsNotReady, Unavailable
from node.http.authorization import AnyRole
from node.http.openapi import ERROR_RESPONSES, build_openapi
from node.http.problems import (
    Problem,
    handle_disk_unavailable,
    handle_http_exception,
    handle_problem,
    handle_stats_not_ready,
    handle_unexpected_error,
    handle_validation_error,
)
from node.http.routes import (
    bulk,
    catalogue,
    consortium,
    data_tracker,
    dcat,
    emergencies,
    events,
    exchanges,
    exports,
    grants,
    health,
    my_data,
    openings,
    oversight,
    policies,
    proofs,
    record_batches,
    records,
    tlog,
    usage_stats,
)
from node.http.routing import StrictRoute
from node.tasks.department import DepartmentContext


def create_api(department: DepartmentContext) -> FastAPI:
    """Create the application with all routes, but without the middleware."""
    app = FastAPI(
        title="Concordat node",
        version="1",
        summary="Datasets, grants, exchanges and the ledger of a consortium of departments.",
        generate_unique_id_function=lambda route: route.name,
        openapi_url=None,
        docs_url=None,
        redoc_url=None,
        redirect_slashes=False,  # a trailing slash makes a different URL
    )
    app.state.department = department
    app.state.event_feed = events.EventFeed(department)
    app.state.proof_limiter = anyio.CapacityLimiter(1)
    app.state.dcat_cache = dcat.DcatCache()
    modules = (
        exchanges,
        exports,
        records,
        record_batches,
        bulk,
        grants,
        consortium,
        catalogue,
        policies,
        emergencies,
        tlog,
        proofs,
        events,
        usage_stats,
        oversight,
        openings,
        my_data,
        health,
    )
    app.include_router(health.public_router)
    for module in modules:
        app.include_router(module.router, prefix="/v1", responses=ERROR_RESPONSES)
    app.include_router(data_tracker.router, responses=ERROR_RESPONSES)
    app.include_router(tlog.tlog_router, responses=ERROR_RESPONSES)
    app.include_router(dcat.router, responses=ERROR_RESPONSES)
    app.include_router(_openapi_router(app), prefix="/v1")
    app.add_exception_handler(Problem, handle_problem)
    app.add_exception_handler(RequestValidationError, handle_validation_error)
    app.add_exception_handler(HTTPException, handle_http_exception)
    app.add_exception_handler(Unavailable, handle_disk_unavailable)
    app.add_exception_handler(StatsNotReady, handle_stats_not_ready)
    app.add_exception_handler(Exception, handle_unexpected_error)
    return app


def _openapi_router(app: FastAPI) -> APIRouter:
    """Create the route that serves the OpenAPI document. Like the others, it requires a token."""
    router = APIRouter(tags=["operations"], route_class=StrictRoute)

    @router.get("/openapi.json", include_in_schema=False)
    def openapi(_: AnyRole) -> JSONResponse:
        return JSONResponse(build_openapi(app))

    return router
