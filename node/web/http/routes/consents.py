"""The routes through which the portal and providers handle consents (`consent.messages`)."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Any

import msgspec
from fastapi import APIRouter, Path

from common.error_codes import is_failure
from contracts.consents import ConsentTerms
from contracts.grants import Grant, get_grant
from ledger.codec import encode
from ledger.errors import Malformed
from node.gateway.exchange.errors import ExchangeRefused
from node.privacy.consent.messages import TERMS, ConsentEntry
from node.web.handlers.catch_up import catch_up_with_grant
from node.web.handlers.context import DepartmentContext
from node.web.handlers.my_data import authenticate_person
from node.web.handlers.problems import PROBLEMS, Problem
from node.web.handlers.provider_consents import find_consents, record_withdrawal
from node.web.handlers.schemas.consents import (
    ConsentBody,
    ConsentList,
    ConsentOffer,
    ConsentSearch,
    ConsentTermsBody,
    ConsentTermsRequest,
    ConsentView,
    ConsentWithdrawal,
    IdTokenBody,
    LossPeriod,
    ProviderConsents,
)
from node.web.handlers.schemas.sharing import Hex32
from node.web.http.authorization import DepartmentDep, Dpo, Portal
from node.web.http.routing import StrictRoute

router = APIRouter(tags=["people"], route_class=StrictRoute)

_BINARY_TERMS = ("consent_id", "grant_id", "blinding")


@router.post("/my-data/consents/terms")
async def create_consent_terms(
    department: DepartmentDep, _: Portal, payload: ConsentTermsRequest
) -> ConsentOffer:
    """Create single-use terms for a consent to a grant. Nothing is stored.

    Show them to the person. If she agrees, have her sign in with the returned `nonce`.
    """
    grant_id = bytes.fromhex(payload.grant_id)
    await catch_up_with_grant(department, grant_id)
    with _as_problems():
        terms = department.consent.portal.build_terms(
            grant_id, valid_until_ms=payload.valid_until_ms
        )
    grant = get_grant(department.node.executed_view(), grant_id)
    assert grant is not None, "the terms are this grant's"
    return _describe_terms(department, terms, grant)


@router.post("/my-data/consents")
async def give_consent(department: DepartmentDep, _: Portal, payload: ConsentBody) -> ConsentView:
    """Give a consent, and wait until it is certified. A retry has no further effect.

    The provider verifies the ID token and its nonce itself, so one of its nodes must be reachable.
    """
    await authenticate_person(department, payload.id_token)
    values = payload.terms.model_dump()
    values |= {name: bytes.fromhex(values[name]) for name in _BINARY_TERMS}
    await catch_up_with_grant(department, values["grant_id"])
    with _as_problems():
        terms = TERMS.decode(encode(ConsentTerms(**values)))  # validates the remaining limits
        return _describe(department, await department.consent.portal.give(terms, payload.id_token))


@router.post("/my-data/consents/list")
async def list_consents(department: DepartmentDep, _: Portal, payload: IdTokenBody) -> ConsentList:
    """List the consents that this portal has recorded for the signed-in person."""
    person = await authenticate_person(department, payload.id_token)
    entries, missing = await department.consent.portal.list_for(person)
    consents = [_describe(department, entry) for entry in entries]
    lost = None if missing.lost is None else LossPeriod(**missing.lost._asdict())
    return ConsentList(consents=consents, incomplete=missing.is_recovering, lost=lost)


@router.post("/my-data/consents/{consent_id}/withdraw")
async def withdraw_consent(
    department: DepartmentDep, _: Portal, consent_id: Annotated[Hex32, Path()], payload: IdTokenBody
) -> ConsentView:
    """Withdraw a consent, and wait until that is certified. The provider need not be reachable.

    From then on, no new exchange releases her data under the grant. One that is in progress stops
    within `release-window-ms`. A retry has no further effect: it does not end a consent that she
    has given since.
    """
    person = await authenticate_person(department, payload.id_token)
    with _as_problems():
        entry = await department.consent.portal.withdraw(person, bytes.fromhex(consent_id))
    return _describe(department, entry)


@router.post("/consents/search")
async def search_consents(
    department: DepartmentDep, token: Dpo, payload: ConsentSearch
) -> ProviderConsents:
    """List a person's consents to the use of your department's data.

    The reason is first logged in a certified audit record, which does not identify the person.
    """
    entries, is_complete = await find_consents(department, token, payload)
    consents = [_describe(department, entry) for entry in entries]
    return ProviderConsents(consents=consents, incomplete=not is_complete)


@router.post("/consents/withdraw")
async def withdraw_for_person(
    department: DepartmentDep, token: Dpo, payload: ConsentWithdrawal
) -> ProviderConsents:
    """Record a withdrawal that a person sent to your department, for example by letter.

    It is logged like a search, and returns her consents once the withdrawal is certified. It fails
    with 404 if she has none. A retry also ends any consent that she has given since.
    """
    entries = await record_withdrawal(department, token, payload)
    consents = [_describe(department, entry) for entry in entries]
    return ProviderConsents(consents=consents, incomplete=False)


@contextmanager
def _as_problems() -> Iterator[None]:
    try:
        yield
    except Malformed as error:
        raise Problem("invalid-request", str(error)) from None
    except ExchangeRefused as error:
        kind = "department-unavailable" if error.code == "provider-unavailable" else error.code
        if kind not in PROBLEMS:
            kind = "exchange-failed" if is_failure(error.code) else "refused"
        raise Problem(kind, error.detail, code=error.code) from None


def _describe_terms(
    department: DepartmentContext, terms: ConsentTerms, grant: Grant
) -> ConsentOffer:
    values: dict[str, Any] = msgspec.structs.asdict(terms) | {"fields": list(terms.fields)}
    values |= {name: values[name].hex() for name in _BINARY_TERMS}
    return ConsentOffer(
        consumer=grant.consumer,
        dataset=grant.request.dataset_name,
        terms=ConsentTermsBody(**values),
        nonce=department.consent.portal.compute_nonce(terms),
    )


def _describe(department: DepartmentContext, entry: ConsentEntry) -> ConsentView:
    state = entry.state
    return ConsentView(
        **dict(_describe_terms(department, entry.terms, entry.grant)),
        status=entry.status,
        by_representative=entry.stored.by_representative,
        given_ms=state.given.time_ms,
        valid_until_ms=entry.stored.valid_until_ms,
        withdrawn_ms=None if state.withdrawn is None else state.withdrawn.time_ms,
        withdrawn_by=None if state.withdrawn is None else state.withdrawn.department,
        withdrawal_record=state.withdrawal_record.hex() if state.withdrawal_record else None,
        deregistered_ms=entry.deregistered_ms,
    )
