"""Entry points: `/`, `/console`, and URLs that users know from other products."""

from node.web.console.page_context import PUBLIC, PageContext, PageResponse, WebPage

LANDING_PAGES = {
    "steward": "/console/inbox",
    "dpo": "/console/data-protection",
    "operator": "/console/node",
}
"""The roles that start at their own work. Managers (delegates) and auditors get the overview."""


def _redirect_to_landing_page(ctx: PageContext) -> PageResponse:
    return ctx.redirect(LANDING_PAGES.get(ctx.token.role, "/console/overview"))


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
