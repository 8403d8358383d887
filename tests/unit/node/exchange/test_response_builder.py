"""Whom a request tags, and the guarantee that no value is read without a trace."""

from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.provider_pipeline import FIELDS, Outcome, Pipeline, write_source

from contracts.access_modes import ALL_MODES
from contracts.limits import Limits
from contracts.row_filters import RowCondition
from node.exchange.spool import SpooledResult, SpoolFull
from node.sources.base import Row, Source, SourceConfigError, SourceUnavailable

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
    with pipeline.session(new_source(directory), modes=ALL_MODES) as session:
        outcome = session.request(fields, query)
    assert (outcome.error, outcome.mode, outcome.tagged) == (None, mode, tagged)


def test_lookup_tags_persons_in_rows_that_row_filter_excludes(
    pipeline: Pipeline, directory: Path
) -> None:
    row_filter = (RowCondition("district", "=", ("Hill",)),)
    with pipeline.session(new_source(directory), row_filter=row_filter) as session:
        outcome = session.request(["spouse"], {"where": {"person": {"in": ["AX", "CX"]}}})
    assert (outcome.rows, set(outcome.tagged)) == ([["BX"]], set(PEOPLE))


@pytest.mark.parametrize(
    "terms",
    [{}, {"modes": ("search",)}, {"modes": ("lookup", "search"), "limits": Limits(subjects_max=1)}],
)
def test_range_cannot_pin_an_identifier(pipeline: Pipeline, directory: Path, terms: Any) -> None:
    where = {"person": {">=": "AX", "<=": "AX"}, "income": {">=": 5}}
    with pipeline.session(new_source(directory), **terms) as session:
        outcome = session.request(["income"], {"where": where})
    assert (error_code(outcome), outcome.mode) == ("mode-not-granted", None)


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
    spellings = ["AX", "ax", "Ax ", "AX\t", "\u3000aX", "A X", "BX"]
    rows = [(person, "Hill", income, None, None) for income, person in enumerate(spellings)]
    with pipeline.session(new_source(directory, rows, suffix)) as session:
        outcome = session.request(["income", "person"], {"where": {"person": " ax"}})
    assert outcome.rows == [[income, "AX"] for income in range(5)]
    assert set(outcome.tagged) == {"AX"}


@pytest.mark.parametrize("error", [SourceUnavailable("down"), SourceConfigError("broken")])
@pytest.mark.parametrize("has_row", [False, True])
def test_source_failure_has_receipt_once_a_row_was_read(
    pipeline: Pipeline,
    directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    error: Exception,
    has_row: bool,
) -> None:
    def stream(**_: Any) -> Generator[Row, None, None]:
        yield from [("AX",)] * has_row
        raise error

    source = new_source(directory)
    monkeypatch.setattr(source, "stream", stream)
    with pipeline.session(source) as session:
        outcome = session.request(["person"], {"where": {"person": "AX"}})
    assert outcome.error is not None and not outcome.rows
    assert set(outcome.tagged) == ({"AX"} if has_row else set())


