"""The page that checks proofs has words for every reason, and for every kind of record."""

import re
from pathlib import Path

from contracts.registry import CONTRACTS
from node.console.verify import KINDS, REASONS


def test_the_page_knows_all_that_the_check_says(project: Path) -> None:
    scripts = (project / "client" / "browser" / name for name in ("verify.js", "uses.js"))
    text = "".join(each.read_text(encoding="utf-8") for each in scripts)
    said = re.findall(r'(?:require\([^;]*?|Refused\(|Error\()\s*[`"]([^`"]+\.|[^`"]+\?)[`"]', text)
    said = [re.sub(r"\$\{[^}]+\}", "{}", each) for each in said]
    known = {re.sub(r"\{\w+\}", "{}", each) for each in REASONS}
    assert len(said) > 20
    assert set(said) <= known


def test_the_page_has_words_for_every_kind_of_record() -> None:
    assert set(CONTRACTS) == set(KINDS)
