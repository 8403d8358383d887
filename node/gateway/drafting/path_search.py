"""Finds the paths to identifiers among types that refer to each other, the shortest first.

Results are shared by all messages of a file. So the work grows with the number of types, and not
with the number of operations or of paths.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from itertools import chain, islice

from node.gateway.drafting.identifiers import LOCATORS_MAX, IdentifierMatcher
from node.gateway.drafting.interfaces import StepBudget

DEPTH_MAX = 16
"""Maximum number of nested members in a path."""

PATHS_MAX = LOCATORS_MAX // 2
"""Maximum number of paths from one type."""

PATH_LENGTH_MAX = 230
"""Maximum number of characters in a path. A locator has 500, and an XPath may have a path twice."""

Path = tuple[str | None, ...]
"""The names of nested members. None stands for all items of an array or a map."""


@dataclass(frozen=True, slots=True)
class Member[Type: Hashable]:
    """A named part of a type.

    Attributes:
        path: Leads from the containing type to the member, or to its items.
        content: The member's own type, or None for a value that may be an identifier.
    """

    name: str
    path: Path
    content: Type | None


class PathSearch[Type: Hashable]:
    """Searches the types of one file. A type that contains itself is entered twice.

    Args:
        warnings: Gets an entry if a limit on the number or the length of paths drops any.
    """

    def __init__(
        self,
        list_members: Callable[[Type], Iterable[Member[Type]]],
        matcher: IdentifierMatcher,
        budget: StepBudget,
        warnings: list[str],
    ) -> None:
        self._get_members = cache(lambda container: list(list_members(container)))
        self._matcher = matcher
        self._budget = budget
        self._warnings = warnings
        self._results: dict[tuple[Type, str, int], list[tuple[Path, tuple[Type, ...]]]] = {}

    def find(self, root: Type, name: str = "") -> list[Path]:
        """Return the paths from a type to the identifiers. Raises InvalidDescription.

        Args:
            name: The parent of the type's own members, for names such as `owner.code`.
        """
        levels = (self._find_at(root, name, depth) for depth in range(1, DEPTH_MAX + 1))
        found = [path for path, _ in islice(chain.from_iterable(levels), PATHS_MAX + 1)]
        paths = [path for path in found[:PATHS_MAX] if _measure(path) <= PATH_LENGTH_MAX]
        if paths != found:
            self._warnings.append(
                "a message has identifiers in too many places to list them all; check the locators"
            )
        return paths

    def _find_at(
        self, container: Type, name: str, depth: int
    ) -> list[tuple[Path, tuple[Type, ...]]]:
        """Return the paths through exactly `depth` members, each with the types that it enters."""
        key = (container, name if depth == 1 else "", depth)
        if key not in self._results:
            paths = self._iter_at(container, name, depth)
            found = self._results[key] = list(islice(paths, PATHS_MAX + 1))
            # Visiting a member costs far less than the steps that read one.
            self._budget.spend(1 + len(found) + len(self._get_members(container)) // 10)
        return self._results[key]

    def _iter_at(
        self, container: Type, name: str, depth: int
    ) -> Iterator[tuple[Path, tuple[Type, ...]]]:
        for member in self._get_members(container):
            if member.content is None:
                if depth == 1 and self._matcher.matches(member.name, name):
                    yield member.path, (container,)
            elif depth > 1:
                for path, types in self._find_at(member.content, member.name, depth - 1):
                    if types.count(container) < 2:
                        yield (*member.path, *path), (container, *types)


def _measure(path: Path) -> int:
    return sum(len(step or "*") + 1 for step in path)
