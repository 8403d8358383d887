"""Whom a request tags, and the guarantee that no value is read without a trace."""

from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from copy import copy
from itertools import count
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from hypothesis import given, note, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from support.provider_pipeline import FIELDS, MARRIAGES, Outcome, Pipeline, write_source

from contracts.access_modes import TABLE_MODES
from contracts.catalogue import QueryRefused
from contracts.limits import Limits
from contracts.row_filters import RowCondition
from node.errors import Unavailable
from node.gateway.sources.base import (
    Row,
    Source,
    SourceBusy,
    SourceDataError,
    SourceNotReached,
    SourceUnavailable,
)

PEOPLE = ("AX", "BX", "CX", "DX")
COUPLES = [("AX", "Hill", 1, "BX", 2), ("CX", "Lake", 3, "DX", 4)]
_FILE_NUMBERS = count()


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("pipeline")


@pytest.fixture(scope="module")
def pipeline(directory: Path) -> Iterator[Pipeline]:
    with closing(Pipeline(directory, PEOPLE)) as opened:
        yield opened


def new_source(directory: Path, rows: Sequence[Any] = COUPLES, suffix: str = "db") -> Source:
    return write_source(directory / f"{next(_FILE_NUMBERS)}.{suffix}", rows)


def test_incremental_export_is_an_export_within_the_row_filter(
    pipeline: Pipeline, directory: Path
) -> None:
    changes = [("Hill", 1), ("Hill", 2), ("Hill", 3), ("Hill", None), ("Lake", 4)]
    rows = [
        (f"P{letter}", *change, None, None) for letter, change in zip("ABCDE", changes, strict=True)
    ]
    hill = (RowCondition("district", "=", ("Hill",)),)
    with pipeline.session(new_source(directory, rows), modes=("export",), row_filter=hill) as run:
        outcome = run.request(["person"], {"all": True, "since": 2})
        file = run.request(["person"], {"all": True, "since": 2, "format": "csv"})
    assert (file.rows, file.mode, file.tagged) == ([["person"], ["PB"], ["PC"]], "export", {})
    assert (outcome.rows, outcome.mode, outcome.tagged) == ([["PB"], ["PC"]], "export", {})


@pytest.mark.parametrize(
    ("terms", "error"),
    [
        ({"modes": ("lookup", "search")}, "not export"),
        ({"modes": TABLE_MODES, "fields": ("person",)}, "since needs the field 'income'"),
    ],
)
def test_incremental_export_needs_the_mode_and_the_field(
    pipeline: Pipeline, directory: Path, terms: dict[str, Any], error: str
) -> None:
    with pipeline.session(new_source(directory), **terms) as session:
        outcome = session.request(["person"], {"all": True, "since": 2})
    assert outcome.error is not None and error in outcome.error[1]
    assert outcome.mode is None


def error_code(outcome: Outcome) -> str | None:
    return None if outcome.error is None else outcome.error[0]


@pytest.mark.parametrize(
    ("fields", "query", "mode", "tagged"),
    [
        (["income"], {"where": {"person": "AX"}}, "lookup", {"AX": ("income", "person")}),
        (["income"], {"where": {"person": "DX"}}, "lookup", {"DX": ("income", "person")}),
        (
            ["spouse", "spouse_income"],
            {"where": {"person": "AX"}},
            "lookup",
            {"AX": ("person",), "BX": ("spouse", "spouse_income")},
        ),
        (
            ["person"],
            {"where": {"person": "AX", "spouse_income": {">": 9}}},
            "lookup",
            {"AX": ("person",), "BX": ("spouse_income",)},
        ),
        (
            ["spouse"],
            {"where": {"person": {"in": ["AX", "CX"]}}, "limit": 1},
            "lookup",
            {"AX": ("person",), "BX": ("spouse",), "CX": ("person",), "DX": ("spouse",)},
        ),
        (["spouse"], {"where": {"spouse": "BX"}}, "lookup", {"BX": ("spouse",)}),
        (["spouse"], {"where": {"income": 3}}, "search", {"CX": ("income",), "DX": ("spouse",)}),
        (
            ["spouse"],
            {"where": {"spouse_income": 2}},
            "search",
            {"BX": ("spouse", "spouse_income")},
        ),
        (["person", "spouse"], {"all": True}, "export", {}),
    ],
)
def test_each_person_is_tagged_with_only_her_fields(
    pipeline: Pipeline, directory: Path, fields: list[str], query: Any, mode: str, tagged: Any
) -> None:
    with pipeline.session(new_source(directory), modes=TABLE_MODES) as session:
        outcome = session.request(fields, query)
    assert (outcome.error, outcome.mode, outcome.tagged) == (None, mode, tagged)


