"""SOAP-specific routes: WSDL files, and calls that X-Road's SOAP header addresses."""

import asyncio

from fastapi import APIRouter, Request, Response

from contracts.catalogue import Dataset
from node.gateway.protocols import soap
from node.gateway.protocols.messages import CallRefused
from node.gateway.protocols.xml import InvalidXml
from node.web.handlers.problems import Problem
from node.web.handlers.service_files import get_description_file
from node.web.handlers.service_lookup import XRoadIndex, ambiguous_xroad_id
from node.web.http.admission import XROAD_SOAP_PATH
from node.web.http.authorization import App, DepartmentDep
from node.web.http.service_calls import (
    call_service,
    get_description,
    get_header,
    parse_call,
    read_request,
)

router = APIRouter(include_in_schema=False)


@router.post(XROAD_SOAP_PATH)
async def call_by_xroad_header(request: Request, department: DepartmentDep, token: App) -> Response:
    """Call an operation with the X-Road message protocol for SOAP."""
    received = await read_request(request, "")
    try:
        message = await asyncio.to_thread(soap.read_request, received)
    except CallRefused as error:
        raise Problem("invalid-call", error.detail) from None
    if message.xroad is None:
        detail = "add X-Road's SOAP headers, or post to /v1/services/{provider}/{service}"
        raise Problem("invalid-call", detail)
    index: XRoadIndex = request.app.state.xroad_index
    grant = get_header(request, "Concordat-Grant")
    services = await index.resolve(
        department, token, message.xroad.provider, grant, get_description(request)
    )
    offering = [
        each
        for each in services
        if each.service and any(message.element == known.path for known in each.service.operations)
    ]
    if len(offering) > 1:
        raise ambiguous_xroad_id(offering)
    dataset = (offering or services)[0]
    return await call_service(
        request, token, dataset, await parse_call(department, dataset, received)
    )


async def get_wsdl(
    request: Request, department: DepartmentDep, token: App, dataset: Dataset
) -> Response:
    """Return a service's WSDL file with this node's address, so that clients send calls here."""
    name = dataset.offer.name
    file = await get_description_file(department, token, dataset.publisher, name)
    url = str(request.url.replace(path=request.scope["root_path"] + request.url.path, query=""))
    try:
        wsdl = await asyncio.to_thread(soap.set_wsdl_address, file.content, url)
    except InvalidXml as error:
        raise Problem("source-failed", f"the WSDL file of {name}: {error}") from None
    return Response(wsdl, media_type="text/xml", headers={"Content-Disposition": "attachment"})
