"""Checks evidence bundles with the command line, the Python client and the browser's verifier."""

import json
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from click.testing import CliRunner

from cli.main import main
from ledger.genesis import GenesisFile
from support.browser_verifier import verify_in_browser, verify_with_client
from support.paths import PROJECT

BUNDLE_JS = PROJECT / "client" / "concordat_client" / "browser" / "bundle.js"


class Verdict(NamedTuple):
    """The facts on which all verifiers agree, and the command line's sentences."""

    facts: dict[str, Any]
    text: str


def check_bundles(genesis: GenesisFile, *bundles: bytes) -> list[Verdict | None]:
    """Return the verdict on each bundle, or None if it is invalid. Fail if the verifiers differ."""
    trusted = genesis.to_json()
    inputs: Any = [{"proof": each.decode(), "genesis": trusted.decode()} for each in bundles]
    verdicts = []
    for bundle, in_browser in zip(bundles, verify_in_browser(BUNDLE_JS, inputs), strict=True):
        verdict = _check_with_command(bundle, trusted)
        in_client = verify_with_client(bundle, trusted, None)
        facts = verdict and verdict.facts
        assert (in_client and in_client.facts) == facts
        assert (in_browser and in_browser["facts"]) == facts
        verdicts.append(verdict)
    return verdicts


def _check_with_command(bundle: bytes, genesis: bytes) -> Verdict | None:
    with TemporaryDirectory() as folder:
        Path(folder, "bundle.json").write_bytes(bundle)
        Path(folder, "genesis.json").write_bytes(genesis)
        command = ["audit", "check", f"{folder}/bundle.json", f"--genesis={folder}/genesis.json"]
        result = json.loads(CliRunner().invoke(main, [*command, "--format=json"]).stdout)
    if result["verdict"] == "invalid":
        return None
    return Verdict(result["facts"], " ".join(result["statement"]))
