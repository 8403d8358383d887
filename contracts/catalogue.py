"""The catalogue: datasets, their fields, the terms on which they are shared, and queries on them.

This module has formats and look-ups. `contracts.dataset_lifecycle` creates and changes datasets.
"""

import difflib
import json
import re
import unicodedata
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, cast

from msgspec import Meta

from contracts.state import View, dataset_key, read
from ledger.codec import MARKS_MAX, Decoder, Format, has_long_marks
from ledger.records import DOCUMENT_BYTES_MAX
from ledger.types import Hash, Identifier, Natural

FIELDS_MAX = 256
"""Limit of the fields of one dataset."""

CO_APPROVERS_MAX = 8
"""Limit of the departments that approve grants in addition to the publisher."""

ORIGINS_MAX = 2
"""Limit of the grants from which one dataset is derived."""

DERIVATIONS_MAX = 2
"""Limit of the times that data may be shared onward, one derived dataset after another."""

PEOPLES_USES = "uses-of-data"
"""Name of the dataset by which a department shows people the uses of their data."""

ABOUT_PERSONS = ("personal", "sensitive")
"""Classifications of data about persons.

The dataset's description must name the field that identifies them.
"""

SUBJECT_TYPES = ("text", "integer")
"""Types of a field that identifies data subjects: each value is written in one way only.

So everybody has one identifier, and one tag (`contracts.subjects`).
"""

FieldName = Annotated[str, Meta(pattern=r"\A[a-z][a-z0-9_]{0,62}\Z")]
"""The name of a field of a dataset."""

FieldType = Literal["text", "integer", "decimal", "date", "boolean", "timestamp"]
Sharing = Literal["open", "conditional", "closed"]
Carried = Literal["nodes", "elsewhere"]
Words = Annotated[str, Meta(max_length=2000)]


class Field(Format, frozen=True):
    """One field of a dataset. Decimals and times travel as text.

    name: no other field has it. meaning: in words.
    """

    name: FieldName
    type: FieldType
    meaning: Words


class Description(Format, frozen=True):
    """A dataset's description, the document of its record.

    subject_field: the field that identifies the person or thing that a row is about, a text or an
    integer; None if there is none, which is not allowed for data about persons.
    """

    title: Annotated[str, Meta(min_length=1, max_length=200)]
    description: Words
    fields: Annotated[tuple[Field, ...], Meta(min_length=1, max_length=FIELDS_MAX)]
    subject_field: FieldName | None


class DatasetOffer(Format, frozen=True):
    """Body of `dataset.publish` and `dataset.change`, with a Description as document.

    The author is the publisher.

    name: the publisher's only dataset of that name, for ever. classification: how sensitive;
    `sensitive` is data about persons that deserves more protection, as on health. sharing: `open`
    to every member on request, `conditional` on the publisher's decision, `closed` to all.
    authoritative: whether this is the source that others copy. co_approvers: departments that have
    to approve each grant in addition to the publisher, say a data protection office; sorted, no
    repeats. derived_from: grants under which the publisher got the data, and which allow onward
    sharing; sorted, no repeats, never changed. Derived data is shared only while these grants
    stand. carried: `elsewhere` if the publisher delivers the data by an exchange of its own; its
    receipts then come in bulk; never changed.
    """

    name: Identifier
    classification: Literal["public", "internal", "personal", "sensitive"]
    sharing: Sharing
    authoritative: bool
    co_approvers: Annotated[tuple[Identifier, ...], Meta(max_length=CO_APPROVERS_MAX)] = ()
    derived_from: Annotated[tuple[Hash, ...], Meta(max_length=ORIGINS_MAX)] = ()
    carried: Carried = "nodes"


class DatasetWithdraw(Format, frozen=True):
    """Body of `dataset.withdraw`. The author is the publisher."""

    name: Identifier
    reason: Annotated[str, Meta(min_length=1, max_length=500)]


class Dataset(Format, frozen=True):
    """A dataset in the state.

    title, fields, subject_field: of its description. document: SHA-256 of its description. version:
    1, then one more with each change. derivations: 0 at a source, one more than at its origins if
    derived.
    """

    publisher: Identifier
    offer: DatasetOffer
    title: str
    fields: tuple[tuple[FieldName, FieldType], ...]
    subject_field: FieldName | None
    document: Hash
    version: Natural
    status: Literal["offered", "withdrawn"]
    changed_height: Natural
    derivations: Natural

    @property
    def needs_tags(self) -> bool:
        """True if receipts have to tag its data subjects: it names some, and nodes carry it."""
        return self.subject_field is not None and self.offer.carried == "nodes"


