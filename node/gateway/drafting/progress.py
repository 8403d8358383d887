"""How a draft of a large file tells what it is doing."""

from collections.abc import Callable

type Report = Callable[[str], None]
"""Receives the description of each step as it starts."""


def ignore_step(_description: str) -> None:
    """Be the `Report` of a caller that shows no progress."""
