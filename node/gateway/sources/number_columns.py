"""Scans a whole column of identifiers for the cells that a lookup's usual spellings would miss.

1. A cell is empty if it is null, blank or one of its field's `null_values`.
2. A resident's cell is malformed, unless it is a spelling that lookups search for
   (`NumberFormat.list_spellings`). A short number is malformed too if the column keeps leading
   zeros, or if it is far shorter than the rest: guest 17 is not resident 000000017.
3. A local number is malformed if it has blanks around it, or the marks of a spreadsheet.
4. Lookups also search for the malformed cells that resemble their number, and for local numbers in
   an unusual form, such as `ab 12` among `CD-34`.
5. The database counts the cells in the usual forms, and sends the others.

Reading a column blocks, and can raise SourceUnavailable or SourceDataError.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from itertools import chain, islice

from common.identifiers import BLANKS, NumberFormat
from common.number_declaration import spell_positions
from contracts.catalogue import Query, SourceField
from contracts.resident_number import parse_pattern
from node.gateway.sources.base import SAMPLE_ROWS, ColumnScan, Notations, SourceDataError
from node.gateway.sources.locale_formats import FLOAT_SUFFIX
from node.gateway.sources.similar_cells import list_keys
from node.gateway.sources.subject_fields import IdentifierColumn, read_stored_text

Scanner = Callable[[Sequence[str], int | None], AbstractContextManager[ColumnScan]]
"""`Source.scan_column` for one field. It takes the shapes and the limit."""

MALFORMED_CELLS_MAX = 200_000
"""The most distinct malformed cells that are remembered. A column with more is not served."""

UNUSUAL_CELLS_MAX = 10_000
"""Beyond this many local numbers in unusual forms, the most frequent of these counts as usual."""

USUAL_FORMS_MAX = 8
"""The most forms that a sample shows to be usual, and the most that the rest of a column adds."""

KEPT_ZEROS_MIN = 0.25
"""A column keeps leading zeros if this many numbers have theirs for each that lacks it."""

UNPADDED_BY_CHANCE_MAX = 2
"""A column can have only this many resident numbers that all start with a zero by chance."""

_PLAIN_SPELLING = re.compile("[#0-9A-Za-z ./_-]+")
"""The spellings whose characters need no escape inside brackets, in any database."""

_SPREADSHEET_MARKS = re.compile(f"['’=].+|[0-9]+{FLOAT_SUFFIX}")
_WORD = re.compile("[0-9A-Za-z]+")


def scan_identifiers(scan: Scanner, field: SourceField, notations: Notations) -> IdentifierColumn:
    """Scan the column of a subject field."""
    scan_kind = _scan_resident_numbers if field.patterns else _scan_local_numbers
    return scan_kind(scan, field, notations)


def find_column_refusal(field: SourceField, column: IdentifierColumn, accepted: int) -> str | None:
    """Describe why lookups in a column would miss too many persons, or return None.

    Args:
        accepted: How many malformed cells the steward has accepted. They never stop a source,
            and neither does a single one.
    """
    expected = " or ".join(field.patterns)
    if column.is_truncated:
        return (
            f"{field.name}: more than {MALFORMED_CELLS_MAX} cells are malformed. Correct them in "
            "the source or in a view, or set the source's spelling or null_values"
        )
    if column.malformed > max(accepted, 1) and 2 * column.malformed > column.filled:
        cells = f"{field.name}: most cells ({column.malformed} of {column.filled})"
        if not field.patterns:
            return (
                f"{cells} have blanks around the number, an apostrophe in front or the suffix .0. "
                "Save the column as text, or trim the cells in a view"
            )
        return (
            f"{cells} do not fit the resident number, {expected}. Save the column as text, without "
            "an apostrophe in front or the suffix .0, or set the source's spelling or null_values. "
            "If it is another number, declare it as local"
        )
    if (
        column.unpadded > UNPADDED_BY_CHANCE_MAX
        and column.unpadded + column.malformed == column.filled
    ):
        return (
            f"{field.name}: every cell would need leading zeros to fit the resident number, "
            f"{expected}. If it is another number, declare it as local. Otherwise store the zeros"
        )
    return None


def check_columns(source: str, query: Query, notations: Notations) -> None:
    """Raise SourceDataError if `find_column_refusal` applies to a scanned column of a dataset."""
    for field in query.published:
        column = notations.identifier_columns.get(field.name)
        if column and (refusal := find_column_refusal(field, column, query.accepted_malformed)):
            detail = f"too many identifiers in the source's column for {field.name} are unreadable"
            raise SourceDataError(f"{source}: {refusal}", public_detail=detail)


def find_malformed_error(
    dataset: str, columns: Mapping[SourceField, IdentifierColumn], accepted: int
) -> str | None:
    """Describe what the steward has to correct or accept in a dataset's identifiers, if any."""
    for field, column in columns.items():
        if refusal := find_column_refusal(field, column, accepted):
            return f"{dataset} cannot be served. {refusal}"
    names = [field.name for field, column in columns.items() if column.malformed]
    total = sum(column.malformed for column in columns.values())
    if total <= accepted:
        return None
    return (
        f"{dataset} has malformed numbers, for which lookups may fail: {total} in "
        f"{' and '.join(names)}, with {accepted} accepted. To list them, run "
        f"`concordat dataset list-malformed {dataset} {' '.join(names)}` on the node's machine. "
        "Correct them, or accept that count (accepted_malformed)"
    )


