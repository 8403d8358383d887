"""`concordat ledger`, against a running consortium."""

import json
import re
import subprocess
from collections.abc import Iterator

import pytest
from click.testing import CliRunner, Result
from concordat_client import Client
from support.dev_consortium import ADA, PURPOSE, DevConsortium, run_dev_consortium
from support.runbook_commands import page_command, page_line

from cli.main import main

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevConsortium]:
    with run_dev_consortium(tmp_path_factory.mktemp("ledger")) as consortium:
        look_up(consortium)
        yield consortium


def look_up(node: DevConsortium) -> tuple[str, str]:
    with Client(node.url, node.token) as client:
        result = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
    return result.exchange_id, result.receipt_record


def invoke(node: DevConsortium, command: str, *, exit_code: int = 0) -> Result:
    environment = {"CONCORDAT_URL": node.url, "CONCORDAT_TOKEN": node.token}
    result = CliRunner().invoke(
        main, command.removeprefix("concordat "), env=environment, catch_exceptions=False
    )
    assert result.exit_code == exit_code, result.output
    return result


def test_log_lists_the_newest_record_first(node: DevConsortium) -> None:
    _, record_id = look_up(node)
    text = invoke(node, "ledger log --kind exchange.receipts -n 2").stdout
    assert text.startswith(f"record {record_id}\n") and text.count("states that it accepted ") == 2


@pytest.mark.parametrize("options", ["", "--department registry"])
def test_log_folds_routine_records_into_a_line_with_the_command_that_lists_them(
    node: DevConsortium, options: str
) -> None:
    _, record_id = look_up(node)
    first, decision = invoke(node, f"ledger log --oneline -n 1 {options}").stdout.splitlines()
    match = re.fullmatch(r"\.\.\. (\d+) routine records?: (concordat .*)", first)
    assert match is not None and "states that" not in decision
    opened = invoke(node, f"{match[2]} --oneline -n 999").stdout
    assert record_id[:16] in opened and len(opened.splitlines()) == int(match[1])


def test_log_lists_every_record_on_request_and_for_scripts(node: DevConsortium) -> None:
    _, record_id = look_up(node)
    assert f"record {record_id}" in invoke(node, "ledger log --all").stdout
    records = json.loads(invoke(node, "ledger log --format json").stdout)
    assert record_id in [record["record_id"] for record in records]


def test_log_filters_by_author_and_group_of_kinds(node: DevConsortium) -> None:
    line = page_line("concordat ledger log --kind", guide="console.md")
    text = invoke(node, f"{line} --department service-desk --oneline").stdout
    assert node.grant_id[:16] in text
    assert all("requested access to" in line for line in text.splitlines())


def test_show_accepts_every_kind_of_id(node: DevConsortium) -> None:
    exchange_id, record_id = look_up(node)
    record = json.loads(invoke(node, f"ledger show {record_id[:16]} --format json").stdout)
    assert record["signature"] in invoke(node, f"ledger show {exchange_id}").stdout
    assert f"record {record_id}" in invoke(node, f"ledger show {record['height']}").stdout
    assert (
        "Previous:" in invoke(node, page_line("concordat ledger show", guide="console.md")).stdout
    )
    assert PURPOSE in invoke(node, f"ledger show {node.grant_id}").stdout


@pytest.mark.parametrize("command", ["log -n 1", "show 1"])
def test_named_command_verifies_the_word_of_the_node(
    node: DevConsortium, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    note = invoke(node, f"ledger {command}").stderr
    assert "the node's word" in note
    monkeypatch.chdir(node.genesis.parent)
    invoke(node, note.rpartition("concordat ")[2])


@pytest.mark.parametrize("command", ["log -f -n 0 --department nope", "log --kind x", "show x"])
def test_invalid_input_is_an_error(node: DevConsortium, command: str) -> None:
    assert "invalid-request" in invoke(node, f"ledger {command}", exit_code=3).stderr


def test_follow_prints_each_new_record_once_into_a_pipe(node: DevConsortium) -> None:
    _, record_id = look_up(node)
    options = f"-n 1 --kind exchange.receipts --url {node.url} --token {node.token}"
    command = (
        page_command("concordat ledger log --oneline", {}, guide="console.md") + options.split()
    )
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            for _ in range(3):
                assert process.stdout.readline().startswith(record_id[:16])
                record_id = look_up(node)[1]
        finally:
            process.terminate()
