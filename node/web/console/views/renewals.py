"""Finds the grants that a consumer has to renew, for the Inbox and the emails."""

import math
from collections.abc import Callable, Iterable
from functools import cache
from itertools import takewhile
from typing import NamedTuple

from common.i18n import N_
from contracts.calendars import DAY_MS
from contracts.grants import Grant, GrantRequest, find_grant_usability_refusal
from node.replication.storage.ledger_view import LedgerView
from node.web.console.grant_cache import GrantCache
from node.web.handlers.grant_dates import find_last_use_ms
from node.web.handlers.grant_descriptions import get_grant_dataset
from node.web.handlers.renewals import find_renewal_refusal

GRANT_WARNING_MS = 30 * DAY_MS
"""A grant is listed as expiring this long before its end."""

IN_USE_MS = 100 * DAY_MS
"""A grant was in use if it had an exchange this long before its end. That covers quarterly jobs."""

RENEWAL_DAYS_MAX = 3_650
"""The most that `concordat grant amend --days` accepts."""

AMENDMENT_LAPSED = N_(
    "The period of the amendment ended before it was decided. Another can be requested once it is "
    "withdrawn or refused."
)


type _Name = tuple[str, str, str]
"""The dataset, purpose and description, by which a request names a provider's grant."""


class _Access(NamedTuple):
    """Who may read what under a grant."""

    fields: frozenset[object]
    modes: frozenset[object]
    applications: frozenset[object]
    row_filter: frozenset[object]

    def covers(self, other: _Access) -> bool:
        return (
            self.row_filter <= other.row_filter
            and self.applications >= other.applications
            and self.fields >= other.fields
            and self.modes >= other.modes
        )


def list_grants_to_renew(
    view: LedgerView, grants: GrantCache, consumer: str, *, now_ms: int
) -> list[Grant]:
    """Return a consumer's grants that expire soon or have expired in use, by their end. Blocks.

    Omits those that cannot be renewed, and those that a later grant has replaced.
    """
    ending = grants.ending(view, consumer, now_ms=now_ms, until_ms=now_ms + GRANT_WARNING_MS)

    @cache
    def group_approved(provider: str) -> dict[_Name, list[Grant]]:
        approved = grants.between(view, consumer, provider, now_ms=now_ms)
        return _group((each for each in approved if each.emergency is None), _get_name)

    @cache
    def group_namesakes(provider: str, name: _Name) -> dict[_Access, list[Grant]]:
        return _group(group_approved(provider).get(name, ()), _get_access)

    @cache
    def list_covering(provider: str, name: _Name, access: _Access) -> list[Grant]:
        groups = group_namesakes(provider, name)  # so that each access is compared only once
        covering = [grant for key in groups if key.covers(access) for grant in groups[key]]
        return sorted(covering, key=lambda grant: -grant.request.valid_until_ms)

    def is_replaced(terms: GrantRequest) -> bool:
        """Return True if another grant lets the same applications read the same data afterwards."""
        end_ms = max(terms.valid_until_ms, now_ms)
        covering = list_covering(terms.provider, _get_name(terms), _get_access(terms))
        return any(
            find_grant_usability_refusal(view, other, time_ms=end_ms) is None
            for other in takewhile(lambda other: end_ms < other.request.valid_until_ms, covering)
        )

    due = [
        grant
        for grant in ending
        if _is_renewable(view, grant)
        and (now_ms < grant.request.valid_until_ms or _was_in_use(view, grant))
        and not is_replaced(grant.request)
    ]
    return sorted(due, key=lambda grant: (grant.request.valid_until_ms, grant.grant_id))


def format_renewal_command(grant: Grant) -> str:
    """Return the command that asks to renew a grant for as long as its current version lasted."""
    length_ms = grant.request.valid_until_ms - grant.request.valid_from_ms
    days = min(math.ceil(length_ms / DAY_MS), RENEWAL_DAYS_MAX)
    return f"concordat grant amend {grant.grant_id.hex()[:16]} --days {days}"


def _is_renewable(view: LedgerView, grant: Grant) -> bool:
    return (
        grant.emergency is None
        and not get_grant_dataset(view, grant).is_access_log  # the nodes renew those grants
        and find_renewal_refusal(view, grant) is None
    )


def _was_in_use(view: LedgerView, grant: Grant) -> bool:
    last_ms = find_last_use_ms(view, grant)
    return last_ms is not None and last_ms > grant.request.valid_until_ms - IN_USE_MS


def _get_name(terms: GrantRequest) -> _Name:
    return terms.dataset, terms.purpose, terms.description


def _get_access(terms: GrantRequest) -> _Access:
    parts = terms.fields, terms.modes, terms.applications, terms.row_filter
    return _Access(*map(frozenset[object], parts))


def _group[Key](
    grants: Iterable[Grant], get_key: Callable[[GrantRequest], Key]
) -> dict[Key, list[Grant]]:
    groups: dict[Key, list[Grant]] = {}
    for grant in grants:
        groups.setdefault(get_key(grant.request), []).append(grant)
    return groups
