"""The catalogue: datasets, their fields and sharing terms, and queries on them.

This module defines the formats and lookups. `contracts.dataset_lifecycle` has the contracts that
create and change datasets.
"""

import difflib
import json
import re
import unicodedata
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, cast, get_args

from msgspec import Meta

from contracts.calendars import DAY_MS
from contracts.services import OPERATIONS_MAX, Service
from contracts.state import View, dataset_key, read
from ledger.codec import Decoder, Format, has_long_marks
from ledger.records import DOCUMENT_BYTES_MAX
from ledger.translations import TextTranslations, Translations, check_order
from ledger.types import Hash, Identifier, Natural

FIELDS_MAX = 256
"""Maximum number of fields in a table, and in a grant."""

REMOVED_FIELDS_MAX = 256
"""Maximum number of fields that can be removed from a table. Further removals are refused."""

FIELD_TITLE_LENGTH_MAX = 200
"""Maximum length of a field's title, in characters."""

CO_APPROVERS_MAX = 8
"""Maximum number of departments that approve grants in addition to the publisher."""

ORIGINS_MAX = 2
"""Maximum number of grants that a dataset can be derived from."""

DERIVATIONS_MAX = 2
"""Maximum length of a chain of derived datasets (onward sharing)."""

RETENTION_DEFAULT_MS = 1_096 * DAY_MS
"""The retention of a dataset that declares none: three years."""

RETENTION_MAX_MS = 36_525 * DAY_MS
"""The longest retention: 100 years."""

ACCESS_LOG_DATASET = "access-log"
"""Reserved name of the built-in dataset through which a department serves access logs.

Nodes read no source for it. They release only the log of a person who has signed in at the portal.
"""

PERSONAL_CLASSIFICATIONS = ("personal", "sensitive")
"""Classifications of personal data. Such a dataset must declare a subject field."""

CHANGE_TYPES = ("date", "timestamp", "integer")
"""Allowed types of a change column."""

FieldName = Annotated[str, Meta(pattern=r"\A[a-z][a-z0-9_]{0,62}\Z")]
"""The name of a dataset field."""

FieldType = Literal["text", "integer", "decimal", "date", "boolean", "timestamp"]
ServiceFieldType = Literal["operation"]
Sharing = Literal["open", "conditional", "closed"]
Delivery = Literal["nodes", "external"]
FreeText = Annotated[str, Meta(max_length=2000)]

AccessMode = Literal["lookup", "search", "export", "call"]
"""What a grant allows (`contracts.access_modes`). `call` is the only mode of a service."""

ReceiptMode = Literal["lookup", "search", "export", "read", "write"]
"""What an exchange was: a query of a table in one of its modes, or a call that reads or writes."""

SubjectKind = Literal["resident", "local"]
"""What a subject field holds: the consortium's resident number (`contracts.resident_number`), or
another number, such as that of a patient, a vehicle or a company."""

SubjectKinds = Annotated[tuple[tuple[FieldName, SubjectKind], ...], Meta(max_length=FIELDS_MAX)]


def normalize_text(text: str, form: Literal["NFC", "NFD", "NFKD"] = "NFC") -> str:
    """Return the form in which a value is compared. The value itself is released unchanged.

    Text with a long run of combining marks stays as it is, because sorting them takes O(n²) time.
    """
    return text if has_long_marks(text) else unicodedata.normalize(form, text)


class Field(Format, frozen=True):
    """A field of a dataset. Decimals, dates and timestamps are transmitted as strings.

    Attributes:
        name: Unique within the dataset.
        meaning: A human-readable description.
        about: The subject field of the person whom this field is about, or None for the primary
            subject. A field that is about itself, such as `spouse`, is a further subject field.
        title: The name that people see, in any script, such as the heading of the source's column.
            If it is empty, they see `name`.
        translations: Of the title.
    """

    name: FieldName
    type: FieldType | ServiceFieldType
    meaning: FreeText
    about: FieldName | None = None
    title: Annotated[str, Meta(max_length=FIELD_TITLE_LENGTH_MAX)] = ""
    translations: Translations = ()
    meaning_translations: TextTranslations = ()

    def __post_init__(self) -> None:
        """Reject translations that are not in canonical order."""
        check_order(self.translations, self.meaning_translations)

    @property
    def label(self) -> str:
        """The title followed by the name in parentheses, or the name if there is no title."""
        return f"{self.title} ({self.name})" if self.title else self.name


