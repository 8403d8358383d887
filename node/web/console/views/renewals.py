"""Finds the grants that a consumer has to renew, for the Inbox and the emails."""

import math
from functools import cache

from contracts.calendars import DAY_MS
from contracts.catalogue import get_dataset
from contracts.consortium import find_inactive_department_refusal
from contracts.dataset_lifecycle import is_offered
from contracts.grants import Grant, find_grant_usability_refusal
from contracts.state import receipts_list
from node.replication.storage.ledger_view import LedgerView
from node.web.console.grant_cache import GrantCache

GRANT_WARNING_MS = 30 * DAY_MS
"""A grant is listed as expiring this long before its end."""

IN_USE_MS = 100 * DAY_MS
"""A grant was in use if it had an exchange this long before its end. That covers quarterly jobs."""

RENEWAL_DAYS_MAX = 3_650
"""The most that `concordat grant amend --days` accepts."""


def list_grants_to_renew(
    view: LedgerView, grants: GrantCache, consumer: str, *, now_ms: int
) -> list[Grant]:
    """Return a consumer's grants that expire soon or have expired in use, by their end. Blocks.

    Omits those that cannot be renewed, and those that a later grant has replaced.
    """
    ending = grants.ending(view, consumer, now_ms=now_ms, until_ms=now_ms + GRANT_WARNING_MS)

    @cache
    def list_approved(provider: str, dataset: str) -> list[Grant]:
        approved = grants.between(view, consumer, provider, now_ms=now_ms)
        return [each for each in approved if each.request.dataset == dataset]

    due = [
        grant
        for grant in ending
        if _is_renewable(view, grant)
        and (now_ms < grant.request.valid_until_ms or _was_in_use(view, grant))
        and not _is_replaced(
            view, grant, list_approved(grant.request.provider, grant.request.dataset), now_ms
        )
    ]
    return sorted(due, key=lambda grant: (grant.request.valid_until_ms, grant.grant_id))


def format_renewal_command(grant: Grant) -> str:
    """Return the command that asks to renew a grant for as long as its current version lasted."""
    length_ms = grant.request.valid_until_ms - grant.request.valid_from_ms
    days = min(math.ceil(length_ms / DAY_MS), RENEWAL_DAYS_MAX)
    return f"concordat grant amend {grant.grant_id.hex()[:16]} --days {days}"


def _is_renewable(view: LedgerView, grant: Grant) -> bool:
    provider = grant.request.provider
    dataset = get_dataset(view, provider, grant.request.dataset)
    return (
        grant.emergency is None
        and dataset is not None
        and is_offered(view, dataset)
        and not dataset.is_access_log  # the nodes renew those grants
        and find_inactive_department_refusal(view, provider) is None
        and find_inactive_department_refusal(view, grant.consumer) is None
    )


def _was_in_use(view: LedgerView, grant: Grant) -> bool:
    return any(
        view.read_block_header(record.height).time_ms > grant.request.valid_until_ms - IN_USE_MS
        for record in view.listed_records(receipts_list(grant.grant_id)).latest(1)
    )


def _is_replaced(view: LedgerView, grant: Grant, others: list[Grant], now_ms: int) -> bool:
    """Return True if another grant lets the same applications read the same data afterwards."""
    terms = grant.request
    end_ms = max(terms.valid_until_ms, now_ms)
    return any(
        other.request.purpose == terms.purpose
        and other.emergency is None
        and set(terms.fields) <= set(other.request.fields)
        and set(terms.modes) <= set(other.request.modes)
        and set(other.request.row_filter) <= set(terms.row_filter)
        and set(terms.applications) <= set(other.request.applications)
        and find_grant_usability_refusal(view, other, time_ms=end_ms) is None
        for other in others
    )
