"""`verify`: the proof page has a message for every error and record kind."""

import re
from pathlib import Path

from contracts.registry import CONTRACTS
from node.web.console.views.verify import KINDS, REASONS


def test_every_error_code_has_message(project: Path) -> None:
    scripts = (
        project / "client" / "concordat_client" / "browser" / name
        for name in ("verify.js", "access-log.js", "bundle.js")
    )
    source = "".join(each.read_text(encoding="utf-8") for each in scripts)
    errors = "InvalidProof|Newer|Unchecked|Unconfirmed"
    raised = rf'(?:require\(.*, |new (?:{errors})\()"([^"]+)"(?:, {{.*}})?\);$'
    assert set(re.findall(raised, source, re.MULTILINE)) == set(REASONS)


def test_every_record_kind_has_description() -> None:
    assert set(CONTRACTS) == set(KINDS)
