"""Validates the query of an exchange request, in the same way at the consumer and the provider."""

import json

from common.conditions import check_dates
from common.identifiers import NumberFormat, find_local_number_error
from contracts.access_modes import naming_conditions
from contracts.catalogue import (
    Condition,
    Dataset,
    Query,
    QueryRefused,
    has_resident_subject,
    parse_query,
    source_fields,
)
from contracts.exchanges import ExchangeRequest
from contracts.grants import Grant
from contracts.resident_number import get_patterns, get_resident_number
from contracts.row_filters import InvalidRowFilter, RowCondition
from contracts.state import View


def parse_request_query(
    view: View, request: ExchangeRequest, grant: Grant, dataset: Dataset
) -> Query:
    """Parse and validate the query of a request.

    A query may filter only by granted fields and the subject field, because a filter on any other
    field would reveal its values. A query without conditions must request all rows explicitly, so
    that a whole dataset is never fetched by accident. For a dataset without a subject field, an
    empty `where` is explicit enough.

    Raises:
        QueryRefused: The query is invalid, or the request lists a field twice.
    """
    if dataset.service is not None:
        raise QueryRefused("the dataset is a service: call its operations under /v1/services")
    if len(set(request.fields)) < len(request.fields):
        raise QueryRefused("the request lists a field twice")
    filterable_names = {*grant.request.fields, dataset.subject_field}
    fields = source_fields(dataset, get_patterns(view))
    filterable = [field for field in fields if field.name in filterable_names]
    query = parse_query(request.query, filterable, published=fields)
    if any(condition.field.type == "timestamp" for condition in query.conditions):
        _check_dates(request.query, query, dataset)
    for condition in naming_conditions(query):
        _check_identifiers(view, condition)
    _check_combination(grant, dataset, query)
    requests_all = query.select_all or (query.has_where and dataset.subject_field is None)
    if not query.conditions and not requests_all:
        raise QueryRefused(
            'the query has no conditions: select rows with {"where": {field: value}}, or send '
            '{"all": true} for the whole dataset'
        )
    return query


def _check_dates(text: bytes, query: Query, dataset: Dataset) -> None:
    """Apply `check_dates` to the operands as they were written, which `query` no longer has."""
    content = json.loads(text)
    written = []
    for field, operator, _ in query.conditions:
        operand = content["since"] if query.select_all else content["where"][field.name]
        value = operand[operator] if isinstance(operand, dict) else operand
        values = tuple(value) if operator == "in" else (value,)
        written.append(RowCondition(field.name, operator, values))
    try:
        check_dates(written, dataset)
    except InvalidRowFilter as error:
        raise QueryRefused(str(error)) from None


def _check_combination(grant: Grant, dataset: Dataset, query: Query) -> None:
    """Refuse the conditions on several subject fields that would get around a protection."""
    kinds = {each.field.name: each.field.subject_kind for each in naming_conditions(query)}
    # The receipt's count of persons would show whether a hidden row has one of the other numbers.
    if grant.request.row_filter and len(kinds) > 1:
        raise QueryRefused(
            f"the grant has a row filter, so look up by only one of {' and '.join(kinds)}"
        )
    # Only the rows of the first are read, so the resident behind the second would get no entry.
    local = [name for name, kind in kinds.items() if kind == "local"]
    if has_resident_subject(dataset) and len(local) > 1:
        raise QueryRefused(f"look up by only one of the local numbers {' and '.join(local)}")


def _check_identifiers(view: View, condition: Condition) -> None:
    field = condition.field
    # A blank identifier would select every row in which the field is empty.
    if not all(value.strip() for value in condition.operands):
        raise QueryRefused("an identifier is blank: name each person whose rows you need")
    if field.subject_kind != "resident":
        for value in condition.operands:
            if error := find_local_number_error(value):
                raise QueryRefused(f"{field.name}: {error}")
        return
    # A malformed number would match no row, and the receipt would certify that she is absent.
    for position, value in enumerate(condition.operands, start=1):
        if not NumberFormat(field.patterns).is_official(value):
            number = get_resident_number(view)
            assert number is not None, "the ledger accepts no resident field without it"
            which = f"value {position}" if condition.operator == "in" else "the value"
            raise QueryRefused(
                f"{field.name}: {which} is not a valid resident number ({number.title}); write "
                f"it in the format {' or '.join(number.patterns)}"
            )
