"""Assembles the FastAPI application: routers, shared state and exception handlers."""

import anyio
from fastapi import FastAPI
from fastapi.exceptions import RequestValidationError
from fastapi.telemetry import TelemetryConfig
from starlette.exceptions import HTTPException
from starlette.types import Scope

from node.errors import StatsNotReady, Unavailable
from node.replication.runtime.node import Node
from node.system import tracing
from node.web.handlers.problems import Problem
from node.web.handlers.service_lookup import XRoadIndex
from node.web.http.exception_handlers import (
    handle_http_exception,
    handle_problem,
    handle_stats_not_ready,
    handle_unavailable,
    handle_unexpected_error,
    handle_validation_error,
)
from node.web.http.openapi import ERROR_RESPONSES
from node.web.http.routes import (
    alerts,
    api_docs,
    catalogue,
    consents,
    consortium,
    data_tracker,
    dcat,
    emergencies,
    events,
    exchanges,
    exports,
    external_exchanges,
    grants,
    health,
    lookups,
    my_data,
    openings,
    policies,
    processing_activities,
    proofs,
    records,
    services,
    soap,
    subject_accesses,
    tlog,
    usage_stats,
    writes,
)


def create_api(node: Node) -> FastAPI:
    """Create the application with all routes, but without the middleware.

    It serves all departments on the node, so it is built without any of them. A route gets the
    department from its request, and state that depends on it belongs in `DepartmentContext`.
    """
    app = FastAPI(
        title="Concordat node",
        version="1",
        summary="Datasets, grants, exchanges and the ledger of a consortium of departments.",
        description=(
            "Requests need a bearer token, which the node's operator creates with "
            "`concordat-node token add NAME --role app`."
        ),
        generate_unique_id_function=lambda route: route.name,
        openapi_url=None,
        docs_url=None,
        redoc_url=None,
        redirect_slashes=False,  # a trailing slash makes a different URL
        telemetry=_configure_telemetry(),
    )
    app.state.event_feed = events.EventFeed(node)
    app.state.proof_limiter = anyio.CapacityLimiter(1)
    app.state.dcat_cache = dcat.DcatCache()
    app.state.openapi_cache = api_docs.OpenApiCache()
    app.state.xroad_index = XRoadIndex()
    modules = (
        exchanges,
        lookups,
        exports,
        writes,
        records,
        external_exchanges,
        grants,
        consortium,
        catalogue,
        policies,
        emergencies,
        tlog,
        proofs,
        events,
        usage_stats,
        alerts,
        openings,
        subject_accesses,
        processing_activities,
        consents,
        my_data,
        health,
    )
    # A request tries the routes in order, which takes 0.25 ms for all. So the busiest come first.
    app.include_router(services.router)
    app.include_router(soap.router)
    app.include_router(health.public_router)
    for module in modules:
        app.include_router(module.router, prefix="/v1", responses=ERROR_RESPONSES)
    app.include_router(data_tracker.router, responses=ERROR_RESPONSES)
    app.include_router(tlog.tlog_router, responses=ERROR_RESPONSES)
    app.include_router(dcat.router, responses=ERROR_RESPONSES)
    app.include_router(api_docs.router)
    app.add_exception_handler(Problem, handle_problem)
    app.add_exception_handler(RequestValidationError, handle_validation_error)
    app.add_exception_handler(HTTPException, handle_http_exception)
    app.add_exception_handler(Unavailable, handle_unavailable)
    app.add_exception_handler(StatsNotReady, handle_stats_not_ready)
    app.add_exception_handler(Exception, handle_unexpected_error)
    return app


def _configure_telemetry() -> TelemetryConfig:
    return {
        "tracer_provider": tracing.get_provider(),
        "tracing": tracing.get_provider() is not None,
        "exclude": _is_untraced,
        "operation_spans": False,
        # FastAPI's own exporters would bypass the allow-list in `node.admin.server.span_export`.
        "auto_configure": False,
        "metrics": False,
        "logs": False,
    }


def _is_untraced(scope: Scope) -> bool:
    """Exclude monitoring, and anonymous clients, who could otherwise force any number of traces."""
    return "token" not in scope.get("state", {}) or scope["path"] == "/v1/metrics"
