"""Service routes, through which an unmodified client calls another department's API.

They take the path from the raw URL, because the router's copy is decoded and no longer shows an
encoded slash. The OpenAPI document omits them: each service has a description of its own.
"""

import uuid
from typing import get_args
from urllib.parse import unquote

from fastapi import APIRouter, Request, Response

from contracts.services import Method
from node.web.handlers.catch_up import read_with_catch_up
from node.web.handlers.problems import Problem
from node.web.handlers.service_lookup import XRoadIndex, ambiguous_xroad_id, get_service
from node.web.http.authorization import App, DepartmentDep
from node.web.http.routes.soap import get_wsdl
from node.web.http.service_calls import (
    call_service,
    get_description,
    get_header,
    parse_call,
    read_request,
)

router = APIRouter(include_in_schema=False)

_METHODS = list(get_args(Method))
_XROAD_HEADERS = ("X-Road-Client", "X-Road-Id", "X-Road-Issue", "X-Road-UserId")


@router.api_route("/v1/services/{target:path}", methods=_METHODS)
async def call_by_name(request: Request, department: DepartmentDep, token: App) -> Response:
    """Call an operation of a service."""
    (provider, name), path = _split_url(request, "/v1/services/{provider}/{service}")
    dataset = await read_with_catch_up(
        department, lambda: get_service(department, token, provider, name)
    )
    request.state.is_soap = dataset.service is not None and dataset.service.protocol == "soap"
    wants_wsdl = request.method in ("GET", "HEAD") and request.url.query.lower() == "wsdl"
    if request.state.is_soap and wants_wsdl:
        return await get_wsdl(request, department, token, dataset)
    parsed = await parse_call(department, dataset, await read_request(request, path))
    if "Concordat-Retry" in request.headers:
        operation = parsed.operation
        if not operation.may_resend:
            detail = f"{operation.name} is a read with the method {request.method}"
            raise Problem("call-not-repeated", detail)
        if operation.effect == "write" and "Idempotency-Key" not in request.headers:
            detail = f"{operation.name} is a write, and the request has no Idempotency-Key"
            raise Problem("call-not-repeated", detail)
    return await call_service(request, token, dataset, parsed)


@router.api_route("/r1/{target:path}", methods=_METHODS)
async def call_by_xroad_id(request: Request, department: DepartmentDep, token: App) -> Response:
    """Call an operation with the X-Road message protocol for REST.

    The token identifies the caller. `X-Road-Client` is only echoed, and is not passed on.
    """
    codes, path = _split_url(request, "/r1/{instance}/{class}/{member}/{subsystem}/{service}")
    claimed = {name: get_header(request, name) for name in _XROAD_HEADERS}
    index: XRoadIndex = request.app.state.xroad_index
    xroad_id = "/".join(codes)
    grant = get_header(request, "Concordat-Grant")
    found = await index.resolve(department, token, xroad_id, grant, get_description(request))
    if len(found) > 1:
        raise ambiguous_xroad_id(found)
    request_id = str(uuid.uuid4())
    echoed = {name: value for name, value in claimed.items() if value}
    return await call_service(
        request,
        token,
        found[0],
        await parse_call(department, found[0], await read_request(request, path)),
        case=claimed["X-Road-Issue"] or claimed["X-Road-Id"],
        headers={"X-Road-Id": request_id, "X-Road-Request-Id": request_id}
        | {"X-Road-Service": xroad_id, **echoed},
    )


def _split_url(request: Request, base: str) -> tuple[list[str], str]:
    """Return the decoded parameters of a base URL's template, and the raw path that follows."""
    prefix, count = base.partition("{")[0], base.count("{")
    raw_path: str = request.scope["raw_path"].decode("latin-1")
    parts = raw_path.removeprefix(prefix).split("/", count)
    values = [unquote(part) for part in parts[:count]]
    if len(values) < count or not all(value and "/" not in value for value in values):
        raise Problem("not-found", f"the URL must begin with {base}")
    return values, f"/{parts[count]}" if len(parts) > count else ""
