"""The route through which a provider lists all accesses to one person's data for an auditor."""

import base64

from fastapi import APIRouter, Request
from pydantic import BaseModel, Field

from common.subject_search import InvalidSearch
from contracts.usage_index_proofs import UnindexedAccess
from node.privacy.oidc.id_token import IDENTIFIER_LENGTH_MAX
from node.web.handlers.access_logging import contains_identifier
from node.web.handlers.disconnects import cancel_on_disconnect
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import RequestModel
from node.web.handlers.scope import check_unscoped
from node.web.handlers.subject_accesses import audit_subject_accesses, parse_number
from node.web.http.authorization import AuditorOrDpo, DepartmentDep
from node.web.http.routing import StrictRoute

router = APIRouter(tags=["audit"], route_class=StrictRoute)


class SubjectAccessesRequest(RequestModel):
    """A request for one period's accesses to one person's data.

    Attributes:
        identifier: A resident number in its official spelling, or a local number of `dataset`.
        dataset: For a local number, its dataset as "publisher/name". No other is searched.
        field: The local number's field. Required only if the dataset has several.
        reason: Every member can read it on the ledger, so it must not identify anyone.
        period: The number of a retention period, by default the latest one with accesses.
    """

    identifier: str = Field(pattern=r"\S", max_length=IDENTIFIER_LENGTH_MAX)
    dataset: str | None = Field(None, max_length=200)
    field: str | None = Field(None, max_length=200)
    reason: str = Field(pattern=r"\S", max_length=500)
    period: int | None = Field(None, ge=0, lt=2**53)


class SubjectAccessesView(BaseModel):
    """One provider's accesses to a person's data in one period.

    Attributes:
        periods: The provider's retained periods, oldest first. Request each of them.
        period: The period of this response. Null if none was requested and none is retained.
        log: Her access log with its proofs, in Base64. Null if there is no usage index yet.
        unindexed: Her accesses after that index or under deferred grants. They are not proven.
        is_unindexed_whole: False if the node could not search all of those receipts.
    """

    provider: str
    periods: list[int]
    period: int | None
    log: str | None
    unindexed: list[UnindexedAccess]
    is_unindexed_whole: bool


@router.post("/subject-accesses")
async def list_subject_accesses(
    request: Request,
    department: DepartmentDep,
    token: AuditorOrDpo,
    payload: SubjectAccessesRequest,
) -> SubjectAccessesView:
    """List one period's accesses to one person's data, for `concordat audit subject`.

    The reason is first logged in a certified audit record, which does not identify the person.
    The response includes accesses under deferred grants, which she must not learn of yet.
    """
    check_unscoped(token)
    if contains_identifier(payload.reason, payload.identifier):
        detail = "reason: it contains the identifier, but every member can read it on the ledger"
        raise Problem("invalid-request", detail)
    try:
        identifier = parse_number(department, payload.identifier, payload.dataset, payload.field)
    except InvalidSearch as error:
        raise Problem("invalid-request", str(error)) from None
    search = audit_subject_accesses(
        department, token, identifier, payload.period, payload.reason, dataset=payload.dataset
    )
    found = await cancel_on_disconnect(request, search)
    return SubjectAccessesView(
        provider=found.provider,
        periods=found.periods,
        period=found.period,
        log=None if found.log is None else base64.b64encode(found.log).decode(),
        unindexed=found.unindexed,
        is_unindexed_whole=found.is_unindexed_whole,
    )
