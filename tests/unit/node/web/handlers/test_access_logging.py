"""The reason for an access to personal data is on the ledger, so it must not quote that data."""

import pytest

from node.web.handlers.access_logging import _contains_secret, contains_identifier

ACCESSED_DATA = (
    "A-17",
    "official-7",
    {"id_number": {"in": ["SYN-0001", 3800108]}, "name": "王小明"},
)


@pytest.mark.parametrize(
    "reason",
    [
        "SYN-0001 complains",
        "complaint of syn 0001.",
        "(SYN_0001)",
        "ＳＹＮ－０００１",
        "about 380 01 08",
        "case a17 is late",
        "王小明投诉",
    ],
)
def test_reason_containing_accessed_data_is_detected(reason: str) -> None:
    assert _contains_secret(reason, ACCESSED_DATA)


@pytest.mark.parametrize(
    "reason", ["yearly audit", "SYN-00012", "case 17", "小区投诉", "id_number"]
)
def test_unrelated_reason_is_accepted(reason: str) -> None:
    assert not _contains_secret(reason, ACCESSED_DATA)


def test_reason_cannot_contain_the_identifier() -> None:
    assert contains_identifier("complaint of syn 0001.", "SYN-0001")
    assert contains_identifier("关于110101199001011234的投诉", "110101199001011234")
    assert contains_identifier("case 3800108", "003800108")
    assert not contains_identifier("complaint 1", "SYN-0001")
