"""Every command sends a token only to its own node, and names a proxy that fails."""

import socket
from pathlib import Path

import click
import httpx2
import pytest
from click.testing import CliRunner, Result
from conformance.vectors.anchors import build_attack
from support.command_tree import get_options, walk_commands
from support.mirrors import mirror_branch

from cli import contexts, python_client
from cli.main import main

COMMANDS = {name: each for name, each in walk_commands() if "--token" in get_options(each)}

NAMING_A_NODE = {
    "audit check": "genesis.json --ledger http://named",
    "audit compare": "http://named",
    "audit openings": "http://named --mirror mirror",
    "audit subject": "SYN-0001 --reason test --provider http://named --mirror mirror",
    "audit watch": "http://named --once --mirror watched",
    "login": "http://named",
}
"""The arguments of the commands that have no default node."""

ARGUMENTS = NAMING_A_NODE | {
    "audit prove": "voters -o out",
    "dataset add": "rows.csv",
    "dataset add-service": "genesis.json",
    "dataset propose": "residents",
    "exchange find": "A-17",
}
"""Arguments that cannot be derived from a command's parameters."""

HANDLE_REQUEST = httpx2.HTTPTransport.handle_request

Sent = set[tuple[str, str]]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return mirror_branch(build_attack().old, tmp_path_factory.mktemp("tokens")).parent


@pytest.fixture
def sent(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Sent:
    """Log in to two nodes, and provide the host and token of each later request."""
    monkeypatch.chdir(folder)
    Path("rows.csv").write_text("name\nAda\n")
    genesis = (folder / "genesis.json").read_text()
    for name in ("first", "last"):
        contexts.save(
            name, contexts.SavedContext(f"http://{name}", f"of-{name}", "", None, genesis)
        )
        contexts.set_current(name)
    requests: Sent = set()

    def record(_: object, request: httpx2.Request) -> httpx2.Response:
        requests.add((request.url.host, request.headers["Authorization"].removeprefix("Bearer ")))
        return httpx2.Response(403, stream=httpx2.ByteStream(b""))

    monkeypatch.setattr(httpx2.HTTPTransport, "handle_request", record)
    return requests


def make_value(kind: click.ParamType) -> str:
    if isinstance(kind, click.Choice):
        return str(kind.choices[0])
    if isinstance(kind, click.File):
        return "-"  # after a usage error, click would leave a file open
    if isinstance(kind, click.Path):
        return "genesis.json" if kind.exists else "out.csv"
    values = {"integer range": "2", "timestamp": "2030-01-01", "text": "health/vaccinations"}
    return values.get(kind.name, "ab" * 16)


def run(name: str, *options: str, **variables: str) -> Result:
    words = []
    for parameter in COMMANDS[name].params:
        if parameter.required:
            words += parameter.opts[:1] if isinstance(parameter, click.Option) else []
            words.append(make_value(parameter.type))
    if name in ARGUMENTS:
        words = ARGUMENTS[name].split()
    return CliRunner().invoke(main, [*name.split(), *words, *options], env=variables)


@pytest.mark.parametrize("name", COMMANDS)
def test_given_token_is_not_sent_to_the_node_of_the_last_login(name: str, sent: Sent) -> None:
    results = [run(name, "--token", "given"), run(name, CONCORDAT_TOKEN="given")]
    if name in NAMING_A_NODE:
        assert sent == {("named", "given")}, results[0].output
        return
    assert not sent
    for result in results:
        assert result.exit_code == 2 and "Name the node that issued it" in result.output


@pytest.mark.parametrize("name", COMMANDS)
def test_token_of_the_environment_stays_with_its_url(name: str, sent: Sent) -> None:
    url = () if name in NAMING_A_NODE else ("--url", "http://named")
    result = run(name, *url, CONCORDAT_TOKEN="given", CONCORDAT_URL="http://issuer")
    assert result.exit_code and "token" in result.output, result.output
    assert not sent


@pytest.mark.parametrize("name", COMMANDS)
def test_saved_token_is_not_sent_to_another_node(name: str, sent: Sent) -> None:
    url = () if name in NAMING_A_NODE else ("--url", "http://named")
    for result in (run(name, *url, "--context", "first"), run(name, CONCORDAT_URL="http://named")):
        assert result.exit_code and "token" in result.output, result.output
    assert not sent


@pytest.mark.parametrize(
    "line",
    [
        "audit watch http://first http://last --once --mirror watched",
        "audit subject SYN-0001 --reason test --mirror mirror "
        "--provider http://first --provider http://last",
    ],
)
def test_each_of_several_nodes_gets_its_own_token(line: str, sent: Sent) -> None:
    assert CliRunner().invoke(main, [*line.split(), "--token", "given"]).exit_code == 2
    CliRunner().invoke(main, line.split())
    assert sent == {("first", "of-first"), ("last", "of-last")}


@pytest.mark.parametrize("more", ["mirror", "--token given", "http://last --token given"])
def test_openings_and_ledger_never_share_a_token(more: str, sent: Sent) -> None:
    line = f"audit prove bundle {'ab' * 32} -o out --openings-from http://named {more}"
    result = CliRunner().invoke(main, line.split())
    assert result.exit_code and "token" in result.output, result.output
    assert not sent


@pytest.mark.parametrize("name", COMMANDS)
def test_plain_http_passes_through_no_proxy(
    name: str, sent: Sent, monkeypatch: pytest.MonkeyPatch
) -> None:
    proxies, create = [], httpx2.HTTPTransport.__init__

    def record(transport, **settings):
        proxies.append(settings.get("proxy"))
        create(transport, **settings)

    monkeypatch.setattr(httpx2.HTTPTransport, "__init__", record)
    options = ["--token", "given", *(() if name in NAMING_A_NODE else ("--url", "http://named"))]
    run(name, *options, http_proxy="127.0.0.1:1", all_proxy="127.0.0.1:1", no_proxy="")
    assert len(proxies) >= bool(sent) and not any(proxies)


@pytest.mark.parametrize("name", COMMANDS)
def test_dead_proxy_is_named_instead_of_the_node(
    name: str, sent: Sent, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = ["--token", "given", *(() if name in NAMING_A_NODE else ("--url", "https://named"))]
    if name in NAMING_A_NODE:
        monkeypatch.setitem(ARGUMENTS, name, ARGUMENTS[name].replace("http:", "https:"))
    run(name, *options)
    monkeypatch.setattr(httpx2.HTTPTransport, "handle_request", HANDLE_REQUEST)
    monkeypatch.setattr(python_client, "RETRY_PERIOD_S", 0.001)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        proxy = f"127.0.0.1:{closed.getsockname()[1]}"
        result = run(name, *options, https_proxy=f"http://me:hunter2@{proxy}", no_proxy="")
    output = " ".join(result.output.split())
    # Some commands refuse the made-up arguments before they connect.
    assert (f"the proxy {proxy}" in output) == bool(sent), output
    assert "node running" not in output and "hunter2" not in output
