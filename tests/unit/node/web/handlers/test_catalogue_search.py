"""`catalogue_search`: matching datasets and fields in several languages."""

from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from contracts.catalogue import ACCESS_LOG_DATASET, DatasetOffer, Description, Field
from node.web.handlers import catalogue_search
from node.web.handlers.catalogue_search import (
    DatasetSearch,
    Match,
    is_internal,
)

BORN = Field("born_on", "date", "date of birth", meaning_translations=(("zh-Hans", "出生日期"),))
HOME = Field("home", "text", "", title="Address", translations=(("zh-Hans", "住址"),))
DESCRIPTION = Description("Residents", "Who lives here", (BORN, HOME), None)
OFFER = DatasetOffer("people", "internal", "conditional", True)


def build_dataset(**changes: Any) -> Any:
    return SimpleNamespace(
        publisher="civil",
        offer=replace(OFFER, **changes),
        title="Residents",
        translations=(("zh-Hans", "户籍人口"),),
        document=b"",
    )


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("", Match()),
        ("RESID", Match()),
        ("ｒｅｓｉｄｅｎｔｓ", Match()),
        ("人口", Match()),
        ("Bureau of Civil Affairs", Match(by_department=True)),
        ("民政", Match(by_department=True)),
        ("date of birth", Match(fields=(BORN,))),
        ("born_on", Match(fields=(BORN,))),
        ("出生", Match(fields=(BORN,))),
        ("民政局 住址", Match(fields=(HOME,))),
        ("address birth", Match(fields=(BORN, HOME))),
        ("lives", Match(by_description=True)),
        ("place of birth", None),
        ("dress", None),
        ("…", None),
    ],
)
def test_search_says_why_a_dataset_matches(
    monkeypatch: pytest.MonkeyPatch, query: str, expected: Match | None
) -> None:
    member = SimpleNamespace(title="Bureau of Civil Affairs", translations=(("zh-Hans", "民政局"),))
    monkeypatch.setattr(catalogue_search, "get_member", lambda *_: member)
    view: Any = SimpleNamespace(read_description=lambda _: DESCRIPTION)
    search, dataset = DatasetSearch(view, query), build_dataset()
    assert (search.explain(dataset) if search.matches(dataset) else None) == expected


def test_access_logs_and_closed_datasets_of_others_are_internal() -> None:
    assert not is_internal(build_dataset(), "housing")
    assert is_internal(build_dataset(name=ACCESS_LOG_DATASET), "civil")
    assert is_internal(build_dataset(sharing="closed"), "housing")
    assert not is_internal(build_dataset(sharing="closed"), "civil")
