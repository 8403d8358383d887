"""Prepares the lookups of many numbers, so that no application needs the rules for valid ones."""

from common.identifiers import BLANKS, NumberFormat, describe_format, find_local_number_error
from contracts.catalogue import Dataset, SourceField, get_dataset, source_fields
from contracts.resident_number import get_patterns
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers.context import DepartmentContext
from node.web.handlers.exchanges import create_exchange
from node.web.handlers.grant_choice import GrantSelector, choose_grant
from node.web.handlers.problems import Problem, refusal_problem
from node.web.handlers.schemas.exchanges import ExchangeRequestBody
from node.web.handlers.schemas.lookups import LookupPlan, LookupPlanBody
from node.web.handlers.schemas.sharing import DryRunResult
from node.web.handlers.scope import check_is_table
from node.web.tokens import Token

_LOCAL_FORMAT = "give a number, without invisible characters such as a byte order mark"


async def plan_lookups(
    department: DepartmentContext, token: Token, payload: LookupPlanBody
) -> LookupPlan:
    """Choose the grant and check the numbers, without contacting the provider."""
    selector = GrantSelector.from_body(payload, fields=tuple(payload.fields or ()))
    # The query depends on the dataset, which is the same for every grant that can be chosen.
    terms = (await choose_grant(department, token, selector)).request
    view = department.node.executed_view()
    dataset = get_dataset(view, terms.provider, terms.dataset)
    assert dataset is not None, "the dataset of a grant exists"
    check_is_table(dataset)
    field = _get_number_field(dataset, payload.by, get_patterns(view))
    if field.name in payload.where:
        raise Problem("invalid-request", f"`where` names {field.name}, which holds the numbers")
    numbers = [_to_query_spelling(field, each) for each in payload.numbers]
    example = next(filter(None, numbers), "")
    query = {"where": payload.where | {field.name: example}}
    grant = await choose_grant(department, token, selector._replace(query=query))
    terms = grant.request
    if example:
        # An invalid condition would otherwise look like a fault of each number in turn.
        request = ExchangeRequestBody(
            grant_id=grant.grant_id.hex(),
            actor=None,
            case="plan",
            query=query,
            fields=payload.fields,
        )
        match await create_exchange(department, token, request, dry_run=True):
            case DryRunResult(code="query-refused", detail=str(detail)):
                raise refusal_problem(ExchangeRefused("query-refused", detail))
    return LookupPlan(
        by=field.name,
        fields=payload.fields or list(terms.fields),
        is_number_granted=field.name in terms.fields,
        rate_window_ms=terms.limits.rate.window_ms if terms.limits.rate else None,
        number_format=describe_format(field.patterns) if field.patterns else _LOCAL_FORMAT,
        numbers=numbers,
    )


def _get_number_field(dataset: Dataset, name: str | None, patterns: tuple[str, ...]) -> SourceField:
    usable = {
        field.name: field
        for field in source_fields(dataset, patterns)
        if (field.is_subject if dataset.subject_field else field.type == "text")
    }
    if (field := usable.get(name or dataset.subject_field or "")) is None:
        detail = f"`by` must name the field that holds the numbers: one of {', '.join(usable)}"
        raise Problem("invalid-request", detail if usable else "the dataset has no text field")
    return field


def _to_query_spelling(field: SourceField, number: str) -> str | None:
    if field.subject_kind == "resident":
        # Adding zeros or dropping punctuation could turn a typing error into another person.
        return NumberFormat(field.patterns).parse(number, pad=False)
    number = number.strip(BLANKS)
    return number if number and find_local_number_error(number) is None else None
