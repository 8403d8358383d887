"""`common.charts`: time series and sparklines."""

import re

import pytest

from common.charts import render_sparkline, render_time_series


def get_texts(svg: str) -> list[str]:
    return re.findall(r"<text[^>]*>([^<]+)</text>", svg)


def test_chart_is_reproducible_and_needs_no_inline_style_or_script() -> None:
    first, second = (render_time_series(["<b>"], [[3]], title='"<i>') for _ in range(2))
    assert first == second
    assert re.findall("<style|style=|<script|<!--|<b>|<i>", first) == []


@pytest.mark.parametrize(
    ("values", "ticks"),
    [([0, 0], ["0", "1"]), ([700, 1_300], ["0", "500", "1,000", "1,500"])],
)
def test_axis_covers_stacked_bars_from_zero(values: list[int], ticks: list[str]) -> None:
    halves = [value / 2 for value in values]
    svg = render_time_series(["a", "b"], [halves, halves], title="")
    assert get_texts(svg) == [*ticks, "a", "b"]


def test_only_labels_that_fit_are_shown() -> None:
    labels = [f"10:{minute:02}" for minute in range(60)]
    texts = get_texts(render_time_series(labels, [[1] * 60], title=""))
    assert [text for text in texts if ":" in text] == labels[::12]


def test_sparkline_needs_two_values() -> None:
    assert render_sparkline([4]) == ""
    assert "<path" in render_sparkline([0, 4])
