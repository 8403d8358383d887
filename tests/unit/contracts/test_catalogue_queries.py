"""Tests for query validation in `contracts.catalogue`."""

import pytest

from contracts.catalogue import QueryRefused, SourceField, canonicalize, parse_query

FIELDS = [
    SourceField("id_number", "text"),
    SourceField("age", "integer"),
    SourceField("born", "date"),
    SourceField("fee", "decimal"),
]


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('{"where": {}}'.encode("utf-16"), "not JSON"),
        (b"[1]", "not a JSON object"),
        (b'{"wher": {}}', "unknown key"),
        (b'{"where": [1]}', "where is not"),
        (b'{"where": {"aeg": 1}}', "did you mean age"),
        (b'{"where": {"age": {}}}', "needs an operator"),
        (b'{"where": {"age": {"~": 1}}}', "unknown operator"),
        (b'{"where": {"age": {"in": []}}}', "a list of 1 to"),
        (b'{"where": {"age": true}}', "age is integer"),
        (b'{"where": {"age": 9223372036854775808}}', "more than 64 bits"),
        (b'{"where": {"age": "7"}}', "is not: write 7 without quotes$"),
        (b'{"where": {"fee": 100}}', 'is not: write "100"$'),
        (b'{"where": {"fee": {"in": [1.5]}}}', 'is not: write "1.5"$'),
        (b'{"where": {"name": "Ada"}}', "the grant does not include the field 'name'"),
        (b'{"where": {"born": "2026-13-01"}}', "expected a date such as 2024-01-31"),
        (b'{"where": {"fee": "1e1000"}}', "expected a decimal"),
        (b'{"where": {"fee": {"in": ["1", "0e1000"]}}}', "expected a decimal"),
        (b'{"where": {"fee": {"<": "1e-1001"}}}', "expected a decimal"),
        (b'{"where": {"born": "2026-01-01\\u0000"}}', "NUL"),
        (b'{"where": {"id_number": {"<": "1"}}}', "id_number is text, which has no order.*--type"),
        (b'{"where": {"id_number": {">=": 1}}}', "has no order"),
        (b'{"where": {"id_number": {"=": "1", "<=": "2"}}}', "has no order"),
        (b'{"limit": 0}', "limit is not"),
        (b'{"limit": true}', "limit is not"),
        (b'{"all": true, "offset": 0}', "offset is not supported.*request an export"),
        (b'{"where": {"age": 1}, "since": 1}', "since applies only to exports"),
        (b'{"all": true, "since": 1}', "the dataset declares none"),
        (b'{"all": true, "format": "xml"}', "format must be parquet or csv"),
        (b'{"all": true, "format": null}', "format must be parquet or csv"),
        (b'{"where": {"age": 1}, "format": "csv"}', "an export has all rows"),
        (b'{"all": true, "limit": 1, "format": "csv"}', "an export has all rows"),
        (b'{"all": 1}', "must be true or false"),
        (b'{"all": true, "where": {"age": 1}}', "cannot be combined with conditions"),
        (
            b'{"where": {"age": {"=": 1, "<": 1, "<=": 1, ">": 1, ">=": 1},'
            b' "fee": {"=": "1", "<": "1", "<=": "1", ">": "1", ">=": "1", "in": ["1"]},'
            b' "born": {"=": "2026-01-01", "<": "2026-01-01", "<=": "2026-01-01",'
            b' ">": "2026-01-01", ">=": "2026-01-01", "in": ["2026-01-01"]}}}',
            "17 conditions",
        ),
    ],
)
def test_invalid_query_is_refused_with_reason(text: bytes, why: str) -> None:
    with pytest.raises(QueryRefused, match=why):
        parse_query(text, FIELDS, published=[*FIELDS, SourceField("name", "text")])


@pytest.mark.parametrize(
    ("given", "travels"),
    [("-1.50", "-1.50"), ("12e2", "1200"), ("1e999", "1" + "0" * 999), ("1e-1000", f"0.{1:01000}")],
)
def test_decimal_is_canonicalized_without_exponent(given: str, travels: str) -> None:
    assert canonicalize(SourceField("fee", "decimal"), given) == travels


@pytest.mark.parametrize(
    ("kind", "since", "value", "invalid"),
    [
        ("integer", "0", 0, '"7"'),
        ("date", '"2026-01-31"', "2026-01-31", '""'),
        ("timestamp", '"2026-01-31T08:00:00+08:00"', "2026-01-31T00:00:00+00:00", "false"),
    ],
)
def test_since_is_a_lower_bound_on_the_change_column(
    kind: str, since: str, value: object, invalid: str
) -> None:
    changed = SourceField("changed", kind, is_change_field=True)
    query = parse_query(f'{{"all": true, "since": {since}}}'.encode(), [*FIELDS, changed])
    assert query.conditions == ((changed, ">=", value),)
    with pytest.raises(QueryRefused, match="invalid since: changed"):
        parse_query(f'{{"all": true, "since": {invalid}}}'.encode(), [changed])


def test_empty_where_differs_from_missing_where() -> None:
    assert parse_query(b'{"where": {}}', ()).has_where
    assert not parse_query(b"{}", ()).has_where
