"""Formats the results of health checks for a terminal."""

from collections import Counter
from collections.abc import Sequence

from common.terminal import WIDTH_MAX, format_labelled
from contracts.text_formatting import is_printable
from node.web.health.checks import (
    STATES,
    HealthCheck,
)

_ROOT_CAUSES = ("configuration", "keys", "disk", "store", "address", "certificate", "clocks")
"""Checks whose failure stops the node from running, or peers from accepting its records."""

_INDIRECT_CAUSES = ("disk-latency", "peer-disks", "proxy")
"""Checks whose mere warning can explain the failure of others."""


def format_checks(checks: Sequence[HealthCheck], *, width: int = WIDTH_MAX) -> str:
    """Format the checks for a terminal: causes before their effects, and then by severity."""
    lines = [_summarize(checks), ""]

    def add_line(state: str, name: str, text: str) -> None:
        text = "".join(char if is_printable(char) else " " for char in text)  # untrusted input
        prefix = f"{state:8} {name:14} "
        has_sql = text.endswith(";")  # a line break inside a quoted name would change it
        lines.append(prefix + text if has_sql else format_labelled(prefix, text, width))

    def sort_key(check: HealthCheck) -> tuple[bool, int, bool]:
        is_cause = check.name in _INDIRECT_CAUSES and check.state != "ok"
        return not is_cause, -STATES.index(check.state), check.name not in _ROOT_CAUSES

    for check in sorted(checks, key=sort_key):
        add_line(
            check.state.upper() if check.state == "failed" else check.state, check.name, check.text
        )
        if check.remedy:
            add_line("", "what to do:", check.remedy)
    return "\n".join(lines)


def _summarize(checks: Sequence[HealthCheck]) -> str:
    counts = Counter(check.state for check in checks)
    if counts["failed"]:
        return f"NOT HEALTHY: {counts['failed']} of {len(checks)} checks failed"
    if count := counts["warning"]:
        return f"working, but needs attention: {count} warning{'s' * (count > 1)}"
    return "healthy"
