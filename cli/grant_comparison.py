"""Compares a grant request with what the consumer has already asked for.

Terms and validity period are compared apart, because a renewal changes only the period, and
`valid_for_ms` stands for other dates every day.
"""

import time
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple

import msgspec

from cli.api_bodies import GrantRequestBody
from cli.client import Client
from cli.grant_text import convert_json, parse_terms
from common.terms.grant_changes import has_same_terms
from contracts.access_modes import default_modes
from contracts.calendars import DAY_MS
from contracts.catalogue import Dataset
from contracts.consortium import RULES_SUPPORTED
from contracts.grants import GrantRequest, PartialApproval, intersect_approval
from contracts.row_filters import InvalidRowFilter, normalize_row_filter
from ledger.errors import NewerFormatVersion

OPEN_STATUSES = ("requested", "approved", "suspended")

VALIDITY_DEFAULT_DAYS = 365
"""What the node chooses for a request without an end."""

PAGE_ITEMS = 500


class GrantName(NamedTuple):
    """What identifies one of a consumer's grants, in every consortium."""

    provider: str
    dataset: str
    purpose: str
    description: str

    @classmethod
    def of(cls, terms: GrantRequest | GrantRequestBody) -> GrantName:
        """Return the name that a request gives its grant."""
        return cls(terms.provider, terms.dataset, terms.purpose, terms.description)

    @classmethod
    def from_json(cls, terms: dict[str, Any]) -> GrantName:
        """Return the name of a grant, or of a request in it, as the API returns them."""
        return cls(*(terms[key] for key in cls._fields))

    def __str__(self) -> str:
        return f'{self.provider}/{self.dataset} "{self.description}" ({self.purpose})'


@dataclass(frozen=True, slots=True)
class Version:
    """A version that the consumer has requested.

    Attributes:
        allowed: What the approvals so far leave of the request.
        rejection: How it was refused or retracted, or "" if it is approved or pending.
    """

    record_id: str
    requested: GrantRequest
    allowed: GrantRequest
    rejection: str = ""


def parse_dataset(entry: dict[str, Any]) -> Dataset:
    """Convert a catalogue entry, as far as access modes and row filters depend on it."""
    offer = {name: entry[name] for name in ("name", "classification", "sharing", "delivery")}
    service = entry["service"] and entry["service"] | {"description_digest": _NO_DIGEST}
    members = {
        **{name: entry[name] for name in _DATASET_MEMBERS},
        **{name: sorted(entry[name].items()) for name in ("about", "subject_kinds")},
        "offer": offer | {"authoritative": entry["authoritative"]},
        "fields": [(field["name"], field["type"]) for field in entry["fields"]],
        "service": service,
        "document": _NO_DIGEST,
        "derivations": 0,
    }
    return convert_json(members, Dataset)


_DATASET_MEMBERS = ("publisher", "title", "subject_field", "version", "status", "changed_height")
_NO_DIGEST = "A" * 43 + "="  # 32 bytes in Base64


def build_terms(body: GrantRequestBody, dataset: Dataset) -> GrantRequest:
    """Return the canonical terms that the node would sign for a new request, if it came now.

    Raises:
        msgspec.ValidationError: The ledger has no such terms, as with a malformed purpose.
    """
    from_ms = get_time_ms() if body.valid_from_ms is None else body.valid_from_ms
    duration_ms = body.valid_for_ms or VALIDITY_DEFAULT_DAYS * DAY_MS
    modes = body.modes or default_modes(dataset, limits_subjects=body.limits.subjects_max > 0)
    canonical = {
        "fields": sorted(body.fields),
        "modes": sorted(set(modes)),
        "applications": sorted(set(body.applications or ())),
        "valid_from_ms": from_ms,
        "valid_until_ms": body.valid_until_ms or from_ms + duration_ms,
    }
    given = {name: value for name, value in body.model_dump().items() if value is not None}
    return _normalize(parse_terms(given | canonical), dataset)


def _normalize(terms: GrantRequest, dataset: Dataset) -> GrantRequest:
    with suppress(InvalidRowFilter):  # the node's dry run reports it
        row_filter = normalize_row_filter(terms.row_filter, dataset)
        return msgspec.structs.replace(terms, row_filter=row_filter)
    return terms


def has_period(terms: GrantRequest, body: GrantRequestBody) -> bool:
    """Return True if a version has the start, end and duration, as far as `body` states them."""
    return (
        body.valid_from_ms in (None, terms.valid_from_ms)
        and body.valid_until_ms in (None, terms.valid_until_ms)
        and body.valid_for_ms in (None, terms.valid_until_ms - terms.valid_from_ms)
    )


def get_time_ms() -> int:
    """Return this machine's time."""
    return time.time_ns() // 1_000_000


def get_latest_terms(grant: dict[str, Any]) -> dict[str, Any]:
    """Return a grant's pending request, or else its current terms."""
    return grant if grant["pending"] is None else dict(grant["pending"]["request"])