def iter_texts(field: SourceField, notations: Notations, cells: Iterable[object]) -> Iterator[str]:
    """Yield the cells that are not empty, as text."""
    number_format = NumberFormat(field.patterns)
    null_values = notations.get_null_values(field)
    for raw in cells:
        if raw is not None and not (null_values and str(raw).strip() in null_values):
            text = read_stored_text(number_format, raw)
            if text.strip(BLANKS):
                yield text


def _scan_resident_numbers(
    scan: Scanner, field: SourceField, notations: Notations
) -> IdentifierColumn:
    number_format = NumberFormat(field.patterns, notations.spelling)
    shapes = _list_shapes(number_format, notations.get_null_values(field))
    malformed: Counter[str] = Counter()
    unpadded: dict[int, Counter[str]] = {}  # by the number of lost zeros
    lost_zeros: Counter[int] = Counter()
    kept_zeros = malformed_count = 0
    with scan(list(map(_to_pattern, shapes)), None) as found:
        filled = found.skipped
        for text in iter_texts(field, notations, found.cells):
            filled += 1
            number = number_format.parse(text)
            if number is None or not _is_searched_for(number_format, number, text):
                malformed_count += 1
                _remember(malformed, text)
            elif (lost := len(number) - len(text.rstrip())) > 0:
                lost_zeros[lost] += 1
                _remember(unpadded.setdefault(lost, Counter()), text)
            else:
                kept_zeros += number.startswith("0")
    if zero_shapes := _list_zero_shapes(number_format, shapes):
        with scan(zero_shapes, 0) as found:
            kept_zeros += found.skipped
    zeros_max = 2  # Each further zero is ten times as rare, so it is plausible only after the last.
    while lost_zeros[zeros_max]:
        zeros_max += 1
    plausible = sum(count for lost, count in lost_zeros.items() if lost <= zeros_max)
    if kept_zeros and kept_zeros >= KEPT_ZEROS_MIN * plausible:
        zeros_max = 0
    too_short = [lost for lost in unpadded if lost > zeros_max]
    for lost in too_short:
        malformed_count += lost_zeros.pop(lost)
        malformed += unpadded[lost]
    return IdentifierColumn(
        filled=filled,
        malformed=malformed_count,
        unpadded=lost_zeros.total(),
        zeros_max=zeros_max,
        malformed_cells=tuple(malformed),
        cells_by_key=_index(field, malformed),
        is_truncated=len(malformed) > MALFORMED_CELLS_MAX,
    )


def _is_searched_for(number_format: NumberFormat, number: str, text: str) -> bool:
    return text in (number, number.lstrip("0")) or text in number_format.list_spellings(number)


def _scan_local_numbers(
    scan: Scanner, field: SourceField, notations: Notations
) -> IdentifierColumn:
    with scan((), SAMPLE_ROWS) as found:
        sample = list(islice(iter_texts(field, notations, found.cells), SAMPLE_ROWS))
    digits = [text for text in sample if text.isdigit()]
    widths = {len(text) for text in digits if text != "0" and text.startswith("0")}
    describe = partial(_describe_form, has_zeros=bool(widths))
    # Databases disagree about escapes for control characters, and limit a pattern's size.
    plain = [text for text in sample if text.isprintable() and len(text) < 100]
    counts = Counter(describe(text) for text in plain if not _is_malformed(text))
    ranked = counts.most_common(USUAL_FORMS_MAX)
    forms = [form for form, count in ranked if 2 * count > ranked[0][1]]
    is_usual = re.compile("|".join(forms)).fullmatch
    if any(map(is_usual, notations.get_null_values(field))):
        forms = []  # The database would count that placeholder.
    malformed: Counter[str] = Counter()
    unusual = _RareForms()
    malformed_count = 0
    with scan(forms, None) as found:
        filled = found.skipped
        for text in iter_texts(field, notations, found.cells):
            filled += 1
            if is_usual(text):
                continue
            if _is_malformed(text):
                malformed_count += 1
                _remember(malformed, text)
            elif not unusual.is_full:
                unusual.add(describe(text), text)
    letters = "".join(sample)
    return IdentifierColumn(
        filled=filled,
        malformed=malformed_count,
        case="upper" if letters.isupper() else "lower" if letters.islower() else None,
        may_lack_zeros=not widths or 2 * sum(len(text) in widths for text in digits) > len(digits),
        malformed_cells=tuple(malformed),
        cells_by_key=_index(field, chain(malformed, *unusual.cells.values())),
        is_truncated=len(malformed) > MALFORMED_CELLS_MAX,
    )


