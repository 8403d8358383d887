"""Divides a list into pages, so that a page which shows part of it also leads to the rest.

A view selects and sorts the whole list, and passes the result of `select_page` to its template,
which calls the macro `pager` below the items. Each list of a page has its own query parameter.
"""

import re
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass
from urllib.parse import urlencode

from ledger.quotas import select_fairly
from node.errors import LocalizedText
from node.web.console.page_context import PageContext
from node.web.console.post_redirect import QUERY_PARAMETER as RESULT_PARAMETER
from node.web.handlers.problems import Problem


@dataclass(frozen=True, slots=True)
class ListPage[Item]:
    """One page of a list. It has no length, which could be mistaken for `total`.

    Attributes:
        offset: Number of items on the earlier pages.
        total: Number of items on all pages.
        previous_url, next_url: Empty if there is no such page.
    """

    items: Sequence[Item]
    offset: int
    total: int
    previous_url: str
    next_url: str

    def __iter__(self) -> Iterator[Item]:
        return iter(self.items)

    def __bool__(self) -> bool:
        return self.total > 0

    def map[Row](self, build_row: Callable[[Item], Row]) -> ListPage[Row]:
        """Return this page with a row in place of each item."""
        rows = [build_row(item) for item in self.items]
        return ListPage(rows, self.offset, self.total, self.previous_url, self.next_url)


def select_page[Item](
    ctx: PageContext,
    name: str,
    items: Sequence[Item],
    size: int,
    *,
    owner_of: Callable[[Item], Hashable] = lambda _: None,
) -> ListPage[Item]:
    """Return the requested page of a list, or the last one if the list has become shorter.

    Args:
        name: The `id` of the list's HTML element. The query parameter is `NAME-page`, from 1.
        owner_of: Pages are filled round-robin by owner, so that none can crowd out the others.
            Within a page, the items keep their order.

    Raises:
        Problem: The page number is invalid.
    """
    parameter = f"{name}-page"
    requested = ctx.query.get(parameter, "1")
    if not re.fullmatch("[1-9][0-9]{0,8}", requested):
        raise Problem("invalid-request", LocalizedText("a page number must be 1 or greater"))
    page_count = max(1, -(-len(items) // size))
    number = min(int(requested), page_count)
    owners = [owner_of(item) for item in items]

    def select_positions(pages: int) -> set[int]:
        return set(select_fairly(range(len(items)), pages * size, owner_of=owners.__getitem__))

    def build_url(target: int) -> str:
        query = {key: value for key, value in ctx.query.items() if key != RESULT_PARAMETER}
        return f"?{urlencode(query | {parameter: target})}#{name}"

    positions = sorted(select_positions(number) - select_positions(number - 1))
    return ListPage(
        items=[items[position] for position in positions],
        offset=(number - 1) * size,
        total=len(items),
        previous_url=build_url(number - 1) if number > 1 else "",
        next_url=build_url(number + 1) if number < page_count else "",
    )
