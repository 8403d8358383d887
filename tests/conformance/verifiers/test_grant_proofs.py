"""What the verifiers say about a grant. `system/browser/test_proofs.py` tests the page likewise."""

import json
import re
from pathlib import Path
from typing import get_args

import pytest
from click.testing import CliRunner
from support.browser_verifier import compare, verify_with_client
from support.grant_situations import (
    CONSORTIUM,
    PERMISSION,
    SITUATIONS,
    STATUS_WORDS,
    Situation,
    prove_situation,
)
from support.paths import PROJECT

from audit.proofs.grant import Validity
from cli.main import main

GENESIS = CONSORTIUM.genesis_file.to_json()


def test_every_validity_has_a_situation() -> None:
    assert {each.validity for each in SITUATIONS} == {*get_args(Validity)} == STATUS_WORDS.keys()


@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda each: each.steps)
def test_command_line_states_the_request_and_claims_no_permission(
    situation: Situation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    files = zip(("proof", "voters", "genesis"), (*prove_situation(situation), GENESIS), strict=True)
    for name, data in files:
        Path(name).write_bytes(data)
    done = CliRunner().invoke(main, "audit check proof --genesis genesis --voters voters --json")
    assert done.exit_code == 0, done.output
    result = json.loads(done.stdout)
    text = " ".join(result["statement"])
    assert result["facts"]["validity"] == situation.validity
    assert STATUS_WORDS[situation.validity][0] in result["statement"][0]
    assert re.findall("asked to read (.*?) of ", text) == [", ".join(situation.requested)]
    is_partial = situation.granted not in (None, situation.requested)
    granted = [", ".join(situation.granted or ())] if is_partial else []
    assert re.findall("approved only in part: (.*?) of ", text) == granted
    assert ("in an amendment" in text) == (result["facts"]["version"] > 1)
    assert ("is not decided" in text) == situation.steps.endswith("amend")
    assert ("dataset may have been withdrawn" in text) == (
        situation.validity in ("approved", "not-started")
    )
    assert not re.search(PERMISSION, text)


def test_python_client_and_browser_derive_the_same_validity() -> None:
    files = [(proof, GENESIS, voters) for proof, voters in map(prove_situation, SITUATIONS)]
    for situation, arguments in zip(SITUATIONS, files, strict=True):
        verified = verify_with_client(*arguments)
        assert verified is not None and verified.facts["validity"] == situation.validity
    assert compare(PROJECT / "client/concordat_client/browser/verify.js", [*files]) == len(files)
