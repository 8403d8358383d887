"""A grant request that sets every term, and a variant of it for each field."""

from collections.abc import Iterator
from typing import Any

from msgspec import Struct, inspect
from msgspec.structs import replace

from contracts.calendars import DAY_MS
from contracts.catalogue import DatasetOffer, Description, Field
from contracts.grants import DISCLOSURE_FIELDS, GrantRequest
from contracts.limits import Hours, Limits, Rate
from contracts.row_filters import RowCondition
from support.identifiers import resident

OFFER = DatasetOffer("residents", "personal", "conditional", True)
DESCRIPTION = Description(
    "Residents",
    "",
    (
        Field("id_number", "text", "who"),
        Field("age", "integer", "a number"),
        Field("children", "integer", "a number"),
    ),
    "id_number",
    resident("id_number"),
)
"""With `OFFER`, a dataset of `registry` that fits the request and its amendable variants."""

FIXED_FIELDS = ("provider", "dataset", "purpose", "legal_basis", *DISCLOSURE_FIELDS)
"""The fields that the contracts do not let an amendment change."""


def list_field_paths(struct: type[Struct]) -> list[str]:
    """Return the dotted path of every field that has no fields itself, such as `rate.window_ms`."""

    def walk(kind: inspect.Type, path: tuple[str, ...]) -> Iterator[str]:
        if isinstance(kind, inspect.StructType):
            for field in kind.fields:
                yield from walk(field.type, (*path, field.name))
        elif isinstance(kind, inspect.UnionType):
            for member in kind.types:
                yield from walk(member, path)
        elif isinstance(kind, inspect.VarTupleType):
            yield from walk(kind.item_type, path)
        elif not isinstance(kind, inspect.NoneType):
            yield ".".join(path)

    return list(dict.fromkeys(walk(inspect.type_info(struct), ())))


def replace_path[T](value: T, path: str, new: object) -> T:
    """Return a copy with one field replaced. A path through a tuple leads to its first item."""
    current: Any = value
    name, _, rest = path.partition(".")
    if isinstance(current, tuple):
        changed: Any = (replace_path(current[0], path, new), *current[1:])
    else:
        inner = replace_path(getattr(current, name), rest, new) if rest else new
        changed = replace(current, **{name: inner})
    return changed


FIELD_PATHS = list_field_paths(GrantRequest)
AMENDABLE_PATHS = [path for path in FIELD_PATHS if path not in FIXED_FIELDS]


def build_full_request(now_ms: int) -> GrantRequest:
    """Return a request in which no field has its default value."""
    return GrantRequest(
        provider="registry",
        dataset="residents",
        fields=("age", "id_number"),
        purpose="dpv:ServiceProvision",
        description="rent allowance",
        legal_basis="dpv:LegalObligation",
        legal_reference="Housing Act, section 1",
        valid_from_ms=now_ms,
        valid_until_ms=now_ms + 30 * DAY_MS,
        limits=Limits(
            exchanges_max=1_000,
            rows_max=2_000,
            size_bytes_max=3_000_000,
            rate=Rate(exchanges=40, window_ms=3_600_000),
            hours=Hours(from_minute=480, until_minute=1_020, utc_offset="+01:00"),
            subjects_max=500,
        ),
        onward=True,
        disclosure="deferred",
        deferred_until_ms=now_ms + 40 * DAY_MS,
        modes=("lookup", "search"),
        row_filter=(RowCondition("age", ">=", ("18",)),),
        applications=("front-desk",),
    )


def build_variants(request: GrantRequest) -> dict[str, GrantRequest]:
    """Return a copy of `build_full_request`'s result for each path, with that field changed.

    Numbers change by 1, so that rounding would hide the change.
    """
    values = {
        "provider": "tax-office",
        "dataset": "visitors",
        "fields": ("children", "id_number"),
        "purpose": "dpv:FraudPreventionAndDetection",
        "description": "heating allowance",
        "legal_basis": "dpv:PublicInterest",
        "legal_reference": "Housing Act, section 2",
        "valid_from_ms": request.valid_from_ms + 1,
        "valid_until_ms": request.valid_until_ms + 1,
        "limits.exchanges_max": 1_001,
        "limits.rows_max": 2_001,
        "limits.size_bytes_max": 3_000_001,
        "limits.rate.exchanges": 41,
        "limits.rate.window_ms": 3_600_001,
        "limits.hours.from_minute": 481,
        "limits.hours.until_minute": 1_021,
        "limits.hours.utc_offset": "+02:00",
        "limits.subjects_max": 501,
        "onward": False,
        "disclosure": "folded",
        "deferred_until_ms": request.deferred_until_ms + 1,
        "modes": ("lookup",),
        "row_filter.field": "children",
        "row_filter.operator": ">",
        "row_filter.values": ("19",),
        "applications": ("back-office", "front-desk"),
    }
    assert list(values) == FIELD_PATHS, "give each field of GrantRequest a changed value"
    variants = {path: replace_path(request, path, value) for path, value in values.items()}
    # Only a deferred grant has an end of its deferral.
    variants["disclosure"] = replace(variants["disclosure"], deferred_until_ms=0)
    assert request not in variants.values()
    return variants
