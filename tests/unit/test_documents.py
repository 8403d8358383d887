"""The documents that people write stay short."""

from pathlib import Path

from documents import PART

WORDS_MAX = 25_000
"""Limit of the words in all documents, without the parts that the code writes."""


def test_all_documents_together_have_a_limit(project: Path) -> None:
    patterns = ("*.md", "client/*.md", "docker/**/*.md", "docs/**/*.md", "examples/**/*.md")
    texts = (page.read_text("utf-8") for each in patterns for page in project.glob(each))
    words = sum(len(PART.sub("", text).split()) for text in texts)
    assert 0 < words <= WORDS_MAX