class Description(Format, frozen=True):
    """A dataset's description, attached to its record as the document.

    Attributes:
        subject_field: The text field that identifies the person or entity that a row is about
            (the primary subject), or None. Required for personal data.
        subject_kinds: Each subject field with its kind, sorted by name. A kind never changes.
        change_field: The change column: a date, timestamp or integer field that increases whenever
            a row is inserted or updated, or None. It enables incremental exports (`since`). It can
            be declared in a later version, and is immutable from then on.
        service: The interface of a service (`contracts.services`), or None for a table. A service's
            `subject_field` only names its identifiers, and is not among its fields.
        translations: Of the title.
        nested_fields: The fields of a table about people that contain lists or objects as text,
            which can describe other persons. Sorted and unique.
        accepted_malformed: How many cells of its subject fields the steward has accepted although
            they are malformed. The provider's nodes raise an alarm if they count more.
    """

    title: Annotated[str, Meta(min_length=1, max_length=200)]
    description: FreeText
    fields: Annotated[tuple[Field, ...], Meta(min_length=1, max_length=OPERATIONS_MAX)]
    subject_field: FieldName | None
    subject_kinds: SubjectKinds = ()
    change_field: FieldName | None = None
    service: Service | None = None
    translations: Translations = ()
    description_translations: TextTranslations = ()
    nested_fields: Annotated[tuple[FieldName, ...], Meta(max_length=FIELDS_MAX)] = ()
    accepted_malformed: Natural = 0

    def __post_init__(self) -> None:
        """Reject translations that are not in canonical order."""
        check_order(self.translations, self.description_translations)

    @property
    def fields_by_name(self) -> dict[str, Field]:
        """The fields by name, in order."""
        return {field.name: field for field in self.fields}

    @property
    def about(self) -> tuple[tuple[str, str], ...]:
        """Each field that is not about the primary subject, with its subject field."""
        return tuple(
            (field.name, field.about)
            for field in self.fields
            if field.about is not None and field.about != self.subject_field
        )


class DatasetOffer(Format, frozen=True):
    """Body of `dataset.publish` and `dataset.change`, with a Description as the document.

    The author is the publisher.

    Attributes:
        name: Unique per publisher, and never reused.
        classification: The sensitivity of the data. `sensitive` is personal data that needs extra
            protection, such as health data.
        sharing: `open` to every member on request, `conditional` on the publisher's decision, or
            `closed` to all.
        authoritative: Whether this is the system of record that others copy.
        co_approvers: Departments that must approve each grant in addition to the publisher, such as
            a data protection office. Sorted and unique.
        derived_from: The grants under which the publisher obtained the data. They must allow onward
            sharing, and the derived data is shared only while they are valid. Sorted, unique and
            immutable.
        delivery: `nodes` if the nodes deliver the data, or `external` if the publisher uses its own
            exchange system and reports the exchanges. Immutable.
        retention_ms: How long receipts can be linked to people after the end of their period
            (`contracts.retention`). A shorter value applies only to periods that start later.
    """

    name: Identifier
    classification: Literal["public", "internal", "personal", "sensitive"]
    sharing: Sharing
    authoritative: bool
    co_approvers: Annotated[tuple[Identifier, ...], Meta(max_length=CO_APPROVERS_MAX)] = ()
    derived_from: Annotated[tuple[Hash, ...], Meta(max_length=ORIGINS_MAX)] = ()
    delivery: Delivery = "nodes"
    retention_ms: Annotated[int, Meta(ge=0, le=RETENTION_MAX_MS)] = RETENTION_DEFAULT_MS


class DatasetWithdraw(Format, frozen=True):
    """Body of `dataset.withdraw`. The author is the publisher."""

    name: Identifier
    reason: Annotated[str, Meta(min_length=1, max_length=500)]


