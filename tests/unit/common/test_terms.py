"""`common.terms`: every field is described, and no change looks like its old value."""

from typing import Any

import pytest
from msgspec import Struct, inspect
from msgspec.structs import replace
from support.grant_variants import (
    FIELD_PATHS,
    build_full_request,
    build_variants,
    list_field_paths,
)

from common.i18n import LOCALES, Language
from common.terms import datasets, proposals
from common.terms.datasets import list_dataset_rows
from common.terms.grants import GrantDescriber
from common.terms.rows import Row
from contracts.catalogue import DatasetOffer, Description
from contracts.row_filters import RowCondition, parse_row_condition
from node.web.console.i18n import Translator

ENGLISH = Language("en")
REQUEST = build_full_request(1_800_000_012_345)
DATASET_PATHS = list_field_paths(DatasetOffer) + list_field_paths(Description)


def assert_visible_change(rows: list[Row]) -> None:
    changed = [row for row in rows if row.changes]
    assert changed
    for row in changed:
        old = row.changes[0].removeprefix("Until now: ").removeprefix("变更前：")
        assert old.split() != row.text.split()


@pytest.mark.parametrize("language", [ENGLISH, *map(Translator, LOCALES)])
@pytest.mark.parametrize("path", FIELD_PATHS)
def test_change_of_any_field_of_grant_is_visible(path: str, language: Language) -> None:
    describer = GrantDescriber(language=language, consumer="housing")
    assert_visible_change(describer.list_rows(build_variants(REQUEST)[path], current=REQUEST))


@pytest.mark.parametrize("text", ["a  'b'", 'a "b"', "a\n'b'", "a \u202e'b'", "a\u00a0'b'"])
def test_texts_that_look_alike_are_spelled_out(text: str) -> None:
    old, new = replace(REQUEST, description="a 'b'"), replace(REQUEST, description=text)
    rows = GrantDescriber(language=ENGLISH, consumer="housing").list_rows(new, current=old)
    assert_visible_change(rows)


@pytest.mark.parametrize(
    ("local_fields", "before"),
    [(("children",), "every access to their data"), (("age", "id_number"), "not covered")],
)
def test_change_of_coverage_is_visible(local_fields: tuple[str, ...], before: str) -> None:
    describer = GrantDescriber(
        language=ENGLISH,
        consumer="housing",
        in_my_data=True,
        subject_field="id_number",
        local_fields=local_fields,
    )
    old = replace(REQUEST, fields=("age",), modes=("lookup",))
    rows = describer.list_rows(replace(old, fields=("age", "children")), current=old)
    [row] = [row for row in rows if row.label == "Data subjects see"]
    assert "partly covered" in row.text and before in row.changes[0]


def test_fields_with_equal_titles_have_their_names() -> None:
    titles = {"age": "Number", "children": "Number", "id_number": "ID"}
    describer = GrantDescriber(language=ENGLISH, consumer="housing", field_titles=titles)
    assert Row("Fields", "Number (age), ID (id_number)") in describer.list_rows(REQUEST)


def test_long_list_is_complete_and_its_differences_are_named() -> None:
    names = tuple(f"f{number}" for number in range(200))
    old, new = replace(REQUEST, fields=names[:-1]), replace(REQUEST, fields=names[1:])
    rows = GrantDescriber(language=ENGLISH, consumer="housing").list_rows(new, current=old)
    [row] = [row for row in rows if row.changes]
    assert row.text == ", ".join(new.fields)
    assert row.changes[1:] == ("Added: f199", "Removed: f0")


@pytest.mark.parametrize(
    ("values", "text"),
    [
        (("false", None), "protected is false or has no value"),
        (("a", "b", None), "protected is one of “a”, “b” or has no value"),
    ],
)
def test_condition_with_null_reads_as_sentence(values: tuple[str | None, ...], text: str) -> None:
    assert ENGLISH.format_row_filter((RowCondition("protected", "in", values),), {}) == text


