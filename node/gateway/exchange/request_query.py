"""Validates the query of an exchange request, in the same way at the consumer and the provider."""

from contracts.access_modes import named_subjects
from contracts.catalogue import Dataset, Query, QueryRefused, parse_query, source_fields
from contracts.exchanges import ExchangeRequest
from contracts.grants import Grant


def parse_request_query(request: ExchangeRequest, grant: Grant, dataset: Dataset) -> Query:
    """Parse and validate the query of a request.

    A query may filter only by granted fields and the subject field, because a filter on any other
    field would reveal its values. A query without conditions must request all rows explicitly, so
    that a whole dataset is never fetched by accident. For a dataset without a subject field, an
    empty `where` is explicit enough. A blank identifier names nobody, and would let a lookup select
    every row in which a subject field is empty.

    Raises:
        QueryRefused: The query is invalid, or the request lists a field twice.
    """
    if dataset.service is not None:
        raise QueryRefused("the dataset is a service: call its operations under /v1/services")
    if len(set(request.fields)) < len(request.fields):
        raise QueryRefused("the request lists a field twice")
    filterable_names = {*grant.request.fields, dataset.subject_field}
    fields = source_fields(dataset)
    filterable = [field for field in fields if field.name in filterable_names]
    query = parse_query(request.query, filterable, published=fields)
    if not all(identifier.strip() for identifier in named_subjects(query)):
        raise QueryRefused("an identifier is blank: name each person whose rows you need")
    requests_all = query.select_all or (query.has_where and dataset.subject_field is None)
    if not query.conditions and not requests_all:
        raise QueryRefused(
            'the query has no conditions: select rows with {"where": {field: value}}, or send '
            '{"all": true} for the whole dataset'
        )
    return query
