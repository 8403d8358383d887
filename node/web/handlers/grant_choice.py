"""Chooses the grant for every request for data: queries, exports and service calls.

1. The candidates are the grants on the dataset that have ever been in force for the application.
   Suspended and ended ones count, so that no revocation moves it to another purpose.
2. A request can narrow them by naming a purpose or a grant.
3. If the remaining ones differ in one of the `DISTINGUISHING_TERMS`, the request is refused.
4. Otherwise the oldest that can serve the request is chosen, so that a running application keeps
   its grant. Emergency grants come last.
5. If none can serve it, the closest is chosen, and the provider records its denial as usual.
"""

from contextlib import suppress
from typing import Any, NamedTuple

from contracts import application_grants
from contracts.access_modes import find_query_refusal
from contracts.catalogue import Query, QueryRefused, get_dataset, parse_query, source_fields
from contracts.consortium import find_retired_department_refusal
from contracts.grants import Grant, find_limit_refusal, get_grant
from contracts.limits import EXCHANGE_USAGE_MIN
from contracts.state import consumer_grants_list
from node.gateway.exchange.consumer.client import encode_query
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers.catch_up import is_invalid, read_with_catch_up
from node.web.handlers.context import DepartmentContext
from node.web.handlers.id_resolution import resolve_id
from node.web.handlers.problems import Problem, refusal_problem
from node.web.handlers.scope import check_is_table, check_may_use, check_scope, may_see_grant
from node.web.tokens import Token

RECENT_REQUESTS_MAX = 16
"""Number of a department's latest requests that are searched to explain a missing grant."""


class GrantSelector(NamedTuple):
    """What a request says about its grant. It has a dataset, a grant's ID or prefix, or both.

    Attributes:
        fields: The fields or the operation that the request names.
        query: None for a service call.
        earlier_id: The grant of an earlier request with the same idempotency key.
    """

    dataset: str | None
    grant_id: str | None
    purpose: str | None
    fields: tuple[str, ...]
    query: dict[str, Any] | None = None
    earlier_id: bytes | None = None


async def choose_grant(
    department: DepartmentContext, token: Token, selector: GrantSelector
) -> Grant:
    """Return the grant for a request, which need not be valid.

    Raises:
        Problem: The token has no such grant, or the choice is ambiguous.
    """
    grant, _ = await read_with_catch_up(
        department, lambda: _choose(department, token, selector), lambda choice: not choice[1]
    )
    return grant


def get_named_grant(department: DepartmentContext, token: Token, prefix: str) -> Grant:
    """Return the grant with an ID or ID prefix. Raises Problem unless the token may use it."""
    grant_id = resolve_id(department, prefix, what="grant", token=token)
    grant = get_grant(department.node.executed_view(), bytes.fromhex(grant_id))
    if grant is None:
        raise Problem("not-found", f"there is no grant {grant_id}")
    check_may_use(department.name, token, grant)
    return grant