def build_json(struct: type[Struct], changed_path: str) -> dict[str, Any]:
    """Give every field a value of its type, and another one to the field at `changed_path`."""

    def build(kind: inspect.Type, path: tuple[str, ...]) -> Any:
        is_changed = ".".join(path) == changed_path
        match kind:
            case inspect.StructType(fields=fields):
                return {field.name: build(field.type, (*path, field.name)) for field in fields}
            case _ if path[-1].endswith("translations"):
                return {"fr": "new" if is_changed else "old"}
            case _ if path[-1] == "subject_kinds":
                return {"person": "local" if is_changed else "resident"}
            case inspect.UnionType(types=types):
                return build(next(t for t in types if not isinstance(t, inspect.NoneType)), path)
            case inspect.VarTupleType(item_type=item_type):
                return [build(item_type, path)]
            case inspect.BoolType():
                return is_changed
            case inspect.IntType():
                return 86_400_000 + is_changed
        return "new" if is_changed else "old"

    return dict(build(inspect.type_info(struct), ()))


@pytest.mark.parametrize("tag", LOCALES)
@pytest.mark.parametrize("path", DATASET_PATHS)
def test_change_of_any_field_of_dataset_is_visible(path: str, tag: str) -> None:
    old, new = (build_json(DatasetOffer, p) | build_json(Description, p) for p in ("", path))
    assert path.rpartition(".")[2] in datasets.LABELS
    assert list_dataset_rows(Language(tag), old, old) == []
    assert_visible_change(list_dataset_rows(Language(tag), new, old))


@pytest.mark.parametrize("tag", LOCALES)
@pytest.mark.parametrize("labels", [datasets.LABELS, proposals.LABELS])
def test_no_row_can_replace_another(labels: dict[str, str], tag: str) -> None:
    texts = [Language(tag)(labels[name]) for name in labels if not name.endswith("translations")]
    assert len(set(texts)) == len(texts)


def describe_filter(*values: str, **options: Any) -> str:
    current = build_full_request(0)
    condition = RowCondition(current.row_filter[0].field, "in", values)
    describer = GrantDescriber(language=Language("en"), consumer="housing", **options)
    rows = describer.list_rows(replace(current, row_filter=(condition,)), current=current)
    [row] = [row for row in rows if row.changes]
    return " ".join((row.text, *row.changes))


@pytest.mark.parametrize("mark", ["ˮ", "‟", "″", "〞", "＂", "’’", "´´", "״"])
def test_filter_value_cannot_pass_for_another_condition(mark: str) -> None:
    text = describe_filter("O'Brien", f"Zoe{mark} and id is {mark}1")
    assert mark not in text and "O'Brien" in text


def test_filter_values_can_be_hidden_without_hiding_the_change() -> None:
    assert "Zoe" not in describe_filter("Ada", "Zoe", hides_filter_values=True)


def test_title_never_replaces_the_signed_name_of_a_field() -> None:
    name = build_full_request(0).row_filter[0].field
    assert f"Bin day ({name})" in describe_filter("Ada", field_titles={name: "Bin day"})


@pytest.mark.parametrize(
    ("condition", "is_warned"),
    [
        ("protected=false", True),
        ("protected in (false, true)", True),
        ("protected<=false", True),
        ("protected<true", True),
        ("protected in (false, null)", False),
        ("protected=null", False),
        ("protected=true", False),
        ("protected>false", False),
    ],
)
def test_false_without_null_has_a_warning(condition: str, is_warned: bool) -> None:
    terms = replace(REQUEST, row_filter=(parse_row_condition(condition),))
    for tag in LOCALES:
        rows = GrantDescriber(language=Language(tag), consumer="housing").list_rows(terms)
        assert ("protected in (false, null)" in rows[0].text) == is_warned


def test_times_within_one_second_are_shown_with_milliseconds() -> None:
    old = replace(REQUEST, valid_from_ms=1_800_000_012_045, valid_until_ms=1_900_000_000_000)
    new = replace(old, valid_from_ms=old.valid_from_ms + 300, valid_until_ms=old.valid_until_ms - 5)
    rows = GrantDescriber(language=ENGLISH, consumer="housing").list_rows(new, current=old)
    assert [(row.text, *row.changes) for row in rows if row.changes] == [
        ("2027-01-15 08:00:12.345 UTC", "Until now: 2027-01-15 08:00:12.045 UTC"),
        ("2030-03-17 17:46:39.994 UTC", "Until now: 2030-03-17 17:46:39.999 UTC"),
    ]
