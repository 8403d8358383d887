"""Formats the API's grants as text for `concordat grant` and `concordat emergency`."""

import json
from datetime import tzinfo
from types import SimpleNamespace
from typing import Any

import msgspec

from cli.output import (
    ROUNDING_NOTE,
    CommandError,
    collapse_whitespace,
    print_summary,
    print_wrapped,
)
from cli.terms import summarize_rows
from common.i18n import Language
from common.terms.grant_changes import CHANGE_LABELS
from common.terms.grants import LIMITS_RESET, GrantDescriber
from common.terms.rows import Row
from contracts.calendars import DAY_MS
from contracts.consortium import RULES_SUPPORTED
from contracts.grants import GrantRequest, PartialApproval, intersect_approval
from contracts.text_formatting import format_count
from ledger.errors import NewerFormatVersion
from ledger.timestamps import format_date, format_end, format_time, get_last_valid_ms

HOUR_MS = 3_600_000

_CLOSURES = {
    "department-retired": "a party is retired",
    "dataset-withdrawn": "the dataset is withdrawn",
}
"""Why a grant has ended for good without a decision on it, by its denial code."""


def convert_json[T](value: dict[str, Any], kind: type[T]) -> T:
    """Convert the API's JSON to a format."""
    # Formats are encoded as arrays, so msgspec finds named fields only as attributes.
    named = json.loads(json.dumps(value), object_hook=lambda members: SimpleNamespace(**members))
    return msgspec.convert(named, kind, from_attributes=True)


def parse_terms(terms: dict[str, Any]) -> GrantRequest:
    """Convert a grant, or a request in it, from the API's JSON."""
    return convert_json(terms, GrantRequest)


def _parse_version(details: dict[str, Any], version: dict[str, Any]) -> GrantRequest:
    """Parse a version of a grant, with the end of its deferral as last decided."""
    try:
        return parse_terms(version | {"deferred_until_ms": details["deferred_until_ms"]})
    except msgspec.ValidationError as error:
        if details["rules_version"] > RULES_SUPPORTED:
            raise NewerFormatVersion("grant", "terms") from None
        raise CommandError(f"invalid terms: {error}", "Correct the options.") from None


def _list_terms(
    details: dict[str, Any], zone: tzinfo, pending: GrantRequest | None = None
) -> list[Row]:
    """Describe the current terms of a grant, or else these terms of its pending version."""
    describer = GrantDescriber(
        language=Language("en", zone),
        consumer=details["consumer"],
        situation=details["emergency"]["situation"] if details["emergency"] else "",
        in_my_data=details["in_my_data"],
        subject_field=details["subject_field"],
        local_fields=details["local_fields"],
        is_external=details["reported"],
        nested_fields=tuple(details["nested_fields"]),
        margin_ms=details["disclosed_from_ms"] - details["deferred_until_ms"],
    )
    current = _parse_version(details, details)
    if pending is None:
        original = _parse_version(details, details["original_request"] or details)
        return describer.list_rows(current, requested=original)
    return describer.list_rows(
        pending,
        current=None if details["status"] == "requested" else current,
        requested=_parse_version(details, details["pending"]["request"]),
    )


def _get_pending_terms(
    details: dict[str, Any], restrictions: dict[str, Any] | None = None
) -> GrantRequest | None:
    """Return what the approvals so far allow of the pending version, less `restrictions`."""
    if details["pending"] is None:
        return None
    allowed = details["pending"]["allowed"] or details["pending"]["request"]
    terms = _parse_version(details, allowed)
    if not restrictions:
        return terms
    limits = allowed["limits"] | restrictions.get("limits", {})
    part = _parse_version(details, allowed | {"row_filter": []} | restrictions | {"limits": limits})
    narrowed = intersect_approval(
        terms, msgspec.convert(part, PartialApproval, from_attributes=True)
    )
    if isinstance(narrowed, str):
        raise CommandError(narrowed, "Approve a part of the terms that `grant show` prints.")
    return narrowed


def list_term_changes(details: dict[str, Any], new: dict[str, Any], zone: tzinfo) -> list[str]:
    """Return the lines that show how the terms `new` differ from a grant's current ones."""
    amended = details | {"pending": {"request": new}}
    lines = []
    for row in _list_terms(amended, zone, _parse_version(details, new)):
        if row.changes:
            lines.append(f"{row.label}: {collapse_whitespace(row.text)}")
            lines += [f"  {collapse_whitespace(change)}" for change in row.changes]
    return lines


