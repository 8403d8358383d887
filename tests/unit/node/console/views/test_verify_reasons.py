"""The page that checks proofs has words for every reason, and for every kind of record."""

import re
from pathlib import Path

from contracts.registry import CONTRACTS
from node.console.views.verify import KINDS, REASONS


def test_the_page_has_a_message_for_every_error_code(project: Path) -> None:
    scripts = (project / "client" / "browser" / name for name in ("verify.js", "uses.js"))
    source = "".join(each.read_text(encoding="utf-8") for each in scripts)
    raised = r'(?:require\(.*, |new (?:Refused|Unchecked)\()"([^"]+)"(?:, {.*})?\);$'
    assert set(re.findall(raised, source, re.MULTILINE)) == set(REASONS)


def test_the_page_has_words_for_every_kind_of_record() -> None:
    assert set(CONTRACTS) == set(KINDS)