class _RareForms:
    """Collects local numbers by their form, and drops the forms that prove to be frequent."""

    def __init__(self) -> None:
        self.cells: dict[str, list[str]] = {}
        self._frequent: set[str] = set()
        self._count = 0

    @property
    def is_full(self) -> bool:
        return len(self._frequent) >= USUAL_FORMS_MAX

    def add(self, form: str, text: str) -> None:
        if form not in self._frequent:
            self.cells.setdefault(form, []).append(text)
            self._count += 1
        if self._count > UNUSUAL_CELLS_MAX:
            largest = max(self.cells, key=lambda each: len(self.cells[each]))
            self._count -= len(self.cells.pop(largest))
            self._frequent.add(largest)


def _is_malformed(local_number: str) -> bool:
    has_blanks = local_number != local_number.strip(BLANKS)
    return has_blanks or _SPREADSHEET_MARKS.fullmatch(local_number) is not None


def _describe_form(local_number: str, *, has_zeros: bool) -> str:
    """Return a pattern for the local numbers with the same punctuation and case.

    Args:
        has_zeros: Whether the column has leading zeros, so that the number of digits matters.
    """
    if local_number.isascii() and local_number.isdigit():
        return f"[0-9]{{{len(local_number)}}}" if has_zeros else "[1-9][0-9]*"
    upper, lower = local_number != local_number.lower(), local_number != local_number.upper()
    word = f"[0-9{'A-Z' * upper}{'a-z' * lower}]+"
    return word.join(map(re.escape, _WORD.split(local_number)))


def _remember(cells: Counter[str], text: str) -> None:
    """Add a cell, unless the number of distinct ones already shows that there are too many."""
    if len(cells) <= MALFORMED_CELLS_MAX:
        cells[text] += 1


def _index(field: SourceField, cells: Iterable[str]) -> dict[str, list[str]]:
    cells_by_key: dict[str, list[str]] = {}
    for cell in cells:
        for key in list_keys(field, cell):
            cells_by_key.setdefault(key, []).append(cell)
    return cells_by_key


def list_ordered_shapes(field: SourceField, notations: Notations) -> list[str]:
    """Return shapes (`Source.scan_column`) of cells that sort like their resident numbers."""
    number_format = NumberFormat(field.patterns, notations.spelling)
    shapes = list(map(_to_pattern, _list_shapes(number_format, notations.get_null_values(field))))
    if not notations.spelling:
        return shapes
    return shapes[1:] if len(field.patterns) == 1 else []


def _list_shapes(number_format: NumberFormat, null_values: Iterable[str]) -> list[Sequence[str]]:
    """Return the characters at each position, for the spellings that complete numbers have."""
    if any(map(number_format.parse, null_values)):
        return []  # The database would count a placeholder such as 999999999.
    spelling = number_format.spelling
    shapes: list[Sequence[str]] = []
    for positions in map(parse_pattern, number_format.patterns):
        shapes.append(positions)
        if _PLAIN_SPELLING.fullmatch(spelling) and spelling.count("#") == len(positions):
            shapes.append(spell_positions(positions, spelling))
    return shapes


def _list_zero_shapes(number_format: NumberFormat, shapes: Iterable[Sequence[str]]) -> list[str]:
    """Narrow the shapes to the numbers that start with a zero."""
    narrowed = []
    for shape in shapes:
        is_spelled = len(shape) == len(number_format.spelling)
        first = number_format.spelling.index("#") if is_spelled else 0
        if "0" in shape[first]:
            narrowed.append(_to_pattern([*shape[:first], "0", *shape[first + 1 :]]))
    return narrowed


def _to_pattern(shape: Sequence[str]) -> str:
    def to_class(characters: str) -> str:
        hyphen = "-" if "-" in characters else ""  # Only at the end does it form no range.
        return f"[{characters.replace('-', '').replace('0123456789', '0-9')}{hyphen}]"

    return "".join(map(to_class, shape))
