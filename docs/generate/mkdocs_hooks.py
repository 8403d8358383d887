"""MkDocs hooks that adapt the repository's Markdown files to the site.

The files have no front matter, because they are also read in the repository.
"""

import posixpath
import re
from typing import Any

LINK = re.compile(r"\[([^\]]*)\]\((\.\./[^()\s#]*)[^()\s]*\)")

SEARCH_BOOSTS = {"get-started": 1, "guides": 2, "concepts": 1, "reference": 0.3, "internals": 0.1}
"""Factors for search scores, by directory. Somebody who searches usually has a task."""


def on_page_markdown(markdown: str, *, page: Any, **_: Any) -> str:
    """Set a page's search options, and rewrite its links to repository files."""
    directory = posixpath.dirname(page.file.src_uri)
    page.meta["search"] = {
        "exclude": page.parent is None,  # the page is in no section of the navigation
        "boost": SEARCH_BOOSTS.get(directory, 1),
    }
    return _replace_repository_links(markdown, directory)


def _replace_repository_links(markdown: str, directory: str) -> str:
    """Show the path instead of each link that leaves docs/, whose target the site lacks."""

    def replace(link: re.Match[str]) -> str:
        target = posixpath.normpath(posixpath.join("docs", directory, link[2]))
        if target.startswith("docs/"):
            return link[0]
        return f"`{target}`" if target.endswith(link[1].strip("`")) else f"{link[1]} (`{target}`)"

    return LINK.sub(replace, markdown)
