"""`node.console.city_svg`: content and size of the data flow diagram."""

from xml.etree import ElementTree

import pytest

from node.console.city_svg import Flow, draw_city, text_width, truncate, wrap_name

BYTES_MAX = 90_000


def label(kind: str, number: int) -> str:
    return {"served": f"gave {number}", "read-by": f"read by {number}"}.get(kind, "")


def render(flows: list[Flow]) -> tuple[str, list[ElementTree.Element]]:
    text = str(draw_city(flows, label, span_ms=300_000, title="<city>"))
    return text, list(ElementTree.fromstring(f"<p>{text}</p>"))


def all_pairs(count: int) -> list[Flow]:
    """Return a flow for each ordered pair of `count` departments."""
    names = [f"Bureau {number:02} & others" for number in range(count)]
    pairs = [(one, other) for one in names for other in names if one != other]
    return [Flow(one, other, "taxes", 7 * at % 90) for at, (one, other) in enumerate(pairs)]


@pytest.mark.parametrize("count", [2, 5, 12, 13, 46])
def test_diagram_stays_within_size_limit(count: int) -> None:
    text, (wide, phone) = render(all_pairs(count))
    assert len(text.encode()) < BYTES_MAX
    for drawing in (wide, phone):
        assert drawing.get("aria-label") == "<city>"
        words = " ".join(drawing.itertext())
        assert "Bureau 00 & others" in words


def test_no_flows_produce_no_diagram() -> None:
    assert draw_city([], label, span_ms=1, title="") == ""


def test_dot_frequency_matches_exchange_rate() -> None:
    text, _ = render([Flow("a", "b", "c", 300)])  # one per second, at 30 pixels per second
    assert 'stroke-dasharray="0 30"' in text


def test_flows_with_same_names_are_merged() -> None:
    _, (wide, _) = render([Flow("a", "b", "c", 3), Flow("a", "b", "c", 4)])
    assert "7" in list(wide.itertext())


def test_long_names_are_truncated_or_wrapped() -> None:
    assert truncate("民政局" * 40, 15, 300).endswith("…")
    assert len(wrap_name("Bureau of Civil Affairs and Everything Else", 18, 200)) == 2
    assert wrap_name("Short", 18, 200) == ["Short"]


@pytest.mark.parametrize("name", ["DEPARTMENT OF COMMUNITY HOMES", "Wwwwmmmm" * 5, "民政局" * 9])
def test_wrapping_accounts_for_wide_characters(name: str) -> None:
    for part in wrap_name(name, 18, 224):
        assert text_width(part, 18) <= 224
    assert text_width("MINISTRY", 18) > text_width("milliner", 18)
