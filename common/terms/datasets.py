"""The terms and the description of a dataset, and what a new version changes."""

from collections.abc import Callable, Mapping
from typing import Any

from common.i18n import N_, Language
from common.terms.rows import JsonDescriber, Row, Value, compare
from contracts.catalogue import RETENTION_DEFAULT_MS

LABELS = {
    "name": N_("Name"),
    "type": N_("Type"),
    "title": N_("Title"),
    "translations": N_("Title"),
    "description": N_("Short description"),
    "description_translations": N_("Short description"),
    "meaning": N_("Meaning"),
    "meaning_translations": N_("Meaning"),
    "about": N_("About the person in"),
    "classification": N_("Data classification"),
    "sharing": N_("Sharing class"),
    "authoritative": N_("Authoritative source"),
    "co_approvers": N_("Co-approvers"),
    "derived_from": N_("Derived from grants"),
    "delivery": N_("Delivery"),
    "retention_ms": N_("Retention"),
    "subject_field": N_("Person identified by"),
    "subject_kinds": N_("Identifiers"),
    "accepted_malformed": N_("Malformed numbers accepted"),
    "change_field": N_("Change column"),
    "nested_fields": N_("Nested data"),
    "field_names": N_("All fields"),
    "fields": N_("Field"),
    "protocol": N_("Protocol"),
    "description_digest": N_("Digest"),
    "xroad_id": N_("X-Road identifier"),
    "spelling": N_("Number spelling"),
    "base_path": N_("Base path"),
    "unpublished_paths": N_("Refused paths"),
    "credential_parameters": N_("Refused parameters"),
    "operations": N_("Operation"),
    "effect": N_("Effect"),
    "method": N_("Method"),
    "path": N_("Path"),
    "allows_slashes": N_("Allows slashes"),
    "soap_action": N_("SOAP action"),
    "member": N_("Selected by"),
    "values": N_("Selecting values"),
    "parameters": N_("Parameter"),
    "delimiter": N_("Delimiter"),
    "headers": N_("Headers"),
    "request_types": N_("Media types"),
    "request_subjects": N_("Person in request"),
    "response_subjects": N_("Person in response"),
    "location": N_("Location"),
    "expression": N_("Expression"),
    "idempotent": N_("Safe to repeat"),
    "closed": N_("Refuses undeclared input"),
}
"""The label of each field of a dataset's offer and description, at any depth."""

_DEFAULTS = {"authoritative": False, "delivery": "nodes", "retention_ms": RETENTION_DEFAULT_MS}
_SETS = ("co_approvers", "derived_from")
_FREE_TEXTS = ("title", "description", "meaning", "delimiter")
_CHOICES = ("type", "classification", "sharing", "delivery", "effect")


def list_dataset_rows(
    _: Language,
    offer: Mapping[str, Any],
    published: Mapping[str, Any] | None,
    *,
    department_title: Callable[[str], str] = str,
) -> list[Row]:
    """Return all rows of a new dataset, or those that differ from the published version.

    Args:
        offer, published: Valid bodies of `POST /v1/datasets`.
    """
    formats: dict[str, Callable[[Any], str]] = {
        **dict.fromkeys(_FREE_TEXTS, _.quote),
        **dict.fromkeys(_CHOICES, _.format_label),
        "subject_kinds": lambda pair: f"{pair[0]} ({_.format_label(pair[1])})",
        "co_approvers": department_title,
        "retention_ms": lambda value: _.format_exact_duration(int(value)),
    }

    def describe(body: Mapping[str, Any]) -> dict[str, Value]:
        members = {**_DEFAULTS, **body}
        for answer in ("not_resident_numbers", "accepted_warnings"):  # not on the ledger
            members.pop(answer, None)
        members |= {name: sorted(set(body.get(name, ()))) for name in _SETS}
        members["field_names"] = [field["name"] for field in body["fields"]]  # shows their order
        members["subject_kinds"] = sorted(body.get("subject_kinds", {}).items())
        members["accepted_malformed"] = body.get("accepted_malformed") or None
        return JsonDescriber(_, LABELS, formats).describe(members)

    if published is None:
        return compare(_, describe(offer), {})
    kept = {field["name"] for field in offer["fields"]}
    removed = {
        field["name"]: f"{field['title']} ({field['name']})"
        if field.get("title")
        else field["name"]
        for field in published["fields"]
        if field["name"] not in kept
    }
    # The node keeps the nested fields that a new version omits, unless it removes them.
    nested_fields = {*offer.get("nested_fields", ()), *published.get("nested_fields", ())}
    offer = {**offer, "nested_fields": sorted(nested_fields.difference(removed))}
    rows = compare(_, describe(offer), {_("Until now"): describe(published)})
    rows = [row for row in rows if row.changes]
    if removed:
        rows.insert(
            0, Row(_("Removed permanently"), _(", ").join(removed.values()), is_warning=True)
        )
    return rows