_DESCRIPTION: Decoder[Description] = Decoder(
    Description, what="dataset description", bytes_max=DOCUMENT_BYTES_MAX
)
_DATASET: Decoder[Dataset] = Decoder(
    Dataset, what="dataset", bytes_max=DOCUMENT_BYTES_MAX, remembered=64
)


def parse_description(document: bytes) -> Description:
    """Read a description from its document. Raises Malformed."""
    return _DESCRIPTION.decode(document)


def parse_dataset(value: bytes) -> Dataset:
    """Read a dataset from its state value. Raises Malformed."""
    return _DATASET.decode(value)


def dataset(view: View, publisher: str, name: str) -> Dataset | None:
    """Return a dataset, withdrawn or not, or None if it never existed."""
    return read(view, dataset_key(publisher, name), _DATASET)


# Queries: an app's conditions on a dataset's fields, in JSON.
#
# An exchange's receipt has a commitment to its query. So an auditor who is shown the query reads
# the same conditions as the provider's node did: the same rows, and the same data subjects.

CONDITIONS_MAX = 16
"""Limit of the conditions in one query."""

VALUES_MAX = 1_000
"""Limit of the values in one `in` condition."""

DECIMAL_DIGITS_MAX = 1_000
"""Limit of a decimal's digits on either side of its point.

Written out, "1e300000000" has 300 MB.
"""

Operator = Literal["=", "<", "<=", ">", ">=", "in"]
Value = str | int | bool | None

INTEGER = re.compile("0|-?[1-9][0-9]{0,18}")

PARTS = ("where", "all", "limit", "offset")
"""The parts of a query."""

OPERATORS: tuple[Operator, ...] = ("=", "<", "<=", ">", ">=", "in")


class QueryRefused(Exception):
    """An error: the query has an unknown field or operator or a wrong type, or matches too much."""

    remedy = "Correct or narrow the query."


class SourceField(NamedTuple):
    """A field of a dataset. Decimals, dates and timestamps travel as text.

    is_subject: whether its values identify the persons that the dataset is about.
    """

    name: str
    type: str
    is_subject: bool = False


class Condition(NamedTuple):
    """One condition. All conditions of a query must hold. value: a tuple for the operator `in`."""

    field: SourceField
    operator: Operator
    value: Any


@dataclass(frozen=True, slots=True)
class Query:
    """A selection of rows.

    limit: the most rows to return, None for all. offset: matching rows to skip first, None if the
    query does not say. everything: True if it asks for rows without conditions ("all"). has_where:
    True if it has the part "where", even if that is empty. published: all fields of the dataset,
    none if they are unknown.
    """

    conditions: tuple[Condition, ...] = ()
    limit: int | None = None
    offset: int | None = None
    everything: bool = False
    has_where: bool = False
    published: tuple[SourceField, ...] = ()


def parse_query(
    text: bytes, filterable: Sequence[SourceField], *, published: Sequence[SourceField] = ()
) -> Query:
    """Read a query: {"where": {field: value or {operator: value}}, "limit", "offset"}.

    "all": true may stand in place of "where". filterable: fields that conditions may use.
    published: all fields of the dataset. The query keeps them. Raises QueryRefused.
    """
    try:
        content = json.loads(text.decode())
    except (ValueError, RecursionError) as error:
        raise QueryRefused(f"the query is not JSON: {error}") from None
    if not isinstance(content, dict):
        raise QueryRefused("the query is not a JSON object")
    for key in content:
        if key not in PARTS:
            raise QueryRefused(f"unknown part {key!r} of the query; known are {', '.join(PARTS)}")
    limit = content.get("limit")
    if limit is not None and (type(limit) is not int or limit < 1):
        raise QueryRefused("limit is not a positive integer")
    offset = content.get("offset")
    if offset is not None and (type(offset) is not int or not 0 <= offset < 2**53):
        raise QueryRefused("offset is not 0 or a positive integer")
    where = content.get("where", {})
    if not isinstance(where, dict):
        raise QueryRefused("where is not a JSON object")
    known = {field.name: field for field in filterable}
    conditions: list[Condition] = []
    for name, wanted in where.items():
        if name not in known and any(name == field.name for field in published):
            raise QueryRefused(
                f"the grant does not name the field {name!r}, so no condition may use it; "
                f"it names {', '.join(known)}"
            )
        if name not in known:
            raise QueryRefused(f"unknown field {name!r}{_nearest(name, known)}")
        tests = wanted if isinstance(wanted, dict) else {"=": wanted}
        if not tests:
            raise QueryRefused(f"{name}: a condition needs an operator")
        conditions += [_condition(known[name], *test) for test in tests.items()]
    if len(conditions) > CONDITIONS_MAX:
        raise QueryRefused(f"{len(conditions)} conditions, at most {CONDITIONS_MAX} allowed")
    everything = content.get("all", False)
    if not isinstance(everything, bool):
        raise QueryRefused("all is neither true nor false")
    if everything and conditions:
        raise QueryRefused('"all": true takes no conditions: leave it out, or where')
    return Query(tuple(conditions), limit, offset, everything, "where" in content, tuple(published))


