"""The reason of a look at people's data is on the ledger. It repeats nothing that was seen."""

import pytest

from node.http.submit import _contains_secret

SEEN = ("A-17", "official-7", {"id_number": {"in": ["SYN-0001", 3800108]}, "name": "王小明"})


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
def test_a_reason_that_repeats_what_was_seen_is_noticed(reason: str) -> None:
    assert _contains_secret(reason, SEEN)


@pytest.mark.parametrize(
    "reason", ["yearly audit", "SYN-00012", "case 17", "小区投诉", "id_number"]
)
def test_any_other_reason_stays(reason: str) -> None:
    assert not _contains_secret(reason, SEEN)
