"""Suggests the encoding of a text file, or lists the choices if chardet is not sure."""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from node.gateway.sources import encodings
from node.gateway.sources.encodings import COMMON_ENCODINGS, Reading

RARE_RANK_MAX = 6
"""An encoding outside `COMMON_ENCODINGS` is offered only if it is among this many best readings."""

EXCERPT_CHARACTERS = 60
"""Length of the text that illustrates a choice."""


def find_encodings(path: Path) -> dict[str, str]:
    """Return the plausible encodings of a file, best first, each with an excerpt decoded in it.

    A single result can be suggested.

    Raises:
        OSError: The file cannot be read.
    """
    if found := encodings.detect_unicode(encodings.read_start(path)):
        return {found: ""}
    sample = encodings.read_sample(path)
    choices = []
    with suppress(UnicodeDecodeError):
        text = sample.decode()
        if not encodings.may_be_utf8_by_chance(text) or _fits_a_code_page(text):
            return {"utf-8": ""}
        choices.append(Reading("utf-8", text, 0))
    readings = encodings.rank_readings(sample)
    best, *others = readings
    if best.encoding in COMMON_ENCODINGS and all(map(best.rules_out, others)):
        return {best.encoding: ""}
    choices += [
        each
        for rank, each in enumerate(readings)
        if rank < RARE_RANK_MAX or each.encoding in COMMON_ENCODINGS
    ]
    return _illustrate(choices)


def _fits_a_code_page(text: str) -> bool:
    """Return whether a text stays within one alphabet, unlike `谢伟` in GBK read as `лΰ`."""
    code_pages = (f"cp{number}" for number in range(1250, 1259))
    return any(text.encode(each, "ignore").decode(each) == text for each in code_pages)


def _illustrate(choices: Sequence[Reading]) -> dict[str, str]:
    """Show the words of each reading that the fewest other readings have."""
    counts = Counter(word for each in choices for word in set(each.text.split("\n")))
    excerpts = {}
    for each in choices:
        words = sorted(each.text.split("\n")[:-1], key=counts.__getitem__)
        excerpts[each.encoding] = " ".join(words)[:EXCERPT_CHARACTERS]
    return excerpts