class RemovedField(Format, frozen=True):
    """A field that a table no longer has. Its name is never used again.

    Attributes:
        about: Its subject field, or None for the primary subject.
        document: SHA-256 of the last description that had it, which gives its title.
    """

    name: FieldName
    about: FieldName | None
    document: Hash


class Dataset(Format, frozen=True):
    """A dataset as stored in the state.

    Attributes:
        title: Copied from the description.
        fields: Names and types, copied from the description.
        subject_field: Copied from the description.
        document: SHA-256 of the description.
        version: Starts at 1 and increases with each change.
        derivations: 0 for original data, otherwise one more than the highest among its origins.
        about: Each field that is not about the primary subject, with its subject field.
        subject_kinds: Copied from the description.
        change_field: Copied from the description.
        pinned: Each field whose definition a requested, approved or suspended grant relies on, with
            the number of such grants, sorted. These are the fields in row filters, and operations.
        service: Copied from the description.
        earlier_retentions: For each time that the retention was shortened, the end of the period
            in Unix time, and the retention in milliseconds that applies to receipts before then.
        translations: Of the title. Copied from the description.
        nested_since: Each of the description's `nested_fields`, with the height at which it was
            declared as such, or 0 if it has been nested since it was first published.
        in_use: Each field of a table that a requested, approved or suspended grant names or filters
            on, with the number of such grants, sorted. These fields cannot be removed.
        removed: The fields that have been removed, oldest first.
    """

    publisher: Identifier
    offer: DatasetOffer
    title: str
    fields: tuple[tuple[FieldName, FieldType | ServiceFieldType], ...]
    subject_field: FieldName | None
    document: Hash
    version: Natural
    status: Literal["offered", "withdrawn"]
    changed_height: Natural
    derivations: Natural
    about: tuple[tuple[FieldName, FieldName], ...] = ()
    subject_kinds: SubjectKinds = ()
    change_field: FieldName | None = None
    pinned: tuple[tuple[FieldName, Natural], ...] = ()
    service: Service | None = None
    earlier_retentions: tuple[tuple[Natural, Natural], ...] = ()
    translations: Translations = ()
    nested_since: tuple[tuple[FieldName, Natural], ...] = ()
    in_use: tuple[tuple[FieldName, Natural], ...] = ()
    removed: Annotated[tuple[RemovedField, ...], Meta(max_length=REMOVED_FIELDS_MAX)] = ()

    @property
    def removed_names(self) -> tuple[str, ...]:
        """The names of the removed fields."""
        return tuple(field.name for field in self.removed)

    @property
    def permanent_fields(self) -> tuple[str, ...]:
        """The fields that can never be removed: subject fields, change column and operations."""
        if self.service is not None:
            return tuple(name for name, _ in self.fields)
        return tuple(filter(None, (*self.subject_fields, self.change_field)))

    @property
    def nested_fields(self) -> tuple[str, ...]:
        """The fields that contain lists or objects as text."""
        return tuple(name for name, _ in self.nested_since)

    @property
    def is_personal(self) -> bool:
        """Whether the dataset is classified as personal or sensitive."""
        return self.offer.classification in PERSONAL_CLASSIFICATIONS

    @property
    def is_about_people(self) -> bool:
        """Whether the dataset is classified as personal or, whatever its class, names persons."""
        return self.is_personal or self.subject_field is not None

    @property
    def is_access_log(self) -> bool:
        """Whether this is the built-in dataset that serves My data."""
        return self.offer.name == ACCESS_LOG_DATASET

    @property
    def subject_fields(self) -> tuple[str, ...]:
        """All fields that identify a data subject, the primary one first."""
        return tuple(dict.fromkeys(filter(None, (self.subject_field, *dict(self.about).values()))))

    @property
    def needs_tags(self) -> bool:
        """Whether receipts need subject tags: it has a subject field and nodes deliver it."""
        return self.subject_field is not None and self.offer.delivery == "nodes"


