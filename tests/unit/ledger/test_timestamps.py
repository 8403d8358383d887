"""Formatting of timestamps."""

from ledger.timestamps import format_date, format_rfc3339


def test_timestamp_is_truncated_to_the_precision() -> None:
    time_ms = 1_700_000_000_999
    assert format_date(time_ms) == "2023-11-14"
    assert format_rfc3339(time_ms) == "2023-11-14T22:13:20Z"
    assert format_rfc3339(time_ms, timespec="milliseconds") == "2023-11-14T22:13:20.999Z"


def test_timestamp_beyond_the_calendar_is_formatted() -> None:
    assert format_date(2**63) == "9999-01-01"
    assert format_rfc3339(2**63) == f"{2**63} ms"
