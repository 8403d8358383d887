"""MkDocs hook for links to repository files outside docs/.

Such links work when the pages are read in the repository, but the site does not contain their
targets, so it shows the path instead. `tests/test_docs.py` checks that the targets exist.
"""

import posixpath
import re
from typing import Any

LINK = re.compile(r"\[([^\]]*)\]\((\.\./[^()\s#]*)[^()\s]*\)")


def on_page_markdown(markdown: str, *, page: Any, **_: Any) -> str:
    """Replace each link that leaves docs/ with its text and the target's repository path."""

    def replace(link: re.Match[str]) -> str:
        directory = posixpath.dirname(page.file.src_uri)
        target = posixpath.normpath(posixpath.join("docs", directory, link[2]))
        if target.startswith("docs/"):
            return link[0]
        return f"`{target}`" if target.endswith(link[1].strip("`")) else f"{link[1]} (`{target}`)"

    return LINK.sub(replace, markdown)