class DatasetVersion(Format, frozen=True):
    """An item in the list of a dataset's versions, from which consumers learn what has changed.

    Attributes:
        time_ms: The block time.
        document: SHA-256 of the description.
    """

    time_ms: Natural
    offer: DatasetOffer
    document: Hash


DATASET_VERSION: Decoder[DatasetVersion] = Decoder(
    DatasetVersion, what="dataset version", bytes_max=4096
)
_DESCRIPTION: Decoder[Description] = Decoder(
    Description, what="dataset description", bytes_max=DOCUMENT_BYTES_MAX
)
_DATASET: Decoder[Dataset] = Decoder(
    Dataset, what="dataset", bytes_max=2 * DOCUMENT_BYTES_MAX, cache_bytes=16 * DOCUMENT_BYTES_MAX
)
"""A service's state value can be larger than its description, because `pinned` repeats names."""


def parse_description(document: bytes) -> Description:
    """Parse a description document. Raises Malformed if it is invalid."""
    return _DESCRIPTION.decode(document)


def reread_description(document: bytes) -> Description:
    """Decode, without validation, a description that is on the ledger."""
    return _DESCRIPTION.reread(document)


def parse_dataset(value: bytes) -> Dataset:
    """Decode a dataset's state value. Raises Malformed if it is invalid."""
    return _DATASET.decode(value)


def get_dataset(view: View, publisher: str, name: str) -> Dataset | None:
    """Return a dataset, even if it is withdrawn, or None if it was never published."""
    return read(view, dataset_key(publisher, name), _DATASET)


# Queries: JSON conditions on a dataset's fields, written by an application.
#
# A receipt contains a commitment to the query. An auditor who is given the query parses it with the
# same code as the provider's node, and so arrives at the same rows and the same data subjects.

CONDITIONS_MAX = 16
"""Maximum number of conditions in a query."""

VALUES_MAX = 1_000
"""Maximum number of values in an `in` condition."""

DECIMAL_DIGITS_MAX = 1_000
"""Maximum number of digits on either side of the decimal point.

Without a limit, "1e300000000" would expand to 300 MB.
"""

Operator = Literal["=", "<", "<=", ">", ">=", "in"]
Value = str | int | bool | None

INTEGER = re.compile("0|-?[1-9][0-9]{0,18}")

FileFormat = Literal["parquet", "csv"]

QUERY_KEYS = ("where", "all", "since", "limit", "format")
"""The top-level keys allowed in a query."""

OPERATORS: tuple[Operator, ...] = ("=", "<", "<=", ">", ">=", "in")

TEXT_RANGE_ERROR = (
    "%(field)s is text, which has no order, so use = or in. If it holds numbers or dates, the "
    "provider must give it that type: `concordat dataset add` has --type, --null-values, "
    '--decimal-sign and --dates. For a published dataset, see "Correct a field\'s type" in '
    "docs/reference/grants.md"
)
"""Why a query or row filter is refused. As text, 9000 would be greater than 150000."""

NULL_RANGE_ERROR = "null has no order, so test %(field)s for null with = or in"


class QueryRefused(Exception):
    """The query has an unknown field or operator or a wrong type, or its result is too large."""

    remedy = "Correct or narrow the query."


class SourceField(NamedTuple):
    """A dataset field as used in queries. Decimals, dates and timestamps are strings.

    Attributes:
        subject_kind: None unless the field's values identify data subjects.
        patterns: Those of the resident number, if the field holds it.
        is_change_field: Whether the field is the dataset's change column.
        spelling: That of a service. A table's spelling is a setting of its source instead.
    """

    name: str
    type: str
    subject_kind: SubjectKind | None = None
    patterns: tuple[str, ...] = ()
    is_change_field: bool = False
    spelling: str = ""

    @property
    def is_subject(self) -> bool:
        """Whether the field's values identify data subjects."""
        return self.subject_kind is not None


def to_identifier(field: SourceField, number: str) -> str:
    """Return what tags and consents use for a number in its official spelling.

    A local number gets its field's name as a prefix, so that patient 1001 is not resident 1001.
    """
    return number if field.subject_kind == "resident" else f"{field.name}:{number}"


