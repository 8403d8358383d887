"""Markdown formatting."""

from collections.abc import Iterable


def table(headers: Iterable[str], rows: Iterable[Iterable[object]]) -> str:
    """Format a table, escaping the pipe characters in its cells."""
    cells = [list(headers), *([str(cell) for cell in row] for row in rows)]
    lines = ["| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in cells]
    return "\n".join([lines[0], "|---" * len(cells[0]) + "|", *lines[1:]])


def code(text: str) -> str:
    """Format a string as inline code."""
    return f"`{text}`"
