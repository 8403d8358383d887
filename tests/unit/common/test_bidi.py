"""Right-to-left text keeps its joiners and marks, and is isolated from its neighbours."""

import unicodedata

import pytest

from cli.output import console, print_table
from common.bidi import escape_for_terminal, isolate_in_html

LRM = "\u200e"
TEXTS = ["نامه\u200cها", "ه\u200d", "ش\u061c", "שלום, 12 עולם!\u200f", "\u200f"]


@pytest.mark.parametrize("text", TEXTS)
def test_terminal_isolates_text_once(text: str, capsys: pytest.CaptureFixture[str]) -> None:
    console.print(escape_for_terminal(f"{text} 10 - 20"))
    assert capsys.readouterr().out == f"{LRM}{text}{LRM} 10 - 20\n"
    print_table("", ["a", "b", "c"], [[text, 1, text]])
    assert capsys.readouterr().out.count(f" {LRM}{text}{LRM} ") == 2


def test_every_right_to_left_letter_is_isolated() -> None:
    for letter in filter(str.isprintable, map(chr, range(0x20000))):
        if unicodedata.bidirectional(letter) in ("R", "AL", "AN"):
            assert escape_for_terminal(letter) == LRM + letter + LRM


@pytest.mark.parametrize("text", TEXTS)
def test_page_isolates_text_but_not_form_values(text: str) -> None:
    form = f'<input value="{text}"><textarea>{text}</textarea><option>{text}</option>'
    expected = f'{form}<p><bdi dir="ltr">“<bdi>{text}</bdi>” 1 “<bdi>{text}</bdi>”</bdi></p>'
    assert isolate_in_html(f"{form}<p>“{text}” 1 “{text}”</p>") == expected


def test_overrides_and_tags_are_removed_from_pages() -> None:
    assert isolate_in_html("a\u202e\u2067\U000e0041b") == "ab"