def get_last_request(grant: dict[str, Any]) -> dict[str, Any]:
    """Like `get_latest_terms`, but as they were before an approver narrowed them."""
    if grant["pending"] is None and grant["original_request"] is not None:
        return dict(grant["original_request"])
    return get_latest_terms(grant)


def is_live(grant: dict[str, Any]) -> bool:
    """Return True unless a grant is closed, or has expired without a pending renewal."""
    is_expired = get_latest_terms(grant)["valid_until_ms"] <= get_time_ms()
    return grant["status"] in OPEN_STATUSES and not is_expired


def list_own_grants(client: Client, department: str, **filters: str) -> list[dict[str, Any]]:
    """Return a department's ordinary grants as a consumer, oldest first."""
    grants = client.pages(
        "/v1/grants", consumer=department, consistent=True, limit=PAGE_ITEMS, **filters
    )
    ordinary = (grant for grant in grants if grant["emergency"] is None)
    return sorted(ordinary, key=lambda grant: grant["requested"]["height"])


def list_names(grant: dict[str, Any]) -> set[GrantName]:
    """Return a grant's name, and the one that a pending amendment would give it."""
    return {GrantName.from_json(grant), GrantName.from_json(get_latest_terms(grant))}


class Comparison:
    """Compares a request with a grant. The history is fetched only if they seem to differ.

    Raises:
        NewerFormatVersion: The grant has terms that this release does not know.
        msgspec.ValidationError: As in `build_terms`.
    """

    def __init__(
        self, client: Client, grant: dict[str, Any], body: GrantRequestBody, dataset: Dataset
    ) -> None:
        if grant["rules_version"] > RULES_SUPPORTED:
            raise NewerFormatVersion("grant", "terms")
        self._client, self._grant, self._body, self._dataset = client, grant, body, dataset
        self._terms = build_terms(body, dataset)
        self._last_request = parse_terms(get_last_request(grant))

    @cached_property
    def versions(self) -> list[Version]:
        """Every version of the grant, oldest first."""
        return _fetch_versions(self._client, self._grant["grant_id"], self._dataset)

    @cached_property
    def terms(self) -> GrantRequest:
        """The request's terms."""
        return self._undo_deferral(self._terms)

    @cached_property
    def latest(self) -> GrantRequest:
        """The grant's pending terms, or else its current ones."""
        return self._undo_deferral(parse_terms(get_latest_terms(self._grant)))

    @cached_property
    def has_terms(self) -> bool:
        """Whether the grant has the terms, or what approvers left of them, apart from dates."""
        return (
            has_same_terms(self._terms, self._last_request)
            or has_same_terms(self.terms, self.latest)
            or any(
                has_same_terms(self.terms, each.requested)
                and has_same_terms(each.allowed, self.latest)
                for each in self._list_standing()
            )
        )

    @cached_property
    def has_period(self) -> bool:
        """Whether the validity period has been requested, even if a renewal has followed."""
        if has_period(self._last_request, self._body):
            return True
        end_ms = self._last_request.valid_until_ms
        is_shortened = (self._body.valid_until_ms or 0) > end_ms
        return not is_shortened and any(
            has_period(each.requested, self._body) or has_period(each.allowed, self._body)
            for each in self._list_standing()
            if each.allowed.valid_until_ms <= end_ms
        )

    def _list_standing(self) -> list[Version]:
        return [version for version in self.versions if not version.rejection]

    def _undo_deferral(self, terms: GrantRequest) -> GrantRequest:
        """Treat the end of a deferral, as an approver has moved it, like the requested one."""
        if terms.deferred_until_ms and terms.deferred_until_ms == self._grant["deferred_until_ms"]:
            requested_ms = self.versions[0].requested.deferred_until_ms
            return msgspec.structs.replace(terms, deferred_until_ms=requested_ms)
        return terms


def _fetch_versions(client: Client, grant_id: str, dataset: Dataset) -> list[Version]:
    """Return every version of a grant, oldest first. Only its history has the rejected ones."""
    versions: list[Version] = []
    for record in client.pages(f"/v1/grants/{grant_id}/history", limit=PAGE_ITEMS):
        kind, body = record["kind"], record["body"]
        if kind in ("grant.request", "grant.amend", "emergency.start"):
            terms = parse_terms(body.get("request", body))
            versions.append(Version(record["record_id"], requested=terms, allowed=terms))
        elif kind == "grant.approve" and body["part"] is not None:
            part = convert_json(body["part"], PartialApproval)
            allowed = intersect_approval(versions[-1].allowed, part)
            assert not isinstance(allowed, str), "the ledger has accepted the approval"
            versions[-1] = replace(versions[-1], allowed=_normalize(allowed, dataset))
        elif kind in ("grant.refuse", "grant.forbid", "grant.retract"):
            verb = "retracted" if kind == "grant.retract" else "refused"
            rejection = f"{record['department']} {verb} version {len(versions)}: {body['reason']}"
            versions[-1] = replace(versions[-1], rejection=rejection)
    return versions
