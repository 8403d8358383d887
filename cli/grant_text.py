"""Formats the API's grants as text for `concordat grant` and `concordat emergency`."""

from typing import Any

import msgspec

from audit.proofs.certified_view import format_term
from cli.output import ROUNDING_NOTE, format_value, print_summary, print_wrapped
from contracts.calendars import DAY_MS
from contracts.refusals import format_count
from contracts.row_filters import RowFilter, format_row_filter
from ledger.timestamps import format_time

HOUR_MS = 3_600_000


def list_restrictions(details: dict[str, Any]) -> list[str]:
    """List the ways in which the approved grant is narrower than the request."""
    requested = details["original_request"]
    omitted = [f"no {name}" for name in requested["fields"] if name not in details["fields"]]
    omitted += [f"no {mode}" for mode in requested["modes"] if mode not in details["modes"]]
    if details["row_filter"] != requested["row_filter"]:
        omitted.append(f"only rows where {_format_row_filter(details)}")
    limits = [
        f"{name} {limit}"
        for name, limit in details["limits"].items()
        if limit != requested["limits"][name]
    ]
    expiry = []
    if details["valid_until_ms"] != requested["valid_until_ms"]:
        expiry.append(f"until {format_time(details['valid_until_ms'])}")
    return [
        *omitted,
        *limits,
        *expiry,
        *(["no onward sharing"] if requested["onward"] > details["onward"] else []),
    ]


def print_grant(details: dict[str, Any]) -> None:
    """Print the output of `grant show`."""
    print_summary(f"grant {details['grant_id']}", _summarize_grant(details))
    if details["exchanges"]:
        print_wrapped(f"Rows and bytes are upper bounds. {ROUNDING_NOTE}")
        if details["limits"]["rows_max"] or details["limits"]["size_bytes_max"]:
            print_wrapped("Only the exact amounts count against the limits.")


def _format_availability(details: dict[str, Any]) -> str:
    """State whether the grant allows an exchange, as far as the ledger can tell."""
    if details["denial_code"] is not None:
        return f"not allowed now ({details['denial_code']})"
    units = {"rows_max": "rows", "size_bytes_max": "bytes", "subjects_max": "data subjects"}
    limited = [unit for name, unit in units.items() if details["limits"][name]]
    if not limited or not details["exchanges"]:
        return "allowed now"
    return (
        f"allowed unless the limit on {' or '.join(limited)} has been reached, "
        "which the ledger does not show"
    )


def _summarize_grant(details: dict[str, Any]) -> dict[str, str | list[str] | None]:
    """Return the labelled lines of `grant show`."""
    original = details["original_request"]
    usage = []
    if details["exchanges"]:
        usage = [
            format_count(details["exchanges"], "exchange"),
            f"at most {format_count(details['rows_at_most'], 'row')}",
            f"at most {format_count(details['size_bytes_at_most'], 'byte')}",
        ]
    usage += [
        f"{details[name]} {name}" for name in ("acknowledged", "voided", "denied") if details[name]
    ]
    is_undecided = details["decided"] == details["requested"]
    return {
        "Dataset": f"{details['provider']}/{details['dataset']}",
        "Consumer": details["consumer"],
        "Status": f"{details['status']}, version {details['version']}",
        "Reason": details["reason"],
        "Exchanges": _format_availability(details),
        "Next": format_next_action(details["next_action"]),
        **_summarize_terms(details),
        "Disclosure": _format_disclosure(details),
        "Asked for": None if original is None else list_term_changes(details, original),
        "Co-approvers": ", ".join(details["co_approvers"]),
        "Suspended by": ", ".join(details["suspended_by"]),
        "Requested": _format_event(details["requested"]),
        "Decided": None if is_undecided else _format_event(details["decided"]),
        **_summarize_pending(details),
        **_summarize_emergency(details["emergency"]),
        "Usage": ", ".join(usage),
        **_summarize_retention(details["retention"]),
    }


def _summarize_retention(retention: dict[str, Any]) -> dict[str, str | list[str] | None]:
    until_ms = retention["expired_until_ms"]
    return {
        "Retention": f"{retention['retention_ms'] / DAY_MS:g} days",
        "Legal holds": [
            f"{_format_event(hold['event'])}: {hold['reason']}" for hold in retention["holds"]
        ],
        "Expired": f"receipts before {format_time(until_ms)}" if until_ms else None,
        "Destruction unconfirmed": [
            f"{each['department']}, node {each['node_id'][:16]}"
            for each in retention["unconfirmed"]
        ],
    }


