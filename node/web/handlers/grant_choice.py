"""Chooses the grant for every request for data: queries, exports and service calls.

1. The candidates are the grants on the dataset that have ever been in force for the application.
   Suspended and ended ones count, so that no revocation moves it to another purpose. One that its
   consumer withdrew without using it does not, so that a mistake can be undone.
2. A request can narrow them by naming a purpose, a description or a grant.
3. Emergency grants count only if no ordinary one remains.
4. If the remaining ordinary ones differ in one of the `DISTINGUISHING_TERMS`, the request is
   refused. The digest of a row filter settles a difference in that term alone.
5. Otherwise the oldest that can serve the request is chosen, so that a running application keeps
   its grant.
6. If none can serve it, the closest is chosen, and the provider records its denial as usual. No
   grant with another description or row filter than the named one is ever chosen.
"""

import json
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from contracts import application_grants
from contracts.access_modes import find_query_refusal
from contracts.application_grants import DISTINGUISHING_TERMS
from contracts.catalogue import (
    Dataset,
    Query,
    QueryRefused,
    get_dataset,
    parse_query,
    source_fields,
)
from contracts.consortium import find_retired_department_refusal
from contracts.grants import Grant, GrantRequest, find_limit_refusal, get_grant
from contracts.limits import EXCHANGE_USAGE_MIN
from contracts.row_filters import digest_row_filter
from contracts.state import consumer_grants_list
from node.gateway.exchange.consumer.client import encode_query
from node.gateway.exchange.errors import ExchangeRefused
from node.system.threads import in_thread
from node.web.handlers.catch_up import catch_up, is_invalid, run_with_catch_up
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_directory import GrantName
from node.web.handlers.grant_versions import find_held_terms
from node.web.handlers.id_resolution import resolve_id
from node.web.handlers.problems import Problem, refusal_problem
from node.web.handlers.schemas.exchanges import GrantSelectionBody
from node.web.handlers.scope import check_is_table, check_may_use, check_scope, may_see_grant
from node.web.tokens import Token

RECENT_REQUESTS_MAX = 16
"""Number of a department's latest requests that are searched to explain a missing grant."""

INLINE_GRANTS_MAX = 32
"""More grants than these are read in a thread."""

LISTED_MAX = 20
"""Maximum number of grants in the text of an error. `candidates` has all."""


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
    description: str | None = None
    row_filter_digest: str | None = None

    @classmethod
    def from_body(cls, body: GrantSelectionBody, **others: Any) -> GrantSelector:
        """Return the selector of a request body. `others` are the attributes that it lacks."""
        return cls(
            **{name: getattr(body, name) for name in GrantSelectionBody.model_fields}, **others
        )


class HeldGrant(NamedTuple):
    """A grant, with its terms as an application last had them."""

    grant: Grant
    terms: GrantRequest


async def choose_grant(
    department: DepartmentContext, token: Token, selector: GrantSelector
) -> Grant:
    """Return the grant for a request, which need not be valid.

    The choice is valid for the returned version only, so send the request with that version.

    Raises:
        Problem: The token has no such grant, the choice is ambiguous, or the row filter differs.
    """
    grant, _ = await run_with_catch_up(
        department, lambda: _choose(department, token, selector), lambda choice: not choice[1]
    )
    return grant


async def retry_if_amended[Result](
    department: DepartmentContext,
    token: Token,
    selector: GrantSelector,
    grant: Grant,
    send: Callable[[Grant], Awaitable[Result]],
) -> Result:
    """Send a request under its chosen grant, and once more if that has a newer version.

    Raises:
        ExchangeRefused: As `send` does.
        Problem: The newer version is not what the request names.
    """
    try:
        return await send(grant)
    except ExchangeRefused as error:
        if error.code != "version-mismatch":
            raise
        await catch_up(department)
        same_grant = selector._replace(grant_id=grant.grant_id.hex())
        current = await choose_grant(department, token, same_grant)
        if current.version == grant.version:
            raise
    return await send(current)


def get_named_grant(department: DepartmentContext, token: Token, prefix: str) -> Grant:
    """Return the grant with an ID or ID prefix. Raises Problem unless the token may use it."""
    grant_id = resolve_id(department, prefix, what="grant", token=token)
    grant = get_grant(department.node.executed_view(), bytes.fromhex(grant_id))
    if grant is None:
        raise Problem("not-found", f"there is no grant {grant_id}")
    check_may_use(department.name, token, grant)
    return grant


