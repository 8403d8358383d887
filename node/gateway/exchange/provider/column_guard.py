"""Fails requests that would release resident numbers without an entry in those persons' logs.

Publishing refuses such columns (`node.gateway.sources.undeclared_numbers`), but a source may have
been unreadable then, or have changed since.

1. A column that lists persons is never released.
2. A lookalike is not released if it was published unchecked, until the steward has answered.
3. A query examines a column only if it is about to release a resident number in it, so other
   queries cost no further read. An export examines all of its columns.
"""

import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import cached_property

from cachetools import TTLCache

from common.identifiers import NumberFormat
from contracts.catalogue import Dataset, SourceField, source_fields
from node.gateway.sources.base import Row, Source, SourceDataError, SourceUnavailable
from node.gateway.sources.embedded_numbers import find_numbers, has_candidate
from node.gateway.sources.undeclared_numbers import (
    Content,
    classify_columns,
    is_number,
    list_candidates,
)

CONTENTS_MAX, CONTENT_TTL_S = 4_096, 60.0
"""How many columns' contents are cached, and for how long. The least recently used one goes."""


class ContentCache:
    """Caches what columns hold, for each version of their source. Thread-safe."""

    def __init__(self) -> None:
        self._contents: TTLCache[object, Content] = TTLCache(CONTENTS_MAX, CONTENT_TTL_S)
        self._lock = threading.Lock()

    def get(
        self, source: Source, dataset: Dataset, field: SourceField, patterns: tuple[str, ...]
    ) -> Content:
        """Return what a column holds. Blocking. Raises SourceUnavailable."""
        key = (source, source.version(), field, patterns)
        with self._lock:
            content = self._contents.get(key)
        if content is None:
            published = source_fields(dataset, patterns)
            content = classify_columns(source, [field], published, patterns)[field.name]
            if content != "unknown":
                with self._lock:
                    self._contents[key] = content
        return content


class ColumnGuard:
    """Checks the columns of one response.

    Args:
        fields: The requested fields.
        patterns: Those of the resident number.
        get_unchecked: Returns a dataset's unchecked fields, given its name.
    """

    def __init__(
        self,
        source: Source,
        dataset: Dataset,
        fields: Sequence[SourceField],
        *,
        patterns: tuple[str, ...],
        contents: ContentCache,
        get_unchecked: Callable[[str], Collection[str]],
    ) -> None:
        self._source, self._dataset, self._patterns = source, dataset, patterns
        self._contents, self._get_unchecked = contents, get_unchecked
        candidates = list_candidates(dataset, fields) if patterns else []
        self._candidates = {fields.index(field): field for field in candidates}
        self._seen: dict[SourceField, Content] = {}

    def watch(self, rows: Iterable[Row]) -> Iterator[Row]:
        """Yield rows that start with the requested fields, and note where they have numbers."""
        number_format = NumberFormat(self._patterns, self._source.notations.spelling)
        for row in rows:
            for index, field in self._candidates.items():
                if row[index] is None or self._seen.get(field) == "list":
                    continue
                text = str(row[index])
                if not has_candidate(number_format, text):
                    continue
                if not is_number(number_format, text):
                    if find_numbers(number_format, text):
                        self._seen[field] = "list"
                elif not field.is_subject:
                    self._seen[field] = "lookalike"
            yield row

    def check_watched(self) -> None:
        """Check the columns in which `watch` saw a number. Blocking.

        Call it once the read has ended, because it needs one of the source's connections.

        Raises:
            SourceDataError: A column must not be released.
            SourceUnavailable: A column could not be examined.
        """
        for field, seen in self._seen.items():
            self._check(field, seen)

    def check_all(self) -> None:
        """Like `check_watched`, for all requested columns."""
        for field in self._candidates.values():
            self._check(field, "unknown")

    @cached_property
    def _unchecked(self) -> Collection[str]:
        return self._get_unchecked(self._dataset.offer.name)

    def _check(self, field: SourceField, seen: Content) -> None:
        if field.type != "text" and field.name not in self._unchecked:
            return
        try:
            content = self._contents.get(self._source, self._dataset, field, self._patterns)
        except SourceUnavailable as error:  # never SourceNotReached: the read needs its receipt
            raise SourceUnavailable(str(error), cause=error.cause) from None
        if content == "unknown":  # The released cells are then all that is known of the column.
            content = seen
        if content == "list":
            detail = (
                f"{field.name} lists persons, who would not see this access; omit the field, and "
                "ask the provider to publish the list as a table of its own"
            )
        elif content == "lookalike" and field.name in self._unchecked:
            detail = (
                f"{field.name} looks like the resident number, but is not declared so; omit the "
                "field until the provider's steward has said what it holds, by editing the dataset"
            )
        else:
            return
        raise SourceDataError(detail, public_detail=detail)
