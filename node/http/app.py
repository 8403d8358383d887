"""The HTTP application: routes, problems, limits and the headers of every answer."""

import anyio
from fastapi import APIRouter, FastAPI
from fastapi.exceptions import RequestValidationError
from starlette.exceptions import HTTPException
from starlette.responses import JSONResponse

from node.errors import StatsNotReady, Unavailable
from node.http.authorization import Anybody
from node.http.openapi import PROBLEMS, describe
from node.http.problems import (
    Problem,
    answer_failure,
    answer_http,
    answer_problem,
    answer_unavailable,
    answer_uncounted,
    answer_validation,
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
from node.tasks.department import Department


def make_routes(service: Department) -> FastAPI:
    """Make the application with every route, but without the middleware."""
    app = FastAPI(
        title="Concordat node",
        version="1",
        summary="Datasets, grants, exchanges and the ledger of a consortium of departments.",
        generate_unique_id_function=lambda route: route.name,
        openapi_url=None,
        docs_url=None,
        redoc_url=None,
        redirect_slashes=False,  # an address with / at its end is another one
    )
    app.state.service = service
    app.state.steps = events.EventFeed(service)
    app.state.proofs = anyio.CapacityLimiter(1)
    app.state.harvests = dcat.DcatCache()
    parts = (
        exchanges,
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
    app.include_router(health.open_router)
    for part in parts:
        app.include_router(part.router, prefix="/v1", responses=PROBLEMS)
    app.include_router(data_tracker.router, responses=PROBLEMS)
    app.include_router(tlog.tlog_router, responses=PROBLEMS)
    app.include_router(dcat.router, responses=PROBLEMS)
    app.include_router(_description(app), prefix="/v1")
    app.add_exception_handler(Problem, answer_problem)
    app.add_exception_handler(RequestValidationError, answer_validation)
    app.add_exception_handler(HTTPException, answer_http)
    app.add_exception_handler(Unavailable, answer_unavailable)
    app.add_exception_handler(StatsNotReady, answer_uncounted)
    app.add_exception_handler(Exception, answer_failure)
    return app


def _description(app: FastAPI) -> APIRouter:
    """Make the route that returns the OpenAPI document. Like the others, it requires a token."""
    router = APIRouter(tags=["operations"], route_class=StrictRoute)

    @router.get("/openapi.json", include_in_schema=False)
    def openapi(_: Anybody) -> JSONResponse:
        return JSONResponse(describe(app))

    return router
