"""Addresses at which people arrive by chance: `/`, `/console`, and those of other products."""

from node.console.page_context import EVERYBODY, PageContext, PageResponse, WebPage
from node.errors import LocalizedText
from node.http.problems import Problem

FIRST = {
    "operator": "/console/node",
    "delegate": "/console/consortium",
    "auditor": "/console/oversight",
}
"""The page that each role opens first, where the navigation begins with another."""


def _first(visit: PageContext) -> PageResponse:
    """Lead to the page of the person's role, or to the first one of the navigation."""
    if visit.token.role in FIRST:
        return visit.go(FIRST[visit.token.role])
    for page in visit.menu:
        return visit.go(page.path)
    raise Problem("not-found", LocalizedText("no page is for your role"))


def _console(visit: PageContext) -> PageResponse:
    return visit.go("/console")


def _programs(visit: PageContext) -> PageResponse:
    return visit.show("programs.html")


PAGES = (
    WebPage("/console", _first),
    WebPage("/", _console, roles=EVERYBODY),
    WebPage("/ui", _console, roles=EVERYBODY),
    WebPage("/docs", _programs, roles=EVERYBODY),
    WebPage("/redoc", _programs, roles=EVERYBODY),
)