def is_counted(grant: Grant) -> bool:
    """Return whether a grant is a candidate under rule 1."""
    if grant.status == "withdrawn":
        return grant.exchanges > 0
    return grant.status not in ("requested", "refused")


def list_differences(versions: Iterable[GrantRequest]) -> list[str]:
    """Return the distinguishing terms in which any of these versions differ."""
    rows = [[getattr(terms, name) for name in DISTINGUISHING_TERMS] for terms in versions]
    columns = zip(DISTINGUISHING_TERMS, zip(*rows, strict=True), strict=False)
    return [name for name, values in columns if len(set(values)) > 1]


async def list_held_grants(
    department: DepartmentContext, dataset: str, name: GrantName
) -> list[HeldGrant]:
    """Return the grants with a name, oldest first: all that count, and perhaps others."""
    node = department.node
    if name.description is None:
        indexed = application_grants.list_application_grants(
            node.executed_view(), department.name, dataset, name.application
        )
        # The ledger's index keeps only the last of the ended grants with the same terms. If that
        # one is set aside, it may hide one that counts.
        if len(indexed) <= application_grants.ENTRIES_MAX and all(
            is_counted(grant) and grant.emergency is None for grant, _ in indexed
        ):
            return _select_held(department, [grant for grant, _ in indexed], name)
    grant_ids = await department.grant_directory.find(node, department.name, dataset, name)

    def read() -> list[HeldGrant]:
        grants = filter(None, (get_grant(node.executed_view(), each) for each in grant_ids))
        return _select_held(department, grants, name)

    return read() if len(grant_ids) <= INLINE_GRANTS_MAX else await in_thread(read)


def _select_held(
    department: DepartmentContext, grants: Iterable[Grant], name: GrantName
) -> list[HeldGrant]:
    view = department.node.view()
    held = [
        HeldGrant(grant, terms)
        for grant in grants
        if (terms := find_held_terms(view, grant, name.application)) and name.matches(terms)
    ]
    return sorted(held, key=lambda each: (each.grant.requested.height, each.grant.grant_id))


async def _choose(
    department: DepartmentContext, token: Token, selector: GrantSelector
) -> tuple[Grant, bool]:
    """Return the grant, and whether this node expects it to serve the request."""
    now_ms = department.node.ledger_clock.now_ms()
    named = get_named_grant(department, token, selector.grant_id) if selector.grant_id else None
    name, dataset = _get_dataset(department, token, selector, named)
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
            not _has_row_filter(grant.request, selector),
            not needed.issubset(grant.request.fields),
            query is not None and find_query_refusal(grant.request, query) is not None,
            grant.end_ms <= now_ms,
            is_invalid(department, grant),
            find_limit_refusal(grant, EXCHANGE_USAGE_MIN, time_ms=now_ms) is not None,
        ]

    candidates = [named] if named else await _list_candidates(department, token, name, selector)
    ranked = []
    for grant in candidates:
        ranked.append((grant, list_obstacles(grant)))
        if not any(ranked[-1][1]):
            break
    grant, obstacles = min(ranked, key=lambda item: item[1])
    check_may_use(department.name, token, grant)
    _check_named_terms(grant, selector)
    return grant, not any(obstacles)


def _get_dataset(
    department: DepartmentContext, token: Token, selector: GrantSelector, named: Grant | None
) -> tuple[str, Dataset]:
    view = department.node.executed_view()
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
    return name, dataset


def _has_row_filter(terms: GrantRequest, selector: GrantSelector) -> bool:
    digest = selector.row_filter_digest
    return digest is None or digest == digest_row_filter(terms.row_filter)


def _check_named_terms(grant: Grant, selector: GrantSelector) -> None:
    """Raise Problem unless a grant has the description and the row filter that a request names."""
    terms, label = grant.request, f"grant {grant.grant_id.hex()[:16]}"
    is_retry = grant.grant_id == selector.earlier_id
    if selector.description not in (None, terms.description) and not is_retry:
        raise Problem("grant-required", f"{label} has the description {_quote(terms.description)}")
    if selector.row_filter_digest is not None and grant.status == "requested":
        # The provider may know of a partial approval, which changes the filter but not the version.
        raise refusal_problem(ExchangeRefused("grant-not-active", f"{label} is not approved yet"))
    if not _has_row_filter(terms, selector):
        digest = digest_row_filter(terms.row_filter)
        raise Problem(
            "row-filter-changed",
            f"the row filter of {label}, version {grant.version}, has the digest {digest}",
            code="row-filter-changed",
            grant_id=grant.grant_id.hex(),
            grant_version=grant.version,
            row_filter_digest=digest,
        )


