"""The console's navigation: a few sections, each with a tab for each of its pages."""

from collections.abc import Iterable
from typing import NamedTuple

from common.i18n import N_
from node.web.console.page_context import WebPage


class Section(NamedTuple):
    """An item of the main navigation. It links to its first tab.

    Attributes:
        label: Untranslated.
        tabs: The untranslated label of each page, by path.
    """

    label: str
    tabs: dict[str, str]


SECTIONS = (
    Section(N_("Overview"), {"/console/overview": N_("Overview")}),
    Section(N_("Inbox"), {"/console/inbox": N_("Inbox")}),
    Section(
        N_("Data sharing"),
        {
            "/console/catalogue": N_("Catalogue"),
            "/console/grants": N_("Grants"),
        },
    ),
    Section(
        N_("Oversight"),
        {
            "/console/alerts": N_("Alerts"),
            "/console/access-log": N_("Access log"),
            "/console/exchanges": N_("Exchange log"),
            "/console/exchange": N_("Find an exchange"),
        },
    ),
    Section(
        N_("Data protection"),
        {
            "/console/data-protection": N_("Access report"),
            "/console/data-protection/consents": N_("Consents"),
            "/console/data-protection/processing": N_("Processing activities"),
            "/console/data-protection/retention": N_("Retention"),
        },
    ),
    Section(N_("Ledger"), {"/console/ledger": N_("Ledger")}),
    Section(
        N_("Consortium"),
        {"/console/consortium": N_("Members and proposals"), "/console/node": N_("Node status")},
    ),
)


def build_menu(pages: Iterable[WebPage], role: str) -> list[Section]:
    """Return the sections and tabs that a role may open."""
    allowed = {page.path for page in pages if role in page.roles}
    menu = []
    for section in SECTIONS:
        tabs = {path: label for path, label in section.tabs.items() if path in allowed}
        if tabs:
            menu.append(Section(section.label, tabs))
    return menu


def find_current_tab(url_path: str) -> str:
    """Return the path of the nearest tab at or above a URL path, or "" if there is none."""
    paths = (path for section in SECTIONS for path in section.tabs)
    return max((path for path in paths if f"{url_path}/".startswith(f"{path}/")), default="")