def get_subject_fields(
    dataset: Dataset | Description, patterns: tuple[str, ...] = ()
) -> dict[str, SourceField]:
    """Return the subject fields of a table or service by name. See `source_fields`."""
    spelling = dataset.service.spelling if dataset.service else ""
    return {
        name: SourceField(
            name, "text", kind, patterns if kind == "resident" else (), spelling=spelling
        )
        for name, kind in dataset.subject_kinds
    }


def source_fields(
    dataset: Dataset | Description, patterns: tuple[str, ...] = ()
) -> tuple[SourceField, ...]:
    """Return all fields of a dataset for use in queries, in order.

    Args:
        patterns: Those of the resident number. Reading a source needs them, parsing a query not.
    """
    subjects = get_subject_fields(dataset, patterns)
    if isinstance(dataset, Description):
        types = {field.name: field.type for field in dataset.fields}
    else:
        types = dict(dataset.fields)
    return tuple(
        subjects.get(name) or SourceField(name, kind, is_change_field=name == dataset.change_field)
        for name, kind in types.items()
    )


def has_resident_subject(dataset: Dataset | Description) -> bool:
    """Return True if the dataset's primary subject field holds the resident number."""
    return (dataset.subject_field, "resident") in dataset.subject_kinds


class Condition(NamedTuple):
    """One condition of a query. Conditions are combined with AND.

    Attributes:
        operator: Only `=` or `in` if the field is text.
        value: A tuple if the operator is `in`, otherwise a single value. Text is in the form of
            `normalize_text`. None, which only `=` and `in` take, matches null.
    """

    field: SourceField
    operator: Operator
    value: Any

    @property
    def operands(self) -> tuple[Any, ...]:
        """The values, as a tuple whatever the operator."""
        return tuple(self.value) if self.operator == "in" else (self.value,)

    @property
    def tests_null(self) -> bool:
        """Whether null satisfies the condition. Never true for a subject field."""
        return None in self.operands

    def without_null(self) -> Condition:
        """Return the condition for the values other than null. It may have no operands."""
        if not self.tests_null:
            return self
        return Condition(self.field, "in", tuple(v for v in self.operands if v is not None))


@dataclass(frozen=True, slots=True)
class Query:
    """A parsed query that selects rows.

    Attributes:
        limit: Maximum number of rows to return, or None for all.
        select_all: Whether the query explicitly requests all rows ("all"). Its only possible
            condition is then the one that "since" stands for.
        has_where: Whether the query has a "where" key, even an empty one.
        published: All fields of the dataset, or empty if they are unknown.
        file_format: The format of an export ("format"), or None if the query asks for rows.
        spellings: The operands that `normalize_text` has changed, as they were written.
        row_filter: The grant's conditions, which the provider adds. A row outside them must not
            cause an error. Only those that are also in `conditions` select rows.
        accepted_malformed: That of the dataset's description, which the provider adds.
        sorted_rows_max: If the provider sets it, a source sorts the rows that may match by the
            fields that it reads, and examines at most this many.
    """

    conditions: tuple[Condition, ...] = ()
    limit: int | None = None
    select_all: bool = False
    has_where: bool = False
    published: tuple[SourceField, ...] = ()
    file_format: FileFormat | None = None
    spellings: tuple[str, ...] = ()
    row_filter: tuple[Condition, ...] = ()
    accepted_malformed: int = 0
    sorted_rows_max: int | None = None