def test_result_that_overflows_spool_has_receipt(
    pipeline: Pipeline, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def overflow_once(*_: object) -> None:
        monkeypatch.undo()
        raise SpoolFull("the spool is full")

    monkeypatch.setattr(SpooledResult, "add", overflow_once)
    with pipeline.session(new_source(directory)) as session:
        outcome = session.request(["person"], {"where": {"person": "AX"}})
    assert (error_code(outcome), set(outcome.tagged)) == ("busy", {"AX"})


# Non-interference. The domains are small, so that conditions often separate the two tables.

IDENTIFIERS = st.sampled_from(PEOPLE).flatmap(
    lambda name: st.sampled_from([name, f"{name} ".lower()])
)
VALUES: dict[str, st.SearchStrategy[Any]] = {
    "person": IDENTIFIERS,
    "district": st.sampled_from(["Hill", "Lake"]),
    "income": st.integers(0, 2),
    "spouse": IDENTIFIERS,
    "spouse_income": st.integers(0, 2),
}
MARRIED = st.tuples(*VALUES.values())
ROWS = st.one_of(MARRIED, MARRIED, MARRIED.map(lambda row: (*row[:3], None, None)))
ROW_FILTERS = [
    (),
    (),
    (RowCondition("district", "=", ("Hill",)),),
    (RowCondition("spouse_income", ">=", ("1",)),),
]


def normalized(*identifiers: Any) -> set[str]:
    return {identifier.strip().upper() for identifier in identifiers if identifier is not None}


@st.composite
def neighbouring_tables(draw: st.DrawFn) -> tuple[list[Any], list[Any], set[str]]:
    """Draw two tables that differ in one value or one row, and whom the difference is about."""
    rows, row = draw(st.lists(ROWS, max_size=3)), draw(ROWS)
    index = draw(st.integers(0, len(rows)))
    first = [*rows[:index], row, *rows[index:]]
    name = draw(st.sampled_from([None, *(FIELDS if row[3] else FIELDS[:3])]))
    if name is None:
        return first, rows, normalized(row[0], row[3])
    column = FIELDS.index(name)
    value = draw(VALUES[name].filter(lambda value: value != row[column]))
    changed = (*row[:column], value, *row[column + 1 :])
    owner = 3 if name.startswith("spouse") else 0
    return first, [*rows[:index], changed, *rows[index:]], normalized(row[owner], changed[owner])


@st.composite
def grant_terms(draw: st.DrawFn, modes: st.SearchStrategy[Any]) -> dict[str, Any]:
    """Draw a grant's terms and the node's limit on rows."""
    granted = draw(modes)
    limits = Limits(
        rows_max=draw(st.sampled_from([0, 0, 0, 2, 30])),
        subjects_max=0 if "export" in granted else draw(st.sampled_from([0, 0, 1, 2, 3])),
    )
    withheld = draw(st.sets(st.sampled_from(FIELDS), max_size=2))
    return {
        "modes": granted,
        "fields": tuple(sorted(set(FIELDS) - withheld)),
        "limits": limits,
        "row_filter": draw(st.sampled_from(ROW_FILTERS)),
        "rows_max": draw(st.sampled_from([100, 100, 1, 2])),
    }


@st.composite
def requests(draw: st.DrawFn, granted: Sequence[str]) -> tuple[list[str], dict[str, Any]]:
    """Draw fields and a query. Most queries name somebody."""
    where: dict[str, Any] = {}
    naming = draw(st.sampled_from(["person", "person", "spouse", None]))
    if naming is not None:
        where[naming] = {"in": draw(st.lists(IDENTIFIERS, min_size=1, max_size=3))}
    for name in draw(st.lists(st.sampled_from(granted), max_size=2)):
        operator = draw(st.sampled_from(["=", "<", "<=", ">", ">="]))
        where.setdefault(name, {})[operator] = draw(VALUES[name])
    query: dict[str, Any] = {"where": where} if where else {"all": True}
    query |= draw(st.sampled_from([{}, {}, {"limit": 1}, {"offset": 1}, {"limit": 1, "offset": 0}]))
    return draw(st.lists(st.sampled_from(granted), min_size=1, max_size=3, unique=True)), query


def find_traces(
    pipeline: Pipeline, directory: Path, data: st.DataObject, modes: st.SearchStrategy[Any]
) -> tuple[bool, set[str | None]] | None:
    """Run the same random requests on two neighbouring tables.

    Returns:
        None if the consumer sees no difference. Otherwise, for the requests up to the first
        difference, whether either run tags the person concerned, and the modes of their receipts.
    """
    *tables, concerned = data.draw(neighbouring_tables())
    terms = data.draw(grant_terms(modes))
    sent = data.draw(st.lists(requests(terms["fields"]), min_size=4, max_size=6))
    suffix = data.draw(st.sampled_from(["db", "db", "db", "csv"]))
    runs = []
    for table in tables:
        with pipeline.session(new_source(directory, table, suffix), **terms) as session:
            runs.append([session.request(*request) for request in sent])
    outcomes: list[Outcome] = []
    for first, second in zip(*runs, strict=True):
        outcomes += [first, second]
        if first.seen_by_consumer != second.seen_by_consumer:
            is_tagged = any(concerned & outcome.tagged.keys() for outcome in outcomes)
            return is_tagged, {outcome.mode for outcome in outcomes}
    return None


@settings(max_examples=100, deadline=None)
@given(data=st.data())
def test_no_difference_is_visible_without_tag_search_or_export(
    pipeline: Pipeline, directory: Path, data: st.DataObject
) -> None:
    modes = st.sets(st.sampled_from(ALL_MODES), min_size=1).map(lambda each: tuple(sorted(each)))
    traces = find_traces(pipeline, directory, data, modes)
    if traces is not None:
        is_tagged, receipt_modes = traces
        assert is_tagged or receipt_modes & {"search", "export"}


@settings(max_examples=200, deadline=None)
@given(data=st.data())
def test_no_difference_is_visible_under_lookup_only_grant_without_tag(
    pipeline: Pipeline, directory: Path, data: st.DataObject
) -> None:
    traces = find_traces(pipeline, directory, data, st.just(("lookup",)))
    if traces is not None:
        is_tagged, receipt_modes = traces
        assert is_tagged and receipt_modes <= {"lookup", None}
