"""Identifies the data subjects of an exchange, and the fields about each of them.

A field is *accessed* if the request returns it or filters on it. The access mode decides who is
tagged (`contracts.access_modes`):

- A lookup tags every person whom it names, found or not. It also tags the other persons in their
  rows if an accessed field is about them. Whether such a row passes the remaining conditions, the
  row filter and the limits reveals something about everybody in it, so these apply afterwards.
- A search tags the persons in the returned rows whom an accessed field is about.
- An export tags nobody.
"""

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice

from common.identifiers import derive_identifier
from contracts.access_modes import named_fields
from contracts.catalogue import Query, ReceiptMode, SourceField
from node.gateway.sources.base import Row, SourceDataError, required_fields
from node.gateway.sources.coercion import build_matchers


class SubjectCollector:
    """Decides what to read from the source, and collects the data subjects of the rows.

    Args:
        fields: The requested fields.
        query: The request's query, including the grant's row filter.
        accessed: The result of `contracts.access_modes.accessed_fields`.

    Attributes:
        subjects: The accessed fields about each data subject found so far, by identifier.
        named: The identifiers that the query names.
        columns: The fields to read. The requested ones come first.
        may_find_others: Whether a lookup can tag persons whom it does not name. If so, pass all
            rows of the named persons through `collect` and then `narrow`.
    """

    def __init__(
        self,
        fields: Sequence[SourceField],
        query: Query,
        mode: ReceiptMode,
        accessed: Mapping[str, frozenset[str]],
    ) -> None:
        self._accessed = {} if mode == "export" else accessed
        self.subjects = named_fields(query, accessed)
        self.named = frozenset(self.subjects)
        identifying = [field for field in query.published if field.name in self._accessed]
        self.columns = list(dict.fromkeys([*fields, *identifying]))
        self.may_find_others = bool(self.named) and len(accessed) > 1
        if self.may_find_others:
            self.columns = required_fields(self.columns, query)

    def collect(self, rows: Iterable[Row]) -> Iterator[Row]:
        """Yield rows of `columns` unchanged, and add their data subjects to `subjects`.

        Raises:
            SourceDataError: A lookup returned a row without any named person.
        """
        subject_columns = [
            (index, field)
            for index, field in enumerate(self.columns)
            if field.name in self._accessed
        ]
        for row in rows:
            found = [
                (derive_identifier(field, str(row[index])), self._accessed[field.name])
                for index, field in subject_columns
                if row[index] not in (None, "")
            ]
            if self.named and self.named.isdisjoint(identifier for identifier, _ in found):
                raise SourceDataError("the source returned subjects that were not requested")
            for identifier, fields in found:
                self._add(identifier, fields)
            yield row

    def narrow(self, rows: Iterable[Row], query: Query) -> Iterator[Row]:
        """Apply a query's conditions and limit to all rows of the named persons.

        Raises:
            QueryRefused: A condition depends on an unspecified time zone.
        """
        names = [field.name for field in self.columns]
        matchers = [(names.index(name), matches) for name, matches in build_matchers(query)]
        matching = (row for row in rows if all(matches(row[index]) for index, matches in matchers))
        return islice(matching, None if query.limit is None else min(query.limit, sys.maxsize))

    def _add(self, identifier: str, fields: frozenset[str]) -> None:
        known = self.subjects.get(identifier, fields)
        self.subjects[identifier] = known if fields <= known else known | fields