def parse_query(
    text: bytes, filterable: Sequence[SourceField], *, published: Sequence[SourceField] = ()
) -> Query:
    """Parse a query: {"where": {field: value or {operator: value}}, "limit"}.

    "all": true may be given instead of "where". With it, "since" selects the rows whose change
    column is at least that value.
    With "all" and "format", the query requests an export to a file instead of rows.

    Args:
        filterable: The fields that conditions may use.
        published: All fields of the dataset, stored in the result.

    Raises:
        QueryRefused: The query is invalid.
    """
    try:
        content = json.loads(text.decode())
    except (ValueError, RecursionError) as error:
        raise QueryRefused(f"the query is not JSON: {error}") from None
    if not isinstance(content, dict):
        raise QueryRefused("the query is not a JSON object")
    if "offset" in content:
        raise QueryRefused(
            "offset is not supported, because paging loses rows when the table changes; request an "
            "export (POST /v1/exports) to copy a large table"
        )
    for key in content:
        if key not in QUERY_KEYS:
            raise QueryRefused(
                f"unknown key {key!r} in the query; expected one of {', '.join(QUERY_KEYS)}"
            )
    limit = content.get("limit")
    if limit is not None and (type(limit) is not int or limit < 1):
        raise QueryRefused("limit is not a positive integer")
    where = content.get("where", {})
    if not isinstance(where, dict):
        raise QueryRefused("where is not a JSON object")
    fields_by_name = {field.name: field for field in filterable}
    conditions: list[Condition] = []
    for name, operand in where.items():
        if name not in fields_by_name and any(name == field.name for field in published):
            raise QueryRefused(
                f"the grant does not include the field {name!r}, so no condition may use it; it "
                f"includes {', '.join(fields_by_name)}"
            )
        if name not in fields_by_name:
            raise QueryRefused(f"unknown field {name!r}{_suggest_field(name, fields_by_name)}")
        comparisons = operand if isinstance(operand, dict) else {"=": operand}
        if not comparisons:
            raise QueryRefused(f"{name}: a condition needs an operator")
        conditions += [
            _parse_condition(fields_by_name[name], *comparison)
            for comparison in comparisons.items()
        ]
    if len(conditions) > CONDITIONS_MAX:
        raise QueryRefused(f"{len(conditions)} conditions, at most {CONDITIONS_MAX} allowed")
    select_all = content.get("all", False)
    if not isinstance(select_all, bool):
        raise QueryRefused("all must be true or false")
    if select_all and conditions:
        raise QueryRefused(
            '"all": true cannot be combined with conditions: remove either all or where'
        )
    if content.get("since") is not None:
        if not select_all:
            raise QueryRefused('since applies only to exports, which have "all": true')
        conditions.append(_parse_since(content["since"], filterable, published))
    query = Query(tuple(conditions), limit, select_all, "where" in content, tuple(published))
    return replace(query, file_format=_parse_format(content), spellings=_find_spellings(where))


def _find_spellings(operand: object) -> tuple[str, ...]:
    if isinstance(operand, dict | list):
        parts = operand.values() if isinstance(operand, dict) else operand
        return tuple(text for part in parts for text in _find_spellings(part))
    return (operand,) if isinstance(operand, str) and normalize_text(operand) != operand else ()


def _parse_format(content: dict[str, Any]) -> FileFormat | None:
    if "format" not in content:
        return None
    if content["format"] not in get_args(FileFormat):
        raise QueryRefused(f"format must be {' or '.join(get_args(FileFormat))}")
    if content.get("all") is not True or "limit" in content:
        raise QueryRefused('an export has all rows: send "format" with "all": true and no limit')
    return cast("FileFormat", content["format"])


def _parse_since(
    value: object, filterable: Sequence[SourceField], published: Sequence[SourceField]
) -> Condition:
    field = next((each for each in (*filterable, *published) if each.is_change_field), None)
    if field is None:
        raise QueryRefused(
            "since needs a change column, and the dataset declares none; export all rows, or ask "
            "the publisher to declare change_field"
        )
    if field not in filterable:
        raise QueryRefused(
            f"since needs the field {field.name!r}, which the grant does not include; export all "
            "rows, or request an amendment that adds the field"
        )
    try:
        return _parse_condition(field, ">=", value)
    except QueryRefused as error:
        raise QueryRefused(f"invalid since: {error}") from None