def test_lookup_tags_persons_in_rows_that_row_filter_excludes(
    pipeline: Pipeline, directory: Path
) -> None:
    row_filter = (RowCondition("district", "=", ("Hill",)),)
    with pipeline.session(new_source(directory), row_filter=row_filter) as session:
        outcome = session.request(["spouse"], {"where": {"person": {"in": ["AX", "CX"]}}})
    assert (outcome.rows, set(outcome.tagged)) == ([["BX"]], set(PEOPLE))


def test_range_cannot_pin_an_identifier(pipeline: Pipeline, directory: Path) -> None:
    where = {"person": {">=": "AX", "<=": "AX"}, "income": {">=": 5}}
    with pipeline.session(new_source(directory), modes=("lookup", "search")) as session:
        outcome = session.request(["income"], {"where": where})
    assert (error_code(outcome), outcome.mode) == ("query-refused", None)


@pytest.mark.parametrize("operand", ["", " ", {"in": ["BX", ""]}])
def test_blank_identifier_cannot_select_everybody_without_spouse(
    pipeline: Pipeline, directory: Path, operand: Any
) -> None:
    singles = [(person, "Hill", 1, "", None) for person in PEOPLE]
    with pipeline.session(new_source(directory, singles)) as session:
        outcome = session.request(["income", "person"], {"where": {"spouse": operand}})
    assert (error_code(outcome), outcome.mode) == ("query-refused", None)


def test_persons_beyond_limit_are_tagged_but_not_counted(
    pipeline: Pipeline, directory: Path
) -> None:
    lookup = {"where": {"person": "AX"}}
    with pipeline.session(new_source(directory), limits=Limits(subjects_max=1)) as session:
        refused = session.request(["spouse"], lookup)
        assert (error_code(refused), set(refused.tagged)) == ("subjects-exhausted", {"AX", "BX"})
        assert session.request(["income"], lookup).rows == [[1]]


@pytest.mark.parametrize("suffix", ["db", "csv"])
def test_lookup_finds_every_spelling(pipeline: Pipeline, directory: Path, suffix: str) -> None:
    spellings = ["AX", "ax", "AX ", "ax ", "B X", "BX"]
    rows = [(person, "Hill", income, None, None) for income, person in enumerate(spellings)]
    with pipeline.session(new_source(directory, rows, suffix)) as session:
        outcome = session.request(["income", "person"], {"where": {"person": "AX"}})
    assert outcome.rows == [[income, "AX"] for income in range(4)]
    assert set(outcome.tagged) == {"AX"}


@pytest.mark.parametrize("operand", ["ax", "AX ", "A", "AX\n", "spouse:BX", {"in": ["AX", "b"]}])
def test_malformed_number_is_refused_without_a_receipt(
    pipeline: Pipeline, directory: Path, operand: Any
) -> None:
    with pipeline.session(new_source(directory)) as session:
        outcome = session.request(["income"], {"where": {"person": operand}})
    assert (error_code(outcome), outcome.mode) == ("query-refused", None)
    assert "(Initials); write it in the format [A-Z]{2}" in str(outcome.error)