def print_changes(details: dict[str, Any], zone: tzinfo) -> None:
    """Print the terms that an amendment or a partial approval changes, if there is one."""
    terms = _list_terms(details, zone, _get_pending_terms(details))
    rows = [row for row in terms if row.changes]
    pending = details["pending"]
    if pending is not None and (rows or pending["version"] != details["version"]):
        rows += [row for row in terms if row.is_warning]
        summary = summarize_rows(rows) | _summarize_effect(details, _get_pending_terms(details))
        print_summary(f"version {pending['version']} is not approved yet:", summary)
    elif rows:
        print_summary("less than requested:", summarize_rows(rows))


def print_grant(details: dict[str, Any], zone: tzinfo) -> None:
    """Print the output of `grant show`."""
    print_summary(
        f"grant {details['grant_id']}",
        {**_summarize_grant(details, zone), **_warn_of_unknown_terms(details)},
    )
    if _is_undecided(details):
        print_changes(details, zone)
    if details["exchanges"]:
        print_wrapped(f"Rows and bytes are upper bounds. {ROUNDING_NOTE}")
        if details["limits"]["rows_max"] or details["limits"]["size_bytes_max"]:
            print_wrapped("Only the exact amounts count against the limits.")


def _format_availability(details: dict[str, Any]) -> str:
    """State whether the grant allows an exchange, as far as the ledger can tell."""
    if details["denial_code"] is not None:
        when = "any more" if details["denial_code"] in _CLOSURES else "now"
        return f"not allowed {when} ({details['denial_code']})"
    units = {"rows_max": "rows", "size_bytes_max": "bytes", "subjects_max": "data subjects"}
    limited = [unit for name, unit in units.items() if details["limits"][name]]
    if not limited or not details["exchanges"]:
        return "allowed now"
    return (
        f"allowed unless the limit on {' or '.join(limited)} has been reached, "
        "which the ledger does not show"
    )


def _summarize_grant(details: dict[str, Any], zone: tzinfo) -> dict[str, str | list[str] | None]:
    """Return the labelled lines of `grant show`."""
    usage = []
    if details["exchanges"]:
        usage = [
            format_count(details["exchanges"], "exchange"),
            f"at most {format_count(details['rows_at_most'], 'row')}",
            f"at most {format_count(details['size_bytes_at_most'], 'byte')}",
        ]
    usage += [f"{details[name]} {name}" for name in ("voided", "denied") if details[name]]
    stated_usage = (
        f"{', '.join(usage)}, as the provider states; "
        f"{details['acknowledged']} acknowledged by the consumer"
    )
    last_used_ms = details.get("last_used_ms")
    is_undecided = details["decided"] == details["requested"]
    return {
        "Status": f"{_format_plain_status(details)}, version {details['version']}",
        "Reason": details["reason"],
        "Exchanges": _format_availability(details),
        "Next": format_next_action(details["next_action"], zone),
        **summarize_rows(_list_terms(details, zone)),
        "Scope": describe_scope(details),
        "Co-approvers": ", ".join(details["co_approvers"]),
        "Suspended by": ", ".join(details["suspended_by"]),
        "Requested": _format_event(details["requested"], zone),
        "Decided": None if is_undecided else _format_event(details["decided"], zone),
        **_summarize_pending(details),
        **_summarize_emergency(details["emergency"], zone),
        "Usage": stated_usage if usage else None,
        "Last use": format_time(last_used_ms, zone) if last_used_ms else None,
        **_summarize_retention(details["retention"], zone),
    }


def _summarize_retention(
    retention: dict[str, Any], zone: tzinfo
) -> dict[str, str | list[str] | None]:
    until_ms = retention["expired_until_ms"]
    return {
        "Retention": f"{retention['retention_ms'] / DAY_MS:g} days",
        "Legal holds": [
            f"{_format_event(hold['event'], zone)}: {hold['reason']}" for hold in retention["holds"]
        ],
        "Expired": f"receipts before {format_time(until_ms, zone)}" if until_ms else None,
        "Destruction unconfirmed": [
            f"{each['department']}, node {each['node_id'][:16]}"
            for each in retention["unconfirmed"]
        ],
    }


def describe_scope(terms: dict[str, Any]) -> str:
    """State what the widest access mode allows the consumer to do."""
    rows = "that matches the row filter" if terms["row_filter"] else "in the dataset"
    if "call" in terms["modes"]:
        return "can call the operations, and receives whatever they return, about anybody"
    if "export" in terms["modes"]:
        return f"can download everybody and everything {rows}"
    if "search" in terms["modes"]:
        return f"can search everybody and everything {rows}, without naming anybody"
    return "can only look up the rows that it names"


