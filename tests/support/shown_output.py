"""Compares the output that a page shows with the output of a command."""

import re

_VARIABLE = (
    r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d(?:\.\d+)?",
    r"[0-9a-f]{16,64}",
    r"[a-z-]+(?:, [a-z-]+)+ \([23] of 3 voters\)",
)
"""What differs between runs: times, IDs, and the voters that were the first to sign."""

_TOKEN = re.compile("|".join((*_VARIABLE, r"\w+", r"\S")))


def assert_shows(excerpt: str, output: str) -> None:
    """Assert that the output contains the excerpt, in which "…" stands for omitted text.

    Whitespace is ignored, because pages wrap long lines and tables vary in width.
    """
    tokens = _TOKEN.findall(excerpt)
    assert tokens, "the excerpt is empty"
    pattern = r"\s*".join(map(_build_pattern, tokens))
    assert re.search(pattern, output), f"the page shows:\n{excerpt}\nthe output is:\n{output}"


def assert_shows_all(shown: str, output: str) -> None:
    """Assert that a page shows the whole output of `audit check`, apart from what varies."""
    variable = "|".join((*_VARIABLE, r"height \d+", r"\d+ leaves", r"(?:\d{5} ){12}"))
    assert re.sub(variable, "#", output) == re.sub(variable, "#", shown)


def _build_pattern(token: str) -> str:
    if token == "…":
        return r"(?s:.*?)"
    for pattern in _VARIABLE:
        if re.fullmatch(pattern, token):
            return pattern
    return re.escape(token)
