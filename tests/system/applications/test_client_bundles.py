"""Evidence bundles from a running node, through the Python client and the command line."""

import base64
from pathlib import Path

import pytest
from click.testing import CliRunner
from concordat_client import Client, bundles
from support.dev_consortium import ADA, PURPOSE, DevConsortium
from support.export_grants import APP_TOKEN, create_grant

from audit.leaves import iter_all_leaves
from audit.sources.loader import open_ledger
from cli.main import main

pytestmark = pytest.mark.slow

AUDITOR_TOKEN = "cct_dev-service-desk-auditor"


def audit(node: DevConsortium, *words: object) -> str:
    done = CliRunner().invoke(main, ["audit", *map(str, words), "--genesis", str(node.genesis)])
    assert done.exit_code == 0, done.output
    return done.output


def check(node: DevConsortium, path: Path, *options: object) -> str:
    voters = path.with_name("voters.json")
    with Client(node.url, node.token) as client:
        voters.write_bytes(client.get_voter_chain())
    return audit(node, "check", path, "--voters", voters, *options)


def test_client_saves_bundles_with_embedded_or_separate_content(
    node: DevConsortium, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, grant_id = tmp_path / "bundle.json", create_grant(node)
    with Client(node.url, APP_TOKEN, genesis=node.genesis.read_bytes()) as client:
        results = (
            client.exchange(node.grant_id, purpose=PURPOSE, case="B-1", query=ADA),
            client.export(grant_id, tmp_path / "all.csv", purpose=PURPOSE, case="B-1"),
        )
        for limit, result in ((limit, result) for limit in (2**20, 1) for result in results):
            monkeypatch.setattr(bundles, "EMBEDDED_BYTES_MAX", limit)
            separate = client.save_bundle(result, path)
            assert (separate is None) == (limit > 1)
            said = check(node, path, *(("--content", separate) if separate else ()))
            assert '"B-1"' in said and "content matches" in said and "desk acknowledged" in said


def test_disclosure_of_a_bundle_to_an_auditor_is_logged(
    node: DevConsortium, tmp_path: Path
) -> None:
    with Client(node.url, node.token) as client:
        result = client.exchange(node.grant_id, purpose=PURPOSE, case="B-2", query=ADA)
    path, reason = tmp_path / "bundle.json", "requested by the court"
    openings = ("--openings-from", node.url, "--token", AUDITOR_TOKEN, "--reason", reason)
    audit(node, "prove", "bundle", result.exchange_id, node.url, "-o", path, *openings)
    assert '"B-2"' in check(node, path)
    with open_ledger(node.url, AUDITOR_TOKEN) as source:
        assert any(reason.encode() in leaf for leaf in iter_all_leaves(source))


def test_bundle_embeds_the_exact_bytes_of_an_export(node: DevConsortium, tmp_path: Path) -> None:
    with Client(node.url, APP_TOKEN) as client:
        result = client.export(create_grant(node), tmp_path / "a.csv", purpose=PURPOSE, case="B-3")
    result.path.write_bytes(content := b'name\n"two\r\nlines"\n\n')
    response: dict[str, list[str]] = {}
    bundle = {"statement": {"openings": {"response": response}}}
    bundles.write_bundle(tmp_path / "bundle.json", bundle, result)
    assert b"".join(map(base64.b64decode, response["chunks"])) == content
