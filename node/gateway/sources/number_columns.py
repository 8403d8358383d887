"""Checks a whole column of resident numbers for cells that lookups would miss.

1. A cell is empty if it is null, blank or one of its field's `null_values`.
2. Any other cell is malformed, unless it is a spelling that lookups search for
   (`NumberFormat.list_spellings`).
3. The database counts the cells in the official or the source's spelling, and sends the others.

Reading a column blocks, and can raise SourceUnavailable or SourceDataError.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import Literal, NamedTuple

from common.identifiers import BLANKS, NumberFormat
from contracts.catalogue import SourceField
from contracts.resident_number import parse_pattern
from node.gateway.sources.base import SAMPLE_ROWS, Source
from node.gateway.sources.subject_fields import read_stored_text

_Verdict = Literal["complete", "unpadded", "malformed"]

_PLAIN_SPELLING = re.compile("[#0-9A-Za-z ./_-]+")
"""The spellings whose characters need no escape inside brackets, in any database."""


class CellCounts(NamedTuple):
    """The cells of a column that are not empty.

    Attributes:
        complete: Those that lookups find, and that have all characters of the number.
        unpadded: Those that lookups find although they lack leading zeros.
    """

    complete: int
    unpadded: int
    malformed: int


def count_cells(source: Source, field: SourceField) -> CellCounts:
    """Count the cells of a resident field. Those of an HTTP table cannot be counted."""
    with source.scan_column(field, _list_shapes(source, field)) as scan:
        counts = Counter(verdict for _, verdict in _classify(source, field, scan.cells))
    return CellCounts(scan.skipped + counts["complete"], counts["unpadded"], counts["malformed"])


def iter_malformed_cells(source: Source, field: SourceField) -> Iterator[str]:
    """Yield the malformed cells of a resident field. They are personal data: never log them."""
    with source.scan_column(field, _list_shapes(source, field)) as scan:
        for text, verdict in _classify(source, field, scan.cells):
            if verdict == "malformed":
                yield text


def resembles_resident_number(source: Source, field: SourceField, cells: Iterable[object]) -> bool:
    """Return whether most of a field's first cells that are not empty are resident numbers.

    Any small integer can be padded to one, so a number may lack only one zero, and not all may.
    """
    number_format = source.get_number_format(field)
    texts = list(islice(_iter_texts(source, field, cells), SAMPLE_ROWS))
    texts = [text for text in texts if text.strip("0")]  # Registers store 0 for "unknown".
    parse = partial(number_format.parse, pad=False)
    numbers = [text for text in texts if parse(text) or parse(f"0{text}")]
    return 2 * len(numbers) > len(texts) and any(map(parse, numbers))


def find_column_refusal(field: SourceField, counts: CellCounts) -> str | None:
    """Describe why a column cannot be published as resident numbers, or return None."""
    expected = " or ".join(field.patterns)
    if counts.malformed > counts.complete + counts.unpadded:
        return (
            f"{field.name}: most cells ({counts.malformed} of {sum(counts)}) do not fit the "
            f"resident number, {expected}. If it is another number, declare it as local. "
            "Otherwise set the source's spelling or null_values, or trim the cells in a view"
        )
    if counts.unpadded and not counts.complete:
        return (
            f"{field.name}: every cell would need leading zeros to fit the resident number, "
            f"{expected}. If it is another number, declare it as local. Otherwise store the zeros"
        )
    return None


def find_malformed_error(
    dataset: str, counts: Mapping[str, CellCounts], accepted: int
) -> str | None:
    """Describe a dataset's malformed cells by field, or return None if that many are accepted."""
    malformed = {name: each.malformed for name, each in counts.items() if each.malformed}
    total = sum(malformed.values())
    if total <= accepted:
        return None
    return (
        f"{dataset} has malformed resident numbers, whose rows lookups do not find: {total} in "
        f"{' and '.join(malformed)}, with {accepted} accepted. To list them, run "
        f"`concordat dataset list-malformed {dataset} {' '.join(malformed)}` on the node's machine"
    )


def _iter_texts(source: Source, field: SourceField, cells: Iterable[object]) -> Iterator[str]:
    number_format = source.get_number_format(field)
    null_values = source.notations.get_null_values(field)
    for raw in cells:
        if raw is not None and str(raw).strip() not in null_values:
            text = read_stored_text(number_format, raw)
            if text.strip(BLANKS):
                yield text


def _classify(
    source: Source, field: SourceField, cells: Iterable[object]
) -> Iterator[tuple[str, _Verdict]]:
    number_format = source.get_number_format(field)
    for text in _iter_texts(source, field, cells):
        yield text, _classify_text(number_format, text)


def _classify_text(number_format: NumberFormat, text: str) -> _Verdict:
    number = number_format.parse(text)
    if number is None or (text != number and text not in number_format.list_spellings(number)):
        return "malformed"
    return "complete" if number_format.parse(text, pad=False) else "unpadded"


def _list_shapes(source: Source, field: SourceField) -> list[str]:
    """Return shapes for `Source.scan_column` that only complete numbers have."""
    number_format = source.get_number_format(field)
    if any(number_format.parse(each) for each in source.notations.get_null_values(field)):
        return []  # The database would count a placeholder such as 999999999.
    spelling, shapes = number_format.spelling, []
    for positions in map(parse_pattern, field.patterns):
        shapes.append(positions)
        if _PLAIN_SPELLING.fullmatch(spelling) and spelling.count("#") == len(positions):
            remaining = iter(positions)
            shapes.append(tuple(next(remaining) if each == "#" else each for each in spelling))
    return ["".join(map(_to_class, shape)) for shape in shapes]


def _to_class(characters: str) -> str:
    hyphen = "-" if "-" in characters else ""  # Only at the end does it form no range.
    return f"[{characters.replace('-', '').replace('0123456789', '0-9')}{hyphen}]"
