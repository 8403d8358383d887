"""Formats the results of health checks for a terminal."""

from collections.abc import Sequence
from textwrap import TextWrapper

from node.health.checks import (
    STATES,
    HealthCheck,
)

_ROOT_CAUSES = ("configuration", "keys", "disk", "certificate", "clocks")
"""Checks whose failure stops the node from running, or peers from accepting its records."""

_INDIRECT_CAUSES = ("disk-latency", "peer-disks", "proxy")
"""Checks whose mere warning can explain the failure of others."""


def format_report(checks: Sequence[HealthCheck], *, width: int = 0) -> str:
    """Format the checks for a terminal: causes before their effects, and then by severity.

    Args:
        width: Terminal width in characters, or 0 to disable wrapping.
    """
    failed = sum(check.state == "failed" for check in checks)
    lines = [f"NOT HEALTHY: {failed} of {len(checks)} checks failed" if failed else "healthy", ""]

    def add_line(state: str, name: str, text: str) -> None:
        text = "".join(char if char.isprintable() else " " for char in text)  # untrusted input
        prefix = f"{state:8} {name:14} "
        has_sql = text.endswith(";")  # a line break inside a quoted name would change it
        if width > 2 * len(prefix) and not has_sql:
            wrap = TextWrapper(width, break_long_words=False, break_on_hyphens=False)
            wrap.initial_indent, wrap.subsequent_indent = prefix, " " * len(prefix)
            lines.extend(wrap.wrap(text))
        else:
            lines.append(prefix + text)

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
