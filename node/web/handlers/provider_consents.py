"""Lets a provider's data protection officer find a person's consents, and withdraw them for her."""

import asyncio

from common.subject_search import InvalidSearch, parse_searched_number
from contracts.consents import ConsentWithdraw
from node.errors import LocalizedText
from node.gateway.exchange.batcher import TIMEOUT_S
from node.privacy.consent.messages import REVOCABLE, ConsentEntry
from node.replication.credentials.record_signer import UnsignedRecord
from node.web.handlers.access_logging import contains_identifier, log_data_access
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.consents import ConsentSearch, ConsentWithdrawal
from node.web.handlers.scope import check_unscoped
from node.web.handlers.submit import block_releases, submit
from node.web.tokens import Token

RETRY_AFTER_MS = 3_000


async def find_consents(
    department: DepartmentContext, token: Token, search: ConsentSearch
) -> tuple[list[ConsentEntry], bool]:
    """Return a person's consents and whether that is all, once it is logged. Raises Problem."""
    check_unscoped(token)
    numbers = _parse_numbers(department, search)
    found = await department.consent.lookup.list_for(numbers)
    await log_data_access(department, token, search.reason, act="consents-shown")
    return found


def _parse_numbers(department: DepartmentContext, search: ConsentSearch) -> set[str]:
    numbers = set()
    for number in search.identifiers:
        if contains_identifier(search.reason, number):
            detail = "reason: it contains an identifier, but every member can read it on the ledger"
            raise Problem("invalid-request", detail)
        try:
            numbers.add(parse_searched_number(department.node.view(), number))
        except InvalidSearch:
            detail = "identifiers: give resident numbers, in a format from GET /v1/consortium"
            raise Problem("invalid-request", detail) from None
    return numbers


async def record_withdrawal(
    department: DepartmentContext, token: Token, withdrawal: ConsentWithdrawal
) -> list[ConsentEntry]:
    """Log the access, withdraw a person's consents, and return all of hers once that is certified.

    Raises:
        Problem: She has no such consent, or one of them may still be in force.
    """
    entries, is_complete = await find_consents(department, token, withdrawal)
    chosen = [each for each in entries if withdrawal.grant_id in (None, each.grant.grant_id.hex())]
    ids = [each.state.consent_id for each in chosen if each.status in REVOCABLE]
    # One failure must not keep the other consents from being blocked and withdrawn.
    withdrawals = (_withdraw(department, token, consent_id) for consent_id in ids)
    for error in await asyncio.gather(*withdrawals, return_exceptions=True):
        if error is not None:
            raise error
    if not await department.node.certified_barrier(timeout_s=TIMEOUT_S):
        raise Problem("unknown-outcome", "", retry_after_ms=RETRY_AFTER_MS)
    if is_complete:
        numbers = _parse_numbers(department, withdrawal)
        entries, is_complete = await department.consent.lookup.list_for(numbers)
    if not is_complete:
        detail = LocalizedText("this node is still recovering consents; repeat the withdrawal")
        raise Problem("busy", detail, retry_after_ms=RETRY_AFTER_MS)
    if not chosen:
        detail = LocalizedText(
            "your department has no such consent under these numbers. If another department "
            "provides the data, forward the letter to its officer"
        )
        raise Problem("not-found", detail)
    return entries


async def _withdraw(department: DepartmentContext, token: Token, consent_id: bytes) -> None:
    unsigned = UnsignedRecord("consent.withdraw", ConsentWithdraw(consent_id), token.name)
    record = department.signer.build(unsigned)
    try:
        async with block_releases(department, consent_id, record):
            await submit(department, record, token.name, wait="certified", dry_run=False)
    except Problem as problem:
        if problem.code != "consent-withdrawn":  # she or another officer was faster
            raise