@pytest.mark.parametrize(
    ("conditions", "row_filter", "rows"),
    [
        ({}, (), [[2]]),
        ({"spouse_income": 9}, (), []),
        ({"person": "CX"}, (), []),
        ({}, (RowCondition("district", "=", ("Lake",)),), []),
    ],
)
def test_lookup_by_local_number_always_tags_the_resident_of_its_row(
    tmp_path: Path, conditions: dict[str, Any], row_filter: Any, rows: Any
) -> None:
    mixed = replace(MARRIAGES, subject_kinds=(("person", "resident"), ("spouse", "local")))
    with (
        closing(Pipeline(tmp_path, [*PEOPLE, "spouse:BX"], mixed)) as pipeline,
        pipeline.session(new_source(tmp_path), row_filter=row_filter) as session,
    ):
        outcome = session.request(["spouse_income"], {"where": conditions | {"spouse": "BX"}})
    assert (outcome.rows, set(outcome.tagged)) == (
        rows,
        {"AX", "spouse:BX", conditions.get("person", "AX")},
    )


def test_count_of_persons_cannot_identify_somebody_whom_the_row_filter_hides(
    pipeline: Pipeline, directory: Path
) -> None:
    row_filter = (RowCondition("district", "=", ("Lake",)),)
    guess = {"spouse": "BX", "person": {"in": ["AX", "CX"]}}
    with pipeline.session(new_source(directory), row_filter=row_filter) as session:
        outcome = session.request(["spouse"], {"where": guess})
    assert (error_code(outcome), outcome.mode) == ("query-refused", None)


def test_second_local_number_cannot_hide_a_lookup_from_the_resident(tmp_path: Path) -> None:
    fields = [replace(f, about=f.name) if f.name == "district" else f for f in MARRIAGES.fields]
    kinds = (("district", "local"), ("person", "resident"), ("spouse", "local"))
    two_keys = replace(MARRIAGES, fields=tuple(fields), subject_kinds=kinds)
    with (
        closing(Pipeline(tmp_path, PEOPLE, two_keys)) as pipeline,
        pipeline.session(new_source(tmp_path)) as session,
    ):
        outcome = session.request(["income"], {"where": {"district": "Nowhere", "spouse": "BX"}})
    assert (error_code(outcome), outcome.mode) == ("query-refused", None)


def test_unreadable_cell_is_released_as_stored_and_tags_no_resident(tmp_path: Path) -> None:
    source = new_source(tmp_path, [("AX", "Hill", 1, "B.X.", 2)])
    with (
        closing(Pipeline(tmp_path, [*PEOPLE, "not-a-number:B.X."])) as pipeline,
        pipeline.session(source) as session,
    ):
        outcome = session.request(["spouse"], {"where": {"person": "AX"}})
    assert (outcome.rows, set(outcome.tagged)) == ([["B.X."]], {"AX", "not-a-number:B.X."})


