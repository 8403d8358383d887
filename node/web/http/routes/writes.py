"""Routes that return the state of an application's write, and its proof of filing."""

from typing import Annotated

from fastapi import APIRouter, Path, Request, Response

from node.web.handlers import service_writes
from node.web.handlers.schemas.service_writes import WriteStatus
from node.web.handlers.service_writes import find_filing
from node.web.http.authorization import App, DepartmentDep
from node.web.http.openapi_bodies import BYTES_TYPE, produces
from node.web.http.routes.proofs import build_bundle_response
from node.web.http.routing import StrictRoute

router = APIRouter(tags=["exchanges"], route_class=StrictRoute)

KeyPath = Annotated[str, Path(max_length=255, description="the write's `Idempotency-Key`")]


@router.get("/writes/{key:path}")
async def get_write(department: DepartmentDep, token: App, key: KeyPath) -> WriteStatus:
    """Get the state of the application's write with this idempotency key."""
    return await service_writes.get_write(department, token, key)


@router.get("/filings/{key:path}", **produces(BYTES_TYPE))
async def prove_filing(
    department: DepartmentDep, request: Request, token: App, key: KeyPath
) -> Response:
    """Get the proof of filing of the application's completed write with this idempotency key.

    It is an evidence bundle that opens the call, but neither the case nor the official.
    """
    exchange_id, receipt_record, openings = await find_filing(department, token, key)
    return await build_bundle_response(department, request, exchange_id, receipt_record, openings)
