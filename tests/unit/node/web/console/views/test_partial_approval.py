"""`partial_approval`: parsing the form that narrows a grant request."""

from zoneinfo import ZoneInfo

import msgspec
import pytest
from starlette.datastructures import FormData
from support.identifiers import resident

from contracts.catalogue import Dataset, DatasetOffer
from contracts.grants import GrantRequest
from contracts.limits import Hours, Limits, Rate
from node.web.console.i18n import Translator
from node.web.console.views.partial_approval import parse_partial_approval
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import PartialApprovalBody

DAY_MS = 86_400_000
JANUARY_MS = 1_893_456_000_000
"""2030-01-01 00:00 UTC, which is 08:00 in Shanghai."""

TRANSLATOR = Translator("en", ZoneInfo("Asia/Shanghai"))
REQUEST = GrantRequest(
    provider="registry",
    dataset="residents",
    fields=("born", "name"),
    purpose="dpv:ServiceProvision",
    description="",
    legal_basis="dpv:PublicInterest",
    legal_reference="",
    valid_from_ms=JANUARY_MS,
    valid_until_ms=JANUARY_MS + 90 * DAY_MS,
    limits=Limits(rows_max=1_000, rate=Rate(50, 3_600_000), hours=Hours(8 * 60, 18 * 60, "+08:00")),
    onward=True,
)
DATASET = Dataset(
    publisher="registry",
    offer=DatasetOffer("residents", "personal", "conditional", authoritative=True),
    title="Residents",
    fields=(("born", "date"), ("name", "text")),
    subject_field="name",
    subject_kinds=resident("name"),
    document=bytes(32),
    version=1,
    status="offered",
    changed_height=1,
    derivations=0,
)


def parse_form(request: GrantRequest = REQUEST, /, **values: str) -> PartialApprovalBody | None:
    form = FormData([*(("field", name) for name in REQUEST.fields), *values.items()])
    return parse_partial_approval(
        form, request, REQUEST, TRANSLATOR, dataset=DATASET, now_ms=JANUARY_MS
    )


def test_empty_form_approves_whole_request() -> None:
    assert parse_form(rows_max="", until=" ", from_time="", until_time="") is None


def test_each_field_narrows_one_term() -> None:
    part = parse_form(
        until="2030-01-31",
        rate="5",
        size_bytes_max="2",
        from_time="09:00",
        until_time="17:30",
        no_onward="on",
    )
    assert part is not None
    assert part.valid_until_ms == JANUARY_MS + 31 * DAY_MS - 8 * 3_600_000
    assert part.onward is False
    assert part.limits is not None
    assert part.limits.model_dump(exclude_unset=True) == {
        "rate": {"exchanges": 5, "window_ms": 3_600_000},
        "size_bytes_max": 2_000_000,
        "hours": {"from_minute": 540, "until_minute": 1_050, "utc_offset": "+08:00"},
    }


def test_limits_reuse_window_and_offset_of_earlier_approval() -> None:
    part = parse_form(
        msgspec.structs.replace(REQUEST, limits=Limits()),
        rate="70",
        from_time="07:00",
        until_time="12:00",
    )
    assert part is not None
    assert part.limits is not None
    assert part.limits.rate is not None and part.limits.rate.window_ms == 3_600_000
    assert part.limits.hours is not None and part.limits.hours.utc_offset == "+08:00"


@pytest.mark.parametrize(
    ("values", "word"),
    [
        ({"rows_max": "many"}, "whole number, 1 or more"),
        ({"rows_max": "0"}, "1 or more"),
        ({"rows_max": "٣٠"}, "whole number"),
        ({"rows_max": "1001"}, "limit is 1,000."),
        ({"rate": "51"}, "limit is 50."),
        ({"until": "31.01.2030"}, "year, month and day"),
        ({"until": "9999-12-31"}, "year, month and day"),
        ({"until": "2029-12-31"}, "not valid on that date"),
        ({"until": "2030-05-01"}, "end date is 1 Apr"),
        ({"from_time": "09:00"}, "two different times"),
        ({"from_time": "09:00", "until_time": "09:00"}, "two different times"),
        ({"from_time": "07:00", "until_time": "12:00"}, "from 08:00 to 18:00"),
    ],
)
def test_invalid_value_has_specific_message(values: dict[str, str], word: str) -> None:
    with pytest.raises(Problem) as caught:
        parse_form(**values)
    [fault] = caught.value.extra["field_errors"].values()
    assert word in fault


@pytest.mark.parametrize(
    ("values", "most"), [({"rate": "10000001"}, "10,000,000"), ({"rows_max": "9" * 15}, "999,")]
)
def test_number_above_record_limit_has_specific_message(values: dict[str, str], most: str) -> None:
    with pytest.raises(Problem) as caught:
        parse_form(msgspec.structs.replace(REQUEST, limits=Limits()), **values)
    [fault] = caught.value.extra["field_errors"].values()
    assert f"at most {most}" in fault
