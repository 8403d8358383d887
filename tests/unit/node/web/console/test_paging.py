"""`paging`: every item is on exactly one page, and no owner crowds out another."""

from unittest.mock import Mock
from urllib.parse import parse_qsl, urlsplit

import pytest

from node.web.console.paging import ListPage, select_page
from node.web.handlers.problems import Problem

ITEMS = ["a1", "a2", "a3", "a4", "b1", "b2", "c1"]


def open_page(url: str, items: list[str] = ITEMS) -> ListPage[str]:
    ctx = Mock(query=dict(parse_qsl(urlsplit(url).query, keep_blank_values=True)))
    return select_page(ctx, "list", items, 3, owner_of=lambda item: item[0])


def test_links_lead_through_all_items_round_robin() -> None:
    pages = [open_page("")]
    while pages[-1].next_url:
        pages.append(open_page(pages[-1].next_url))
    assert [list(page) for page in pages] == [["a1", "b1", "c1"], ["a2", "a3", "b2"], ["a4"]]
    assert [(page.offset, page.total) for page in pages] == [(0, 7), (3, 7), (6, 7)]
    assert [open_page(page.previous_url) for page in pages[1:]] == pages[:-1]
    assert not pages[0].previous_url


def test_links_keep_the_filters_but_not_the_result_of_a_form() -> None:
    page = open_page("?q=a%26b&other-page=2&result=key")
    assert page.next_url == "?q=a%26b&other-page=2&list-page=2#list"


def test_list_that_has_become_shorter_shows_its_last_page() -> None:
    assert list(open_page("?list-page=9")) == ["a4"]
    empty = open_page("?list-page=9", [])
    assert not (empty or empty.previous_url or empty.next_url)


@pytest.mark.parametrize(
    "number", ["", "0", "-1", "x", "1.5", "٢", "9" * 5_000], ids=lambda text: text[:4]
)
def test_invalid_page_number_is_refused(number: str) -> None:
    with pytest.raises(Problem, match="page number"):
        open_page(f"?list-page={number}")
