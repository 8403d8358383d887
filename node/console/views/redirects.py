"""Entry points: `/`, `/console`, and URLs that users know from other products."""

from node.console.page_context import PUBLIC, PageContext, PageResponse, WebPage
from node.errors import LocalizedText
from node.handlers.problems import Problem

LANDING_PAGES = {
    "operator": "/console/node",
    "delegate": "/console/consortium",
    "auditor": "/console/alerts",
    "dpo": "/console/data-protection",
}
"""Landing page of each role that does not start at its first navigation entry."""


def _redirect_to_landing_page(ctx: PageContext) -> PageResponse:
    if ctx.token.role in LANDING_PAGES:
        return ctx.redirect(LANDING_PAGES[ctx.token.role])
    if ctx.menu:
        return ctx.redirect(ctx.menu[0].path)
    raise Problem("not-found", LocalizedText("no page is available for your role"))


def _redirect_to_console(ctx: PageContext) -> PageResponse:
    return ctx.redirect("/console")


def _redirect_to_api_docs(ctx: PageContext) -> PageResponse:
    return ctx.redirect("/docs")


PAGES = (
    WebPage("/console", _redirect_to_landing_page),
    WebPage("/", _redirect_to_console, roles=PUBLIC),
    WebPage("/ui", _redirect_to_console, roles=PUBLIC),
    WebPage("/redoc", _redirect_to_api_docs, roles=PUBLIC),
)
