"""Commands that call a node report user errors with a remedy."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import ClassVar

import pytest
from click.testing import CliRunner, Result

from cli.main import main

GETTING = ("exchange", "get", "5b88", "--purpose", "dpv:ServiceProvision", "--case", "A-17")
NOBODY = "http://127.0.0.1:1"


class StaticPageHandler(BaseHTTPRequestHandler):
    """A web server that is not a node. The start of the path selects the content type."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", f"text/{self.path.split('/')[1]}")
        self.end_headers()
        self.wfile.write(b"<p>It works!</p>")

    def log_message(self, *_: object) -> None:
        pass


class NoQuorumHandler(BaseHTTPRequestHandler):
    """A node without a quorum, which accepts a record but cannot report its outcome."""

    keys: ClassVar[list[str]] = []

    def do_GET(self) -> None:
        if self.path == "/v1/whoami":
            identity = {"name": "anna", "role": "steward", "department": "housing"}
            NoQuorumHandler._answer(self, 200, identity)
            return
        self._answer(200, {"not_ready_reason": "registry and tax-office are not connected"})

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.keys.append(self.headers["Idempotency-Key"])
        said = {"title": "The outcome was not known in time.", "detail": "a record is on its way"}
        self._answer(504, {"type": "x:unknown-outcome", "remedy": "Ask again.", **said})

    def _answer(self, status: int, content: dict[str, str]) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(content).encode())

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def serving(handler: type[BaseHTTPRequestHandler]) -> Iterator[str]:
    server = HTTPServer(("127.0.0.1", 0), handler)
    thread = Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    yield f"http://127.0.0.1:{server.server_port}"
    server.shutdown()
    thread.join()
    server.server_close()


@pytest.fixture(scope="module")
def site() -> Iterator[str]:
    with serving(StaticPageHandler) as url:
        yield url


def run_command(*words: str, url: str = NOBODY, token: str = "cct_x") -> Result:
    done = CliRunner().invoke(main, [*words, "--url", url, "--token", token])
    assert isinstance(done.exception, SystemExit), done.exception
    return done


def assert_error(done: Result, words: str, remedy: str) -> None:
    assert done.exit_code == 3, done.output
    assert words in done.output and f"what to do: {remedy}" in done.output


@pytest.mark.parametrize(
    ("conditions", "said"),
    [
        (("--where", "id_number=A", "--where", "id_number=B"), "--where specifies id_number twice"),
        (("--where", "id_number=A", "--query", "{}"), "specify exactly one of"),
        (("--all", "--query", "{}"), "specify exactly one of"),
        ((), "specify exactly one of"),
    ],
)
def test_mutually_exclusive_conditions_are_rejected(conditions: tuple[str, ...], said: str) -> None:
    done = run_command(*GETTING, *conditions)
    assert done.exit_code == 2 and said in done.output


@pytest.mark.parametrize("words", [("show", ""), ("revoke", "", "--reason", "it is over")])
def test_empty_id_is_usage_error(words: tuple[str, ...]) -> None:
    done = run_command("grant", *words)
    assert done.exit_code == 2 and "is a shell variable unset?" in done.output


def test_malformed_token_is_reported_but_never_printed(tmp_path: Path) -> None:
    assert_error(
        run_command("node", "status", token=""), "no token was given", "Pass --token or set"
    )
    for token in ("é", "cct_a cct_b", "cct_a\n"):
        assert_error(
            run_command("node", "status", token=token), "is not a valid token", "Pass the token"
        )
    file = tmp_path / "token"
    file.write_text("cct_a")
    done = run_command("node", "status", token=str(file))
    assert_error(done, "the value is a file name", f"Write @{file}")
    for data in (b"", b"cct_a\ncct_b\n", b"cct_a\xff"):
        file.write_bytes(data)
        done = run_command("node", "status", token=f"@{file}")
        assert_error(done, f"the token file {file} is not a valid token", "Pass the token exactly")
        assert "cct_a" not in done.output


def test_value_that_cannot_be_sent_over_http_is_reported() -> None:
    assert_error(
        run_command("node", "status", url="http://[::1"),
        "is not a valid URL",
        "Use http://HOST:PORT.",
    )
    correct = "Correct the input"
    assert_error(
        run_command(*GETTING, "--query", '{"where": {"age": NaN}}'),
        "cannot encode the request",
        correct,
    )
    assert_error(
        run_command("grant", "show", os.fsdecode(b"\xff")), "cannot encode the request", correct
    )


def test_binary_policy_file_is_reported(tmp_path: Path) -> None:
    file = tmp_path / "births.cedar"
    file.write_bytes("permit(…);".encode("cp1252"))
    assert_error(
        run_command("policy", "simulate", "births", str(file)),
        f"{file} is not valid UTF-8",
        "Save the policy",
    )


def test_web_server_that_is_not_node_is_detected(site: str) -> None:
    for words in (("node", "status"), ("policy", "show", "health/births")):
        assert_error(run_command(*words, url=f"{site}/html"), "status 200", "Is this a node?")
    assert_error(
        run_command("node", "status", url=f"{site}/plain"), "status 200", "Is this a node?"
    )


def test_dataset_without_publisher_gets_specific_error() -> None:
    why = ("--field=name", "--purpose=dpv:ServiceProvision", "--legal-basis=dpv:PublicInterest")
    for words in (("grant", "request", "births", *why), ("dataset", "show", "births")):
        assert_error(
            run_command(*words), "births is not a valid dataset name", "Use publisher/name"
        )


def test_plain_http_to_tls_node_suggests_https_url() -> None:
    class Silent(StaticPageHandler):
        def do_GET(self) -> None:
            self.close_connection = True

    with serving(Silent) as url:
        done = run_command("node", "status", url=url)
    assert done.exit_code == 3 and "Pass --url with https://" in done.output


def test_unknown_outcome_reports_cause_and_idempotency_key() -> None:
    revoking = ("grant", "revoke", "5b88", "--reason", "it is over")
    with serving(NoQuorumHandler) as url:
        done = run_command(*revoking, url=url)
        [key] = NoQuorumHandler.keys
        assert_error(
            done, "the node is not ready: registry and tax-office are not", "Repeat the command"
        )
        assert f"--idempotency-key {key};" in done.output
        run_command(*revoking, "--idempotency-key", key, url=url)
        run_command(*revoking, url=url)
    assert NoQuorumHandler.keys[1] == key != NoQuorumHandler.keys[2], "another command is no retry"


def test_proxy_error_is_reported_with_idempotency_key() -> None:
    class Proxy(NoQuorumHandler):
        def _answer(self, status: int, content: dict[str, str]) -> None:
            self.send_error(502)  # in HTML

    with serving(Proxy) as url:
        done = run_command("grant", "revoke", "5b88", "--reason", "it is over", url=url)
    assert done.exit_code == 3 and "a proxy got no response from the node" in done.output
    assert (
        f"--idempotency-key {NoQuorumHandler.keys[-1]}; it will write at most once" in done.output
    )


@pytest.mark.parametrize("grant_id", ["5B88AA01", "5b88aa01…", "5b88aa01...", "'5b88aa01"])
def test_id_is_accepted_as_any_output_prints_it(grant_id: str) -> None:
    class Echo(NoQuorumHandler):
        def do_GET(self) -> None:
            self._answer(200, {"path": self.path})

    with serving(Echo) as url:
        words = ["grant", "show", grant_id, "--url", url, "--token", "cct_x", "--format=json"]
        assert json.loads(CliRunner().invoke(main, words).stdout) == {"path": "/v1/grants/5b88aa01"}
