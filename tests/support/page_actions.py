"""Finds the actions that a console page offers in its HTML, and takes them as a browser would."""

from collections.abc import Iterator
from typing import Any, NamedTuple

import httpx2
from lxml import html
from lxml.html import HtmlElement

from support.console_client import ConsoleClient, is_confirmation


class Offer(NamedTuple):
    """A way to submit a form, or a button or link to a subpage with the form.

    Attributes:
        name: The value of the form's option or button, or else the last segment of its URL.
        form: None for a link.
        chosen: The option's or the button's field.
    """

    name: str
    url: str
    form: HtmlElement | None = None
    chosen: tuple[tuple[str, str], ...] = ()


def parse_main(page: httpx2.Response) -> HtmlElement:
    """Return the main content of a page, which must have loaded without an error."""
    main: HtmlElement = html.fromstring(page.text).find(".//main")
    assert page.status_code == 200, (page.status_code, page.url, read_text(main)[:600])
    return main


def read_text(element: HtmlElement) -> str:
    """Return an element's text on one line."""
    return " ".join(element.text_content().split())


def find_offers(part: HtmlElement, path: str) -> dict[str, Offer]:
    """Return every action in a part of the page at `path`, by name."""
    offers = list(_iter_offers(part, path))
    assert len({each.name for each in offers}) == len(offers), offers
    return {each.name: each for each in offers}


def _iter_offers(part: HtmlElement, path: str) -> Iterator[Offer]:
    for form in part.iterfind(".//form[@method='post']"):
        url = form.get("action")
        options = form.xpath(".//input[@name='decision'] | .//button[@name]")
        for each in options:
            yield Offer(each.get("value"), url, form, ((each.get("name"), each.get("value")),))
        if not options:
            yield Offer(url.rpartition("/")[2], url, form)
    is_button = "contains(@class, 'button') and starts-with(@href, '/')"
    for url in part.xpath(f".//a[{is_button} or starts-with(@href, '{path}/')]/@href"):
        yield Offer(url.rpartition("/")[2], str(url))


async def open_form(visit: ConsoleClient, offer: Offer) -> tuple[str, dict[str, Any]]:
    """Return the URL and the prefilled values of an offer's form, following its link if need be."""
    form = offer.form
    if form is None:
        [form] = parse_main(await visit(offer.url)).iterfind(".//form[@method='post']")
    values: dict[str, Any] = {}
    for name, value in form.form_values():
        values.setdefault(name, []).append(value)
    return form.get("action"), values | dict(offer.chosen)


async def submit(visit: ConsoleClient, url: str, values: dict[str, Any]) -> str:
    """Submit and confirm a form. Return what the confirmation promised, or "" without one."""
    page = await visit(url, stop_at_confirmation=True, **values)
    main = parse_main(page)
    if not is_confirmation(page):
        return ""
    url, values = await open_form(visit, Offer("confirm", url, main.find(".//form")))
    parse_main(await visit(url, **values, confirmed="yes"))
    return read_text(main.find("section"))
