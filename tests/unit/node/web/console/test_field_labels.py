"""`field_labels`: the words for the fields of an access."""

import pytest
from msgspec.structs import replace
from support.service_operations import PERSONS

from common.i18n import Language
from contracts.catalogue import Field
from node.web.console.field_labels import list_meanings

TITLE, MEANING = (("zh-Hans", "收入"),), (("zh-Hans", "去年的收入"),)


def test_access_to_a_service_is_described_by_the_titles_of_its_operations() -> None:
    labels = list_meanings(PERSONS, ["move", "get"], Language("en"))
    assert labels == ["Get a person", "Move a person"]


def test_operation_is_described_in_the_language_of_the_reader() -> None:
    chinese = {"get": "查询人员"}
    fields = tuple(
        replace(field, meaning_translations=(("zh-Hans", chinese.get(field.name, "其他")),))
        for field in PERSONS.fields
    )
    labels = list_meanings(replace(PERSONS, fields=fields), ["get"], Language("zh-Hans"))
    assert labels == ["查询人员"]


@pytest.mark.parametrize(
    ("field", "label"),
    [
        (Field("income", "integer", "last year", translations=TITLE), "收入"),
        (
            Field("income", "integer", "", translations=TITLE, meaning_translations=MEANING),
            "去年的收入",
        ),
        (Field("income", "integer", "last year", title="Income"), "last year"),
    ],
)
def test_translated_text_is_preferred(field: Field, label: str) -> None:
    table = replace(PERSONS, service=None, fields=(field,))
    assert list_meanings(table, ["income"], Language("zh-Hans")) == [label]
