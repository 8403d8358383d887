"""Requests grants and reads their state on nodes in this process."""

from collections.abc import Sequence

from contracts.catalogue import DatasetOffer, Description, Field
from contracts.grants import Grant, GrantRequest, get_grant
from contracts.limits import Limits
from ledger.codec import encode
from node.admin.dev import _submit
from node.web.handlers.context import DepartmentContext
from support.identifiers import resident


def grant_seen_by(department: DepartmentContext, grant_id: bytes) -> Grant:
    """Return the grant as this node sees it."""
    known = get_grant(department.node.view(), grant_id)
    assert known is not None
    return known


async def request_grant(services: Sequence[DepartmentContext]) -> bytes:
    """Request a dataset of the first department as the second, and return the grant id."""
    registry, desk = services
    described = Description(
        "Residents", "", (Field("id_number", "text", "who"),), "id_number", resident("id_number")
    )
    offer = DatasetOffer("residents", "personal", "conditional", True)
    await _submit(registry, "dataset.publish", offer, "offer", document=encode(described))
    now_ms = desk.node.clock.now_ms()
    wanted = GrantRequest(
        provider="registry",
        dataset="residents",
        fields=("id_number",),
        purpose="dpv:ServiceProvision",
        description="",
        legal_basis="dpv:LegalObligation",
        legal_reference="",
        valid_from_ms=now_ms,
        valid_until_ms=now_ms + 86_400_000,
        limits=Limits(),
        onward=False,
    )
    return await _submit(desk, "grant.request", wanted, "request")