def _condition(field: SourceField, operator: str, value: object) -> Condition:
    if operator not in OPERATORS:
        raise QueryRefused(f"unknown operator {operator!r}; known are {', '.join(OPERATORS)}")
    if operator == "in":
        if not isinstance(value, list) or not 1 <= len(value) <= VALUES_MAX:
            raise QueryRefused(f"{field.name}: in needs a list of 1 to {VALUES_MAX} values")
        return Condition(field, "in", tuple(_typed(field, each) for each in value))
    return Condition(field, cast("Operator", operator), _typed(field, value))


_EXAMPLES = {
    "decimal": "1234.5",
    "date": "2024-01-31",
    "timestamp": "2024-01-31T09:30:00Z",
}
"""A value of each type that travels as text."""


def _typed(field: SourceField, value: object) -> Value:
    """Return a query's value in its canonical form. Raises QueryRefused."""
    right = {"integer": int, "boolean": bool}.get(field.type, str)
    if type(value) is not right:
        shown = "null" if value is None else repr(value)
        raise QueryRefused(f"{field.name} is {field.type}; {shown} is not{_spelled(field, value)}")
    try:
        return canonical(field, cast("str | int | bool", value))
    except ValueError as error:
        raise QueryRefused(f"{field.name}: {error}") from None


def _spelled(field: SourceField, value: object) -> str:
    """Suggest the right form for a number of the wrong type."""
    if field.type in ("text", "decimal") and type(value) in (int, float):
        return f': write "{value}"'
    if field.type == "integer" and isinstance(value, str) and INTEGER.fullmatch(value):
        return f": write {value} without quotes"
    return ": write true or false" if field.type == "boolean" else ""


def canonical(field: SourceField, value: str | int | bool) -> str | int | bool:
    """Return the canonical form of a value of this field. Raises ValueError, without the value.

    text: NFC, no NUL, no surrogates. integer: 64 bits. decimal: as given, without an exponent, at
    most DECIMAL_DIGITS_MAX digits on either side of its point. date: YYYY-MM-DD. timestamp: ISO
    8601 with T, in UTC if it has an offset.
    """
    if isinstance(value, bool):
        return value
    if isinstance(value, int):
        if not -(2**63) <= value < 2**63:
            raise ValueError("the integer has more than 64 bits")
        return value
    if re.search("[\x00\ud800-\udfff]", value):
        raise ValueError("the text holds NUL or half a character")
    if has_long_marks(value):
        raise ValueError(f"more than {MARKS_MAX} combining marks follow each other")
    if field.type == "text":
        return unicodedata.normalize("NFC", value)
    try:
        native = to_native(field, value)
    except (ValueError, ArithmeticError):
        raise ValueError(f"the text is no {field.type} like {_EXAMPLES[field.type]}") from None
    return f"{native:f}" if isinstance(native, Decimal) else str(native.isoformat())


def to_native(field: SourceField, value: str) -> Any:
    """Convert a decimal, date or timestamp to Python's type.

    Raises ValueError or ArithmeticError.
    """
    if field.type == "decimal":
        number = Decimal(value.strip())
        if not number.is_finite():
            raise ValueError("not finite")
        exponent = cast("int", number.as_tuple().exponent)
        if number.adjusted() >= DECIMAL_DIGITS_MAX or exponent < -DECIMAL_DIGITS_MAX:
            raise ValueError("too many digits")
        return number
    if field.type == "date":
        return date.fromisoformat(value)
    moment = datetime.fromisoformat(value)
    return moment if moment.tzinfo is None else moment.astimezone(UTC)


def named_subjects(query: Query, subject_field: str | None) -> frozenset[str] | None:
    """Return the identifiers of the data subjects that a query names, or None if it names none.

    All conditions of a query must hold, so the first that names subjects is enough.
    """
    for condition in query.conditions:
        if condition.field.name == subject_field:
            if condition.operator == "=":
                return frozenset([str(condition.value)])
            if condition.operator == "in":
                return frozenset(str(value) for value in condition.value)
    return None


def _nearest(name: str, known: Iterable[str]) -> str:
    near = difflib.get_close_matches(name, list(known), n=1)
    return f"; did you mean {near[0]}?" if near else f"; known are: {', '.join(known)}"
