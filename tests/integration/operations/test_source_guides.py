"""The guides to connecting a file and an HTTP API, with their commands and output."""

import json
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Department
from support.json_api import Reply, json_api
from support.node_user import invoke_in_child
from support.runbook_commands import code_blocks, page_line
from support.unprivileged_node import run_unprivileged_node

from cli.main import main

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def node() -> Iterator[Department]:
    yield from run_unprivileged_node()


def run(node: Department, command: str, *options: str) -> str:
    _, *arguments = shlex.split(command.replace("/var/lib/concordat", str(node.folder)))
    login = (f"--url={node.url}", f"--token={node.tokens['steward']}")
    done = invoke_in_child(main, [*arguments, *options, *login])
    assert done.exit_code == 0, done.output
    return "".join(f"{line.rstrip()}\n" for line in done.output.splitlines())


def test_connect_a_file(node: Department) -> None:
    content, preview = code_blocks("Add the file", "csv", "text", guide="file-sources.md")
    file = node.folder / "parks.csv"
    file.write_text(content)
    file.chmod(0o644)
    command = page_line("concordat dataset add", guide="file-sources.md")
    assert preview in run(node, command, f"--config={node.folder}/node.toml")


def test_connect_an_api(node: Department, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    [source] = code_blocks("One record per request", "toml", guide="http-sources.md")
    preview, entries = code_blocks("Publish the table", "text", "json", guide="http-sources.md")
    records = {"/people/SYN-1": {"id": 1, "code": "SYN-1"}}
    steward = node.client("steward")
    monkeypatch.chdir(tmp_path)
    with json_api() as api:
        api.respond = lambda call: records.get(call.path, Reply({}, 404))
        with (node.folder / "node.toml").open("a") as config:
            config.write("\n" + source.replace("https://api.example", api.url))
        steward.post("/v1/sources/reload")
        assert preview in run(node, page_line("concordat dataset propose", guide="http-sources.md"))
        draft = tmp_path / "people.json"
        draft.write_text(json.dumps(json.loads(draft.read_text()) | json.loads(f"{{{entries}}}")))
        run(node, page_line("concordat dataset publish", guide="http-sources.md"))
    assert steward.get("/v1/datasets/housing/people")["subject_field"] == "code"