async def _list_candidates(
    department: DepartmentContext, token: Token, dataset: str, selector: GrantSelector
) -> list[Grant]:
    """Apply rules 1 to 4, and return at least one grant, oldest first."""
    name = GrantName(token.application, selector.purpose, selector.description)
    if selector.earlier_id is not None:
        # Any version counts, because the description may have been amended since the first attempt.
        ids = await department.grant_directory.find(department.node, department.name, dataset, name)
        earlier = get_grant(department.node.executed_view(), selector.earlier_id)
        if earlier and earlier.grant_id in ids and may_see_grant(token, department.name, earlier):
            return [earlier]
    held = await list_held_grants(department, dataset, name)
    counted = [each for each in held if is_counted(each.grant)]
    if name.description == "":  # an unset variable must not name an emergency
        counted = [each for each in counted if each.grant.emergency is None]
    if not counted:
        return await _list_closest(department, token, dataset, name)
    ordinary = [each for each in counted if each.grant.emergency is None]
    differences = list_differences(each.terms for each in ordinary)
    if selector.row_filter_digest is not None and differences == ["row_filter"]:
        differences = []  # the digest ranks the candidates, and refuses any other filter
    if differences:
        raise _ambiguous_grant(department, token, [each.grant for each in ordinary], differences)
    return [each.grant for each in ordinary or counted]


async def _list_closest(
    department: DepartmentContext, token: Token, dataset: str, name: GrantName
) -> list[Grant]:
    """Return grants whose denial says what is missing, or raise Problem if there is none."""
    view, consumer = department.node.view(), department.name
    held = await list_held_grants(department, dataset, GrantName(token.application))
    if name.description:
        same = [each.grant for each in held if each.terms.description == name.description]
        described = await list_held_grants(department, dataset, name)
        if closest := [each.grant for each in described[-1:]] or same:
            return closest
    counted = [each.grant for each in held if is_counted(each.grant)]
    grant_ids = view.list_items(consumer_grants_list(consumer, *dataset.split("/")))
    recent = (get_grant(view, grant_id) for grant_id in grant_ids.latest(RECENT_REQUESTS_MAX))
    requests = [each for each in recent if each and may_see_grant(token, consumer, each)]
    detail = f"{token.application or consumer} has no approved grant on {dataset}"
    if name.description is None:
        pending = [each for each in requests if each.request.purpose == name.purpose]
        if closest := pending[:1] or counted or requests[:1]:
            return closest
        raise Problem("grant-required", detail)
    visible = [each for each in counted if may_see_grant(token, consumer, each)]
    detail += f" with the description {_quote(name.description)}"
    if visible:
        detail += f"; it has {_format_grants(visible)}"
    raise Problem("grant-required", detail, candidates=_describe_grants(visible))


def _ambiguous_grant(
    department: DepartmentContext, token: Token, grants: list[Grant], differences: list[str]
) -> Problem:
    visible = [each for each in grants if may_see_grant(token, department.name, each)]
    names = [_format_grants(visible)] if visible else []
    if len(visible) < len(grants):
        names.append("a grant that no longer names this application")
    term = differences[0]
    advice = f"name the {term}"
    if term not in ("purpose", "description"):
        advice = "name the grant's ID, or amend the wanted grant's description and name that"
    if differences == ["row_filter"]:
        advice = f"send the row filter's digest, {advice}"
    return Problem(
        "ambiguous-grant",
        f"the current and ended grants on {grants[0].request.dataset_name} differ in "
        f"{term.replace('_', ' ')}, so {advice}: {', '.join(names)}",
        code="ambiguous-grant",
        candidates=_describe_grants(visible),
    )


def _format_grants(grants: list[Grant]) -> str:
    names = [
        f"{_quote(each.request.description)} ({each.request.purpose}, {each.grant_id.hex()[:16]})"
        for each in grants[:LISTED_MAX]
    ]
    more = f" and {len(grants) - LISTED_MAX} more" if len(grants) > LISTED_MAX else ""
    return ", ".join(names) + more


def _describe_grants(grants: list[Grant]) -> list[dict[str, str]]:
    return [
        {
            "grant_id": each.grant_id.hex(),
            "purpose": each.request.purpose,
            "description": each.request.description,
        }
        for each in grants
    ]


def _quote(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
