"""`tables`: a page's table as a CSV file."""

from types import SimpleNamespace
from typing import cast

import pytest

from node.web.console.i18n import Translator
from node.web.console.page_context import PageContext, PageResponse
from node.web.console.tables import (
    INCOMPLETE,
    Cell,
    Table,
    apply_download,
    last_day_cell,
    time_cell,
)
from node.web.handlers.problems import Problem


def create_context(method: str = "GET", **query: str) -> PageContext:
    translator, request = Translator("en"), SimpleNamespace(method=method)
    ctx = SimpleNamespace(query=query, request=request, translator=translator, _=translator)
    return cast("PageContext", ctx)


def download(table: Table) -> list[str]:
    page = PageResponse("page.html", {"tables": [table]})
    return apply_download(create_context(download=table.name), page).content.decode().splitlines()


def test_file_has_raw_values_of_all_rows_and_a_byte_order_mark() -> None:
    ctx = create_context()
    rows = [
        (Cell("住建局", url="/housing"), 12_406, Cell(0.985, "98%"), time_cell(ctx, 86_401_500)),
        ("a, b", -1, None, last_day_cell(ctx, 86_400_000)),
    ]
    assert download(Table("use", "Use", ("A", "B", "C", "D"), rows, shown_max=1)) == [
        "\ufeffA,B,C,D",
        "住建局,12406,0.985,1970-01-02T00:00:01Z",
        '"a, b",-1,,1970-01-01T23:59:59Z',
    ]


@pytest.mark.parametrize("text", ["=1+1", "+1", "-1", "@A1", " =1", "\t1", "＝1"])
def test_text_never_becomes_a_formula(text: str) -> None:
    table = Table("use", "Use", ("A", text), [(text, Cell(text, "harmless"))])
    assert download(table) == [f"\ufeffA,'{text}", f"'{text},'{text}"]


def test_incomplete_file_says_so() -> None:
    table = Table("use", "Use", ("A", "B"), [("a", 1)], is_incomplete=True)
    assert download(table)[1:] == ["a,1", f"{INCOMPLETE},"]


def test_only_a_successful_get_downloads_and_only_a_table_of_the_page() -> None:
    context = {"table": Table("use", "Use", ("A",), []), "secret": "text"}
    page, refusal = PageResponse("page.html", context), PageResponse("page.html", context, 403)
    assert apply_download(create_context(download="use"), refusal) is refusal
    assert apply_download(create_context("POST", download="use"), page) is page
    with pytest.raises(Problem) as raised:
        apply_download(create_context(download="secret"), page)
    assert raised.value.kind == "not-found"
