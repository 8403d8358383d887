"""Keeps right-to-left text from reordering its neighbours, in terminals and on pages.

Numbers and punctuation take their direction from the text around them (UAX #9). After a Hebrew
letter or an invisible right-to-left mark, "10 - 20" would be displayed as "20 - 10". Each
right-to-left run is therefore isolated when the output is complete, wherever its text came from.
"""

import re

from contracts.text_formatting import escape_control_characters
from ledger.codec import DECEPTIVE_CHARACTER

_LRM = "\u200e"
_MARKS = "\u200f\u061c"
_SCRIPTS = (
    "\u0590-\u061b\u061d-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\U00010800-\U00010fff\U0001e800-\U0001efff"
)
"""The blocks that Unicode reserves for right-to-left scripts."""

_SEPARATORS = f"{_LRM}\n\t\u2028\u2029“”·|→"
"""Characters that end a run, because they stand between two values."""

_RIGHT_TO_LEFT = re.compile(f"[{_SCRIPTS}{_MARKS}]")
_NEUTRAL = rf"&amp;|(?![{_SCRIPTS}{_MARKS}{_SEPARATORS}])[\W\d_]"
_RUN = f"[{_MARKS}]*[{_SCRIPTS}](?:(?:{_NEUTRAL})*[{_SCRIPTS}{_MARKS}])*\u200d?|[{_MARKS}]+"
"""Right-to-left words with what stands between them. A mark without a word affects nothing."""

_MARKUP_OR_TEXT = re.compile(
    r"<(option|script|style|svg|textarea|title)\b.*?</\1>|<[^>]*>|(?P<text>[^<]+)", re.DOTALL
)
"""Matches an element that cannot contain `<bdi>`, a tag, or the text between two tags."""


def escape_for_terminal(text: str, *, preserve: str = "") -> str:
    """Escape control characters, and put left-to-right marks around right-to-left runs.

    Applying it twice changes nothing more.

    Args:
        preserve: Control characters to leave unescaped.
    """
    text = escape_control_characters(text, preserve=preserve)
    if not _RIGHT_TO_LEFT.search(text):
        return text
    return re.sub(f"{_LRM}?({_RUN}){_LRM}?", rf"{_LRM}\1{_LRM}", text)


def isolate_in_html(page: str) -> str:
    """Remove overrides and tag characters from a page, and put right-to-left runs in `<bdi>`.

    The page must come from an autoescaping template. Nothing is added to the values of its forms.
    """
    page = DECEPTIVE_CHARACTER.sub("", page)
    return _MARKUP_OR_TEXT.sub(_isolate_text, page) if _RIGHT_TO_LEFT.search(page) else page


def _isolate_text(match: re.Match[str]) -> str:
    text, runs = re.subn(_RUN, r"<bdi>\g<0></bdi>", match["text"] or "")
    # The outer element keeps the text a single item of a flex or grid container.
    return f'<bdi dir="ltr">{text}</bdi>' if runs else match[0]