def _parse_condition(field: SourceField, operator: str, value: object) -> Condition:
    if operator not in OPERATORS:
        raise QueryRefused(f"unknown operator {operator!r}; expected one of {', '.join(OPERATORS)}")
    if operator == "in":
        if not isinstance(value, list) or not 1 <= len(value) <= VALUES_MAX:
            raise QueryRefused(f"{field.name}: in needs a list of 1 to {VALUES_MAX} values")
        return Condition(field, "in", tuple(_parse_value(field, item) for item in value))
    if operator != "=" and value is None:
        raise QueryRefused(NULL_RANGE_ERROR % {"field": field.name})
    if operator != "=" and field.type == "text":
        raise QueryRefused(TEXT_RANGE_ERROR % {"field": field.name})
    return Condition(field, cast("Operator", operator), _parse_value(field, value))


_EXAMPLES = {
    "decimal": "1234.5",
    "date": "2024-01-31",
    "timestamp": "2024-01-31T09:30:00Z",
}
"""An example value for each type that is transmitted as a string."""


def _parse_value(field: SourceField, value: object) -> Value:
    """Check the type of a query value and return its canonical form, or raise QueryRefused."""
    if value is None and field.is_subject:
        raise QueryRefused(f"{field.name} is an identifier, so it cannot be null; give a value")
    if value is None:
        return None
    expected_type = {"integer": int, "boolean": bool}.get(field.type, str)
    if type(value) is not expected_type:
        raise QueryRefused(
            f"{field.name} is {field.type}; {value!r} is not{_type_hint(field, value)}"
        )
    if isinstance(value, str):
        value = normalize_text(value)
    try:
        return canonicalize(field, cast("str | int | bool", value))
    except ValueError as error:
        raise QueryRefused(f"{field.name}: {error}") from None


def _type_hint(field: SourceField, value: object) -> str:
    """Suggest how to write a value that has the wrong JSON type."""
    if field.is_subject:
        return ": write the identifier as a string, with any leading zeros"
    if field.type in ("text", "decimal") and type(value) in (int, float):
        return f': write "{value}"'
    if field.type == "integer" and isinstance(value, str) and INTEGER.fullmatch(value):
        return f": write {value} without quotes"
    return ": write true or false" if field.type == "boolean" else ""


_HOUR_24 = re.compile(r"\d{4}-?(\d\d-?\d\d|W\d\d(-?\d)?).24", re.DOTALL)
"""Python reads 24:00 as the next day, but exports refuse it, and lookups must agree with them."""


def canonicalize(field: SourceField, value: str | int | bool) -> str | int | bool:
    """Return the canonical form of a field value.

    - text: unchanged.
    - integer: signed, 64 bits.
    - decimal: as given but without an exponent, with at most DECIMAL_DIGITS_MAX digits on either
      side of the point.
    - date: YYYY-MM-DD.
    - timestamp: ISO 8601 with T, converted to UTC if it has an offset.

    Raises:
        ValueError: The value is invalid. The message never contains the value.
    """
    if isinstance(value, bool):
        return value
    if isinstance(value, int):
        if not -(2**63) <= value < 2**63:
            raise ValueError("the integer has more than 64 bits")
        return value
    if re.search("[\ud800-\udfff]", value):
        raise ValueError("the text contains a lone surrogate")
    if field.type == "text":
        return value
    if "\0" in value:  # Python's parser of timestamps would ignore it
        raise ValueError(f"a {field.type} cannot contain NUL")
    try:
        native = to_native(field, value)
    except ValueError, ArithmeticError:
        raise ValueError(f"expected a {field.type} such as {_EXAMPLES[field.type]}") from None
    return f"{native:f}" if isinstance(native, Decimal) else str(native.isoformat())


def to_native(field: SourceField, value: str) -> Any:
    """Convert a decimal, date or timestamp string to the corresponding Python type.

    Raises ValueError or ArithmeticError if the string is invalid.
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
    timestamp = datetime.fromisoformat(value)
    if timestamp.hour == 0 and _HOUR_24.match(value):
        raise ValueError("the hour is 24")
    return timestamp if timestamp.tzinfo is None else timestamp.astimezone(UTC)


def _suggest_field(name: str, names: Iterable[str]) -> str:
    matches = difflib.get_close_matches(name, list(names), n=1)
    return f"; did you mean {matches[0]}?" if matches else f"; expected one of: {', '.join(names)}"