def _choose(
    department: DepartmentContext, token: Token, selector: GrantSelector
) -> tuple[Grant, bool]:
    """Return the grant, and whether this node expects it to serve the request."""
    view, now_ms = department.node.executed_view(), department.node.ledger_clock.now_ms()
    named = get_named_grant(department, token, selector.grant_id) if selector.grant_id else None
    name = named.request.dataset_name if named else selector.dataset
    if name is None:
        raise Problem("invalid-request", "give `dataset` as publisher/name, or `grant_id`")
    if selector.dataset not in (None, name):
        raise Problem("grant-required", f"the named grant is for {name}, not {selector.dataset}")
    check_scope(token, name)
    dataset = get_dataset(view, *name.split("/"))
    if dataset is None:
        raise Problem("not-found", f"there is no dataset {name}")
    if (retired := find_retired_department_refusal(view, dataset.publisher)) is not None:
        raise refusal_problem(ExchangeRefused(retired.code, retired.detail))
    query: Query | None = None
    needed = set(selector.fields)
    if selector.query is not None:
        check_is_table(dataset)
    if selector.query is not None and named is None:
        fields = source_fields(dataset)
        with suppress(QueryRefused):  # reported later, in terms of the chosen grant
            query = parse_query(encode_query(selector.query), fields, published=fields)
            needed |= {each.field.name for each in query.conditions} - {dataset.subject_field or ""}

    def list_obstacles(grant: Grant) -> list[bool]:
        """List what would keep a grant from serving the request, the most serious first."""
        return [
            not may_see_grant(token, department.name, grant),
            selector.purpose not in (None, grant.request.purpose),
            not needed.issubset(grant.request.fields),
            query is not None and find_query_refusal(grant.request, query) is not None,
            grant.end_ms <= now_ms,
            is_invalid(department, grant),
            find_limit_refusal(grant, EXCHANGE_USAGE_MIN, time_ms=now_ms) is not None,
        ]

    candidates = [named] if named else _list_candidates(department, token, name, selector)
    ranked = [(grant, list_obstacles(grant)) for grant in candidates]
    grant, obstacles = min(ranked, key=lambda item: (item[1], item[0].emergency is not None))
    check_may_use(department.name, token, grant)
    return grant, not any(obstacles)


def _list_candidates(
    department: DepartmentContext, token: Token, dataset: str, selector: GrantSelector
) -> list[Grant]:
    """Apply rules 1 to 3, and return at least one grant, oldest first."""
    view, consumer = department.node.executed_view(), department.name
    indexed = application_grants.list_application_grants(view, consumer, dataset, token.application)
    grants = [grant for grant, _ in indexed]
    if len(grants) > application_grants.ENTRIES_MAX:
        raise Problem("ambiguous-grant", f"there are too many grants on {dataset}; name the grant")
    matching = [each for each in grants if selector.purpose in (None, each.request.purpose)]
    if not matching:
        requests = _list_recent_requests(department, token, dataset)
        pending = [each for each in requests if each.request.purpose == selector.purpose]
        if closest := pending[:1] or grants or requests[:1]:  # its denial says what is missing
            return closest
        caller = token.application or consumer
        raise Problem("grant-required", f"{caller} has no approved grant on {dataset}")
    visible = [each for each in matching if may_see_grant(token, consumer, each)]
    if earlier := [each for each in visible if each.grant_id == selector.earlier_id]:
        return earlier
    if (
        len(
            {terms for grant, terms in indexed if selector.purpose in (None, grant.request.purpose)}
        )
        > 1
    ):
        raise _ambiguous_grant(dataset, matching, visible)
    return matching


def _list_recent_requests(department: DepartmentContext, token: Token, dataset: str) -> list[Grant]:
    view = department.node.view()
    grant_ids = view.list_items(consumer_grants_list(department.name, *dataset.split("/")))
    grants = (get_grant(view, grant_id) for grant_id in grant_ids.latest(RECENT_REQUESTS_MAX))
    return [grant for grant in grants if grant and may_see_grant(token, department.name, grant)]


def _ambiguous_grant(dataset: str, matching: list[Grant], visible: list[Grant]) -> Problem:
    differences = (
        term
        for term in application_grants.DISTINGUISHING_TERMS
        if len({getattr(each.request, term) for each in matching}) > 1
    )
    term = next(differences, "their former terms")
    names = [f"{each.grant_id.hex()[:16]} ({each.request.purpose})" for each in visible]
    if len(visible) < len(matching):
        names.append("a grant that no longer names this application")
    missing = "purpose" if term == "purpose" else "grant"
    return Problem(
        "ambiguous-grant",
        f"the current and ended grants on {dataset} differ in {term.replace('_', ' ')}, so name "
        f"the {missing}: {', '.join(names)}",
        candidates=[
            {"grant_id": each.grant_id.hex(), "purpose": each.request.purpose} for each in visible
        ],
    )