QUERIES: dict[str, dict[str, Any]] = {
    "lookup": {"where": {"person": "AX"}},
    "search": {"where": {"income": 1}},
    "export": {"all": True, "format": "csv"},
}
FAILURES = [
    (SourceUnavailable("status 503"), "source-interrupted"),
    (SourceUnavailable("second request", cause="unreachable"), "source-interrupted"),
    (SourceUnavailable("reset", cause="interrupted"), "source-interrupted"),
    (SourceUnavailable("slow", cause="timeout"), "source-timeout"),
    (SourceUnavailable("status 403", cause="rejected"), "source-error"),
    (SourceDataError("broken"), "source-invalid-data"),
    (QueryRefused("no time zone"), "query-refused"),
    (KeyError("bug"), "internal-error"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("error", "code"), FAILURES)
@pytest.mark.parametrize("mode", QUERIES)
@pytest.mark.parametrize("rows", [0, 1])
def test_every_failed_read_has_receipt(
    pipeline: Pipeline,
    directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    error: Exception,
    code: str,
    mode: str,
    rows: int,
) -> None:
    def stream(**_: Any) -> Generator[Row]:
        yield from [("AX",)] * rows
        raise copy(error)  # its traceback must not outlive the test

    source = new_source(directory)
    monkeypatch.setattr(source, "stream", stream)
    with pipeline.session(source, modes=TABLE_MODES) as session:
        outcome = session.request(["person"], QUERIES[mode])
    assert (error_code(outcome), outcome.mode, outcome.rows) == (code, mode, [])
    assert set(outcome.tagged) == ({"AX"} if mode == "lookup" else set())


@pytest.mark.parametrize("error", [error for error, _ in FAILURES])
@pytest.mark.parametrize("mode", QUERIES)
def test_failed_check_reads_nothing_and_has_no_receipt(
    pipeline: Pipeline, error: Exception, mode: str
) -> None:
    source = Mock(check_query=Mock(side_effect=copy(error)))
    hill = (RowCondition("district", "=", ("Hill",)),)
    with pipeline.session(source, modes=TABLE_MODES, row_filter=hill) as session:
        outcome = session.request(["person"], QUERIES[mode])
        [(_, (query,), _)] = source.method_calls
    assert outcome.mode is None
    assert error_code(outcome) not in ("source-error", "source-interrupted")
    assert query.conditions[0].field.name == "district" and len(query.published) == len(FIELDS)
    assert query.select_all == (mode == "export")


def test_failed_check_does_not_reveal_a_missing_consent(
    pipeline: Pipeline, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "node.gateway.exchange.provider.response_builder.needs_consent", lambda *_: True
    )
    monkeypatch.setattr(pipeline._builder._consents, "find_active", AsyncMock(return_value=None))
    with pipeline.session(Mock(check_query=Mock(side_effect=SourceNotReached("down")))) as session:
        assert error_code(session.request(["person"], QUERIES["lookup"])) == "source-unavailable"


@pytest.mark.parametrize(
    ("has_consent", "expected"),
    [(False, ("source-overloaded", None)), (True, ("source-interrupted", "lookup"))],
)
def test_read_that_gets_no_connection_is_shed_unless_that_reveals_a_consent(
    pipeline: Pipeline,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    has_consent: bool,
    expected: tuple[str, str | None],
) -> None:
    monkeypatch.setattr(
        "node.gateway.exchange.provider.response_builder.needs_consent", lambda *_: has_consent
    )
    monkeypatch.setattr(pipeline._builder, "_consents", AsyncMock())
    source = write_source(tmp_path / "marriages.db", COUPLES)
    monkeypatch.setattr(source, "stream", Mock(side_effect=SourceBusy("busy")))
    with pipeline.session(source) as session:
        outcome = session.request(["person"], QUERIES["lookup"])
    assert (error_code(outcome), outcome.mode) == expected


def test_lookup_whose_second_statement_gets_no_connection_has_a_receipt(
    pipeline: Pipeline, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = write_source(tmp_path / "marriages.db", COUPLES)
    monkeypatch.setattr(source, "has_similar_cells", lambda _: True)
    results = [(row for row in ()), SourceBusy("busy")]
    monkeypatch.setattr(source, "stream", Mock(side_effect=results))
    with pipeline.session(source) as session:
        outcome = session.request(["person"], QUERIES["lookup"])
    assert (error_code(outcome), outcome.mode) == ("source-interrupted", "lookup")


@pytest.mark.parametrize("suffix", ["db", "csv"])
@pytest.mark.parametrize("mode", QUERIES)
def test_source_that_vanishes_after_its_check_has_no_receipt(
    pipeline: Pipeline, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, suffix: str, mode: str
) -> None:
    path = tmp_path / f"marriages.{suffix}"
    source = write_source(path, COUPLES)
    source.check_access()
    monkeypatch.setattr(source, "check_query", lambda *_, **__: path.unlink())
    with pipeline.session(source, modes=TABLE_MODES) as session:
        outcome = session.request(["person"], QUERIES[mode])
    assert (error_code(outcome), outcome.mode) == ("source-unavailable", None)


def test_named_person_is_tagged_although_the_vault_fails_after_the_read(
    pipeline: Pipeline, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stream(**options: Any) -> Generator[Row]:
        failing = Mock(side_effect=Unavailable("full", remedy="Free space."))
        monkeypatch.setattr(pipeline._vault.subjects, "tag", failing)
        return type(source).stream(source, **options)

    source = new_source(directory)
    monkeypatch.setattr(source, "stream", stream)
    with pipeline.session(source) as session:
        outcome = session.request(["spouse"], QUERIES["lookup"])
    assert (error_code(outcome), set(outcome.tagged)) == ("disk-unavailable", {"AX"})


def test_result_that_overflows_spool_has_receipt(
    pipeline: Pipeline, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pipeline._builder._spool._owner_quota, "total", 0)
    with pipeline.session(new_source(directory)) as session:
        outcome = session.request(["person"], {"where": {"person": "AX"}})
    assert (error_code(outcome), set(outcome.tagged)) == ("busy", {"AX"})


@pytest.mark.parametrize(
    ("income", "code"), [(3, "rows-exhausted"), ("unknown", "source-invalid-data")]
)
def test_refused_export_has_receipt_although_queries_fill_the_spool(
    pipeline: Pipeline, directory: Path, monkeypatch: pytest.MonkeyPatch, income: object, code: str
) -> None:
    monkeypatch.setattr(pipeline._builder._spool._owner_quota, "total", 0)
    source = new_source(directory, [COUPLES[0], ("CX", "Lake", income, None, None)])
    with pipeline.session(source, modes=("export",), limits=Limits(rows_max=1)) as session:
        outcome = session.request(["income"], {"all": True, "format": "csv"})
    assert (error_code(outcome), outcome.mode) == (code, "export")


# Non-interference. The domains are small, so that conditions often separate the two tables. Values
# are drawn uniformly: Hypothesis prefers the simplest ones, which rarely make a difference visible.

VALUES: dict[str, Sequence[Any]] = {
    "person": ["AX", "ax ", "BX", "bx ", "CX"],
    "district": ["Hill", "Lake"],
    "income": [0, 1],
    "spouse": ["AX", "CX", "cx ", "DX", "dx "],
    "spouse_income": [0, 1],
}
ROW_FILTERS: dict[str | None, tuple[RowCondition, ...]] = {
    "district": (RowCondition("district", "=", ("Hill",)),),
    "income": (RowCondition("income", "<", ("1",)),),
}
ROW_LIMITS: list[dict[str, int]] = [{}, {}, {"limit": 1}, {"limit": 2}]
RANDOM_REQUESTS = 12


def normalized(*identifiers: Any) -> set[str]:
    return {identifier.strip().upper() for identifier in identifiers if identifier is not None}


def random_row(rng: Random) -> tuple[Any, ...]:
    row = tuple(rng.choice(values) for values in VALUES.values())
    return row if rng.random() < 0.85 else (*row[:3], None, None)


def neighbouring_tables(rng: Random, name: str | None) -> tuple[list[Any], list[Any], set[str]]:
    """Return two tables that differ in one value of a field, or in a row, and whom it is about."""
    rows = [random_row(rng) for _ in range(rng.randrange(4))]
    row = tuple(rng.choice(values) for values in VALUES.values())
    index = rng.randint(0, len(rows))
    first = [*rows[:index], row, *rows[index:]]
    if name is None:
        return first, rows, normalized(row[0], row[3])
    column = FIELDS.index(name)
    value = rng.choice([value for value in VALUES[name] if value != row[column]])
    changed = (*row[:column], value, *row[column + 1 :])
    owner = 3 if name.startswith("spouse") else 0
    return first, [*rows[:index], changed, *rows[index:]], normalized(row[owner], changed[owner])


def random_terms(rng: Random, modes: tuple[str, ...], changed: str | None) -> dict[str, Any]:
    """Return a grant's terms and the node's limit on rows. The filter often uses `changed`."""
    limits = [Limits(), Limits(), Limits(), Limits(rows_max=rng.choice([2, 10]))]
    if "export" not in modes:
        limits.append(Limits(subjects_max=rng.randint(1, 3)))
    return {
        "modes": modes,
        "fields": tuple(sorted(rng.sample(FIELDS, rng.choice([3, 5, 5])))),
        "limits": rng.choice(limits),
        "row_filter": ROW_FILTERS.get(rng.choice([changed, changed, None, rng.choice(FIELDS)]), ()),
        "rows_max": rng.choice([100, 100, 100, 2]),
    }


def random_request(
    rng: Random, granted: Sequence[str], table: Sequence[Any]
) -> tuple[list[str], dict[str, Any]]:
    """Return fields and a query. Most queries name somebody in the table."""
    where: dict[str, Any] = {}
    naming = rng.choice(["person", "person", "person", "spouse", None])
    if naming is not None:
        listed = [row[FIELDS.index(naming)] or rng.choice(PEOPLE) for row in table]
        where[naming] = {"in": rng.choices([*listed, rng.choice(PEOPLE)], k=rng.randint(1, 3))}
    for name in rng.sample(granted, rng.choice([0, 0, 1, 1, 2])):
        operator = rng.choice(["=", "=", "<", "<=", ">", ">="]) if "income" in name else "="
        where.setdefault(name, {})[operator] = rng.choice(VALUES[name])
    query: dict[str, Any] = {"where": where} if where else {"all": True}
    return rng.sample(granted, rng.choice([1, 1, 2, 3])), query | rng.choice(ROW_LIMITS)


def find_differences(
    pipeline: Pipeline, directory: Path, rng: Random, modes: tuple[str, ...], changed: str | None
) -> Iterator[tuple[bool, set[str | None]]]:
    """Run the same random requests on two neighbouring tables, under a random grant.

    Yields:
        For each request on which the consumer sees a difference: whether either run tags the person
        concerned, and the modes of the receipts. Under a grant with quotas an earlier request can
        cause the difference, so the earlier receipts count too.
    """
    first_table, second_table, concerned = neighbouring_tables(rng, changed)
    terms, suffix = random_terms(rng, modes, changed), rng.choice(["db"] * 9 + ["csv"])
    sent = [random_request(rng, terms["fields"], first_table) for _ in range(RANDOM_REQUESTS)]
    # Simple lookups of the whole table are the most likely to show a difference, so they go first.
    everybody = {"where": {"person": {"in": sorted({row[0] for row in first_table})}}}
    simple = [([name], everybody | limit) for name in terms["fields"] for limit in ROW_LIMITS[1:]]
    sent[:0] = rng.sample(simple, 4)
    if changed is not None:
        probe = {"where": {changed: rng.choice(VALUES[changed])} | everybody["where"]}
        sent[:0] = [([rng.choice(terms["fields"])], probe | limit) for limit in ROW_LIMITS[1:]]
    note(f"{first_table=}\n{second_table=}\n{terms=}\n{suffix=}")
    runs = []
    for table in (first_table, second_table):
        with pipeline.session(new_source(directory, table, suffix), **terms) as session:
            runs.append([session.request(*request) for request in sent])
    assert "invalid-row-filter" not in map(error_code, runs[0]), "the example would test nothing"
    earlier: list[Outcome] = []
    for request, first, second in zip(sent, *runs, strict=True):
        outcomes = [*earlier, first, second]
        if first.seen_by_consumer != second.seen_by_consumer:
            note(f"{request=}\n{first=}\n{second=}")
            is_tagged = any(concerned & outcome.tagged.keys() for outcome in outcomes)
            yield is_tagged, {outcome.mode for outcome in outcomes}
        if terms["limits"] != Limits():
            earlier = outcomes


@settings(max_examples=max(25, settings().max_examples))
@given(
    rng=st.randoms(use_true_random=True), modes=st.sets(st.sampled_from(TABLE_MODES), min_size=1)
)
@pytest.mark.slow
def test_no_difference_is_visible_without_tag_search_or_export(
    pipeline: Pipeline, directory: Path, rng: Random, modes: set[str]
) -> None:
    granted, changed = tuple(sorted(modes)), rng.choice([None, *FIELDS])
    for is_tagged, reported in find_differences(pipeline, directory, rng, granted, changed):
        assert is_tagged or reported & {"search", "export"}


@pytest.mark.parametrize("changed", [None, *FIELDS])
@given(rng=st.randoms(use_true_random=True))
@pytest.mark.slow
def test_no_difference_is_visible_under_lookup_only_grant_without_tag(
    pipeline: Pipeline, directory: Path, changed: str | None, rng: Random
) -> None:
    for is_tagged, reported in find_differences(pipeline, directory, rng, ("lookup",), changed):
        assert is_tagged and reported <= {"lookup", None}