def _summarize_terms(terms: dict[str, Any]) -> dict[str, str]:
    """Return the labelled terms of a grant or a request."""
    return {
        "Fields": ", ".join(terms["fields"]),
        "Modes": ", ".join(terms["modes"]),
        "Row filter": _format_row_filter(terms) or "none",
        "Scope": describe_scope(terms),
        "Purpose": format_term(terms["purpose"], terms["description"]),
        "Legal basis": format_term(terms["legal_basis"], terms["legal_reference"]),
        "Valid": f"{format_time(terms['valid_from_ms'])} to {format_time(terms['valid_until_ms'])}",
        "Limits": _format_limits(terms["limits"]) or "none",
        "Applications": ", ".join(terms["applications"]) or "none (stewards only)",
        "Onward sharing": "allowed" if terms["onward"] else "not allowed",
    }


def _format_row_filter(terms: dict[str, Any]) -> str:
    conditions = [(each["field"], each["operator"], each["values"]) for each in terms["row_filter"]]
    return format_row_filter(msgspec.convert(conditions, RowFilter))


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


def list_term_changes(old: dict[str, Any], new: dict[str, Any]) -> list[str]:
    """List the terms of `new` that differ from those of `old`."""
    old_terms = _summarize_terms(old)
    return [
        f"{label.lower()}: {text}"
        for label, text in _summarize_terms(new).items()
        if text != old_terms[label]
    ]


def _summarize_pending(details: dict[str, Any]) -> dict[str, str | list[str]]:
    pending = details["pending"]
    if pending is None:
        return {}
    request, allowed = pending["request"], pending["allowed"]
    return {
        "Pending": [
            f"version {pending['version']} ({pending['stage']})",
            *list_term_changes(details, request),
        ],
        "Approved by": ", ".join(pending["approved_by"]),
        "Approved only": [] if allowed is None else list_term_changes(request, request | allowed),
    }


def _summarize_emergency(emergency: dict[str, Any] | None) -> dict[str, str | None]:
    if emergency is None:
        return {}
    return {
        "Emergency": emergency["situation"],
        "Confirmed": emergency["confirmed"] and _format_event(emergency["confirmed"]),
        "Review": emergency["verdict"] and f"{emergency['verdict']}: {emergency['findings']}",
    }


def _format_event(event: dict[str, Any]) -> str:
    return f"{format_time(event['time_ms'])} by {event['department']} ({event['actor']})"


def _format_limits(limits: dict[str, Any]) -> str:
    """Describe the limits that are set, or return "" if there are none."""
    nouns = {
        "exchanges_max": "exchange",
        "rows_max": "row",
        "size_bytes_max": "byte",
        "subjects_max": "data subject",
    }
    parts = []
    for name, limit in limits.items():
        if not limit:
            continue
        if name in nouns:
            per = " per retention period" if name == "subjects_max" else ""
            parts.append(f"at most {format_count(limit, nouns[name])}{per}")
        elif name == "rate":
            count = format_count(limit["exchanges"], "exchange")
            parts.append(f"at most {count} per {limit['window_ms'] / HOUR_MS:g} h")
        else:
            parts.append(f"{name.replace('_', ' ')} ({format_value(limit)})")
    return "; ".join(parts)


def extract_comment(body: dict[str, Any]) -> str:
    """Return the free text of a grant record, or "" if it has none."""
    merged = body | body.get("request", {})
    names = ("reason", "situation", "findings", "description")
    return next((str(merged[name]) for name in names if merged.get(name)), "")


def summarize_version(details: dict[str, Any]) -> dict[str, str | list[str] | None]:
    """Return all terms of the pending version, and how they differ from those in force."""
    request, allowed = details["pending"]["request"], details["pending"]["allowed"]
    return {
        "Dataset": f"{details['provider']}/{details['dataset']}",
        "Consumer": details["consumer"],
        **_summarize_terms(request),
        "Disclosure": _format_disclosure(details),
        "Changes": list_term_changes(details, request),
        "Approved only": [] if allowed is None else list_term_changes(request, request | allowed),
    }


def _format_disclosure(details: dict[str, Any]) -> str:
    if details["disclosure"] == "deferred":
        until = format_time(details["deferred_until_ms"])
        return f"deferred until {until}, disclosed from {format_time(details['disclosed_from_ms'])}"
    return str(details["disclosure"])


def format_status(item: dict[str, Any]) -> str:
    """Return the API's status, with the reason if an approved grant allows no exchanges now."""
    if item["status"] == "approved" and not item["allows_exchange"]:
        return f"approved (no exchanges now: {item['denial_code']})"
    return str(item["status"])


def format_next_action(next_action: dict[str, Any] | None) -> str:
    """Describe who must act next, how, and by when."""
    if next_action is None:
        return ""
    conjunction = " and " if next_action["action"] == "decide" else " or "
    summary = f"{conjunction.join(next_action['departments'])} must {next_action['action']}"
    if next_action["due_ms"] is None:
        return summary
    overdue = " (overdue)" if next_action["overdue"] else ""
    return f"{summary} by {format_time(next_action['due_ms'])}{overdue}"
