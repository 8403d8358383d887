"""Tables in Markdown."""

from collections.abc import Iterable


def table(columns: Iterable[str], rows: Iterable[Iterable[object]]) -> str:
    """Make a table in Markdown."""
    lines = [list(columns), *([str(cell) for cell in row] for row in rows)]
    texts = ["| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |" for line in lines]
    return "\n".join([texts[0], "|---" * len(lines[0]) + "|", *texts[1:]])


def code(text: str) -> str:
    """Format a name as code."""
    return f"`{text}`"
