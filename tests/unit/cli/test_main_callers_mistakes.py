"""What a person can get wrong with a node's commands: each ends in words on what to do."""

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


class Page(BaseHTTPRequestHandler):
    """A web server that is no node: it has one page, of the type that its address begins with."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", f"text/{self.path.split('/')[1]}")
        self.end_headers()
        self.wfile.write(b"<p>It works!</p>")

    def log_message(self, *_: object) -> None:
        pass


class Alone(BaseHTTPRequestHandler):
    """A node without a majority: it takes a record, and cannot say what becomes of it."""

    keys: ClassVar[list[str]] = []

    def do_GET(self) -> None:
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
    thread = Thread(target=server.serve_forever)
    thread.start()
    yield f"http://127.0.0.1:{server.server_port}"
    server.shutdown()
    thread.join()
    server.server_close()


@pytest.fixture(scope="module")
def site() -> Iterator[str]:
    with serving(Page) as url:
        yield url


def called(*words: str, url: str = NOBODY, token: str = "cct_x") -> Result:
    done = CliRunner().invoke(main, [*words, "--url", url, "--token", token])
    assert isinstance(done.exception, SystemExit), done.exception
    return done


def told(done: Result, words: str, remedy: str) -> None:
    assert done.exit_code == 1, done.output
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
def test_of_conditions_that_exclude_each_other_none_is_passed_over(
    conditions: tuple[str, ...], said: str
) -> None:
    done = called(*GETTING, *conditions)
    assert done.exit_code == 2 and said in done.output


@pytest.mark.parametrize("words", [("show", ""), ("revoke", "", "--reason", "it is over")])
def test_an_empty_id_is_wrong_usage(words: tuple[str, ...]) -> None:
    done = called("grant", *words)
    assert done.exit_code == 2 and "is a shell variable unset?" in done.output


def test_what_is_no_token_is_said_and_never_shown(tmp_path: Path) -> None:
    told(called("node", "status", token=""), "no token was given", "Pass --token or set")
    for token in ("é", "cct_a cct_b", "cct_a\n"):
        told(called("node", "status", token=token), "is not a valid token", "Pass the token")
    file = tmp_path / "token"
    file.write_text("cct_a")
    done = called("node", "status", token=str(file))
    told(done, "the value is a file name", f"Write @{file}")
    for data in (b"", b"cct_a\ncct_b\n", b"cct_a\xff"):
        file.write_bytes(data)
        done = called("node", "status", token=f"@{file}")
        told(done, f"the token file {file} is not a valid token", "Pass the token exactly")
        assert "cct_a" not in done.output


def test_what_no_request_can_carry_is_said() -> None:
    told(called("node", "status", url="http://[::1"), "is not a valid URL", "Use http://HOST:PORT.")
    correct = "Correct the input"
    told(
        called(*GETTING, "--query", '{"where": {"age": NaN}}'), "cannot encode the request", correct
    )
    told(called("grant", "show", os.fsdecode(b"\xff")), "cannot encode the request", correct)


def test_a_policy_that_is_no_text_is_said(tmp_path: Path) -> None:
    file = tmp_path / "births.cedar"
    file.write_bytes("permit(…);".encode("utf-16"))
    told(
        called("policy", "simulate", "births", str(file)),
        f"{file} is not valid UTF-8",
        "Save the policy",
    )


def test_a_web_server_that_is_no_node_is_told_from_one(site: str) -> None:
    for words in (("node", "status"), ("policy", "show", "health/births")):
        told(called(*words, url=f"{site}/html"), "status 200", "Is this a node?")
    told(called("node", "status", url=f"{site}/plain"), "status 200", "Is this a node?")


def test_a_dataset_without_its_publisher_is_told_apart_from_a_wrong_request() -> None:
    why = ("--field=name", "--purpose=dpv:ServiceProvision", "--legal-basis=dpv:Consent")
    for words in (("grant", "request", "births", *why), ("dataset", "show", "births")):
        told(called(*words), "births is not a valid dataset name", "Use publisher/name")


def test_plain_http_to_a_node_with_a_certificate_is_told_to_use_the_other_address() -> None:
    class Silent(Page):
        def do_GET(self) -> None:
            self.close_connection = True

    with serving(Silent) as url:
        done = called("node", "status", url=url)
    assert done.exit_code == 3 and "Pass --url with https://" in done.output


def test_an_unknown_outcome_names_the_obstacle_and_the_key_of_a_retry() -> None:
    revoking = ("grant", "revoke", "5b88", "--reason", "it is over")
    with serving(Alone) as url:
        done = called(*revoking, url=url)
        [key] = Alone.keys
        told(done, "the node is not ready: registry and tax-office are not", "Repeat the command")
        assert f"--idempotency-key {key};" in done.output
        called(*revoking, "--idempotency-key", key, url=url)
        called(*revoking, url=url)
    assert Alone.keys[1] == key != Alone.keys[2], "another command is no retry"


def test_a_proxy_without_the_nodes_answer_is_told_with_the_key_of_a_retry() -> None:
    class Proxy(Alone):
        def _answer(self, status: int, content: dict[str, str]) -> None:
            self.send_error(502)  # in HTML

    with serving(Proxy) as url:
        done = called("grant", "revoke", "5b88", "--reason", "it is over", url=url)
    assert done.exit_code == 3 and "a proxy got no response from the node" in done.output
    assert f"--idempotency-key {Alone.keys[-1]}; it will write at most once" in done.output