def _summarize_pending(details: dict[str, Any]) -> dict[str, str | list[str]]:
    pending = details["pending"]
    if pending is None:
        return {}
    if not _is_undecided(details):
        return {"Pending": f"version {pending['version']} can no longer be approved"}
    return {
        "Pending": f"version {pending['version']} ({pending['stage']})",
        "Change": format_change(details),
        "Approved by": ", ".join(pending["approved_by"]),
    }


def _summarize_emergency(emergency: dict[str, Any] | None, zone: tzinfo) -> dict[str, str | None]:
    if emergency is None:
        return {}
    return {
        "Confirmed": emergency["confirmed"] and _format_event(emergency["confirmed"], zone),
        "Review": emergency["verdict"] and f"{emergency['verdict']}: {emergency['findings']}",
    }


def _format_event(event: dict[str, Any], zone: tzinfo) -> str:
    return f"{format_time(event['time_ms'], zone)} by {event['department']} ({event['actor']})"


def extract_comment(body: dict[str, Any]) -> str:
    """Return the free text of a grant record, or "" if it has none."""
    merged = body | body.get("request", {})
    names = ("reason", "situation", "findings", "description")
    return next((str(merged[name]) for name in names if merged.get(name)), "")


def summarize_version(
    details: dict[str, Any], zone: tzinfo, restrictions: dict[str, Any] | None = None
) -> dict[str, list[str]]:
    """Return all terms that await a decision, with their changes.

    Args:
        restrictions: The body of a partial approval that is about to be submitted.

    Raises:
        CommandError: The restrictions have nothing in common with the terms.
    """
    pending = _get_pending_terms(details, restrictions)
    terms = summarize_rows(_list_terms(details, zone, pending))
    return terms | _summarize_effect(details, pending) | _warn_of_unknown_terms(details)


def _warn_of_unknown_terms(details: dict[str, Any]) -> dict[str, list[str]]:
    if details["rules_version"] <= RULES_SUPPORTED:
        return {}
    return {"not shown": ["This grant has terms that only a newer version of Concordat can show."]}


def _summarize_effect(
    details: dict[str, Any], pending: GrantRequest | None
) -> dict[str, list[str]]:
    """Return what follows from approving the pending terms, or else from the current ones."""
    effect = {"Scope": [describe_scope(msgspec.structs.asdict(pending) if pending else details)]}
    if pending is not None and details["status"] != "requested":
        effect["Usage so far"] = [LIMITS_RESET]
    return effect


def format_status(item: dict[str, Any]) -> str:
    """Return the API's status, with the reason if an approved grant allows no exchanges now."""
    status = _format_plain_status(item)
    if status == "approved" and not item["allows_exchange"]:
        return f"approved (no exchanges now: {item['denial_code']})"
    return status


def _format_plain_status(item: dict[str, Any]) -> str:
    is_open = item["status"] in ("requested", "approved", "suspended")
    if is_open and item["denial_code"] in _CLOSURES:
        return f"ended ({_CLOSURES[item['denial_code']]})"
    if item["status"] == "requested" and item["next_action"] is None:
        return "ended (not decided in time)"
    return str(item["status"])


def _is_undecided(item: dict[str, Any]) -> bool:
    """Return True if a grant has a pending version that can still be approved."""
    return item["pending"] is not None and item["next_action"] is not None


def format_change(item: dict[str, Any]) -> str:
    """Return the mark of a grant's pending version, or "" if it has none."""
    if not _is_undecided(item):
        return ""
    return CHANGE_LABELS.get(item["pending"].get("change"), "unknown").lower()


def format_last_day(end_ms: int, zone: tzinfo) -> str:
    """Return the last day before an exclusive end."""
    return format_date(get_last_valid_ms(end_ms), zone)


def format_last_use(item: dict[str, Any], zone: tzinfo) -> str:
    """Return the day of a grant's latest exchange. An earlier release's node does not state it."""
    if "last_used_ms" not in item:
        return "unknown"
    return "never" if item["last_used_ms"] is None else format_date(item["last_used_ms"], zone)


def format_next_action(next_action: dict[str, Any] | None, zone: tzinfo) -> str:
    """Describe who must act next, how, and by when."""
    if next_action is None:
        return ""
    conjunction = " and " if next_action["action"] == "decide" else " or "
    summary = f"{conjunction.join(next_action['departments'])} must {next_action['action']}"
    if next_action["due_ms"] is None:
        return summary
    overdue = " (overdue)" if next_action["overdue"] else ""
    return f"{summary} by {format_end(next_action['due_ms'], zone)}{overdue}"
