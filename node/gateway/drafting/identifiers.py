"""Matches the names in an interface with those that a steward gave for personal identifiers."""

from collections import Counter
from collections.abc import Sequence

LOCATORS_MAX = 64
"""Maximum number of locators for one request or response."""


class IdentifierMatcher:
    """Decides which parameters, members and elements identify persons. Nothing is guessed.

    Args:
        names: Each is a whole name such as `bsn`, or has its parent's first, such as `owner.code`.
            Case is ignored.
    """

    def __init__(self, names: Sequence[str] = ()) -> None:
        self.names = tuple(names)
        self._matched: set[str] = set()
        self._seen: Counter[str] = Counter()

    def matches(self, name: str, parent: str = "") -> bool:
        """Return whether the steward gave this name.

        Args:
            parent: The name of the containing element, or the preceding segment of a path.
        """
        self._seen[name[:100]] += 1
        spellings = (name.lower(), f"{parent}.{name}".lower())
        matched = [each for each in self.names if each.lower() in spellings]
        self._matched.update(matched)
        return bool(matched)

    def list_unmatched(self) -> list[str]:
        """Return the steward's names that nothing has matched."""
        return [each for each in self.names if each not in self._matched]

    def list_candidates(self) -> tuple[str, ...]:
        """Return all names that were tested, the most frequent first."""
        return tuple(name for name, _ in self._seen.most_common() if name and name.isprintable())
