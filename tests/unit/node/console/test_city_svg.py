"""The drawing of the city: what it says, and how large it gets."""

from xml.etree import ElementTree

import pytest

from node.console.city_svg import Flow, draw_city, text_width, truncate, wrap_name

BYTES_MAX = 90_000


def say(kind: str, number: int) -> str:
    return {"served": f"gave {number}", "read-by": f"read by {number}"}.get(kind, "")


def drawn(flows: list[Flow]) -> tuple[str, list[ElementTree.Element]]:
    text = str(draw_city(flows, say, span_ms=300_000, title="<city>"))
    return text, list(ElementTree.fromstring(f"<p>{text}</p>"))


def everybody(count: int) -> list[Flow]:
    """Everybody reads from everybody else."""
    names = [f"Bureau {number:02} & others" for number in range(count)]
    pairs = [(one, other) for one in names for other in names if one != other]
    return [Flow(one, other, "taxes", 7 * at % 90) for at, (one, other) in enumerate(pairs)]


@pytest.mark.parametrize("count", [2, 5, 12, 13, 46])
def test_each_size_of_a_city_fits_a_page(count: int) -> None:
    text, (wide, phone) = drawn(everybody(count))
    assert len(text.encode()) < BYTES_MAX
    for drawing in (wide, phone):
        assert drawing.get("aria-label") == "<city>"
        words = " ".join(drawing.itertext())
        assert "Bureau 00 & others" in words


def test_nothing_is_drawn_without_lines() -> None:
    assert draw_city([], say, span_ms=1, title="") == ""


def test_a_dot_comes_as_often_as_an_exchange() -> None:
    text, _ = drawn([Flow("a", "b", "c", 300)])  # one a second, at 30 pixels a second
    assert 'stroke-dasharray="0 30"' in text


def test_two_lines_with_the_same_names_are_one() -> None:
    _, (wide, _) = drawn([Flow("a", "b", "c", 3), Flow("a", "b", "c", 4)])
    assert "7" in list(wide.itertext())


def test_long_names_are_cut_or_broken() -> None:
    assert truncate("民政局" * 40, 15, 300).endswith("…")
    assert len(wrap_name("Bureau of Civil Affairs and Everything Else", 18, 200)) == 2
    assert wrap_name("Short", 18, 200) == ["Short"]


@pytest.mark.parametrize("name", ["DEPARTMENT OF COMMUNITY HOMES", "Wwwwmmmm" * 5, "民政局" * 9])
def test_wide_letters_have_room_before_the_lines_begin(name: str) -> None:
    for part in wrap_name(name, 18, 224):
        assert text_width(part, 18) <= 224
    assert text_width("MINISTRY", 18) > text_width("milliner", 18)
