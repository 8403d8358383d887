"""Runs `concordat-node dev` for tests, with HTTP transports that inject faults."""

import json
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx2

from node.web.handlers.problems import Problem
from support.cluster import build_command
from support.ports import free_ports
from support.runbook_commands import page_command
from support.write_load import wait_for

PURPOSE = "dpv:ResearchAndDevelopment"
STEWARD = "cct_dev-service-desk-steward"
ADA = {"where": {"id_number": "SYN-0001"}}


@dataclass(frozen=True, slots=True)
class DevConsortium:
    """A running development consortium. `token` has the steward role."""

    url: str
    token: str
    grant_id: str
    genesis: Path


@contextmanager
def run_dev_consortium(directory: Path) -> Iterator[DevConsortium]:
    """Run a development consortium in `directory` for the duration of the block."""
    log, address = directory / "log", f"127.0.0.1:{free_ports(7)[0]}"
    with log.open("wb") as file:
        command = page_command(
            "concordat-node dev",
            {"/tmp/play": directory / "dev"},
            guide="build-an-application.md",
        )
        command += ["--http-listen", address]
        process = subprocess.Popen(command, stdout=file, stderr=file)

    def search_log(pattern: str) -> str:
        match = re.search(pattern, log.read_text(encoding="utf-8"))
        return match[1] if match else ""

    try:
        grant_id = r"GRANT=([0-9a-f]{64})"
        wait_for(
            lambda: search_log(grant_id) or process.poll() is not None, "the consortium to be up"
        )
        assert process.poll() is None, log.read_text(encoding="utf-8")
        (genesis, *_) = sorted((directory / "dev").glob("*/genesis.json"))
        yield DevConsortium(f"http://{address}", STEWARD, search_log(grant_id), genesis)
    finally:
        process.terminate()
        process.wait()


@contextmanager
def run_city(directory: Path, *options: str) -> Iterator[dict[str, Any]]:
    """Run `concordat-node dev` on free ports, and yield the JSON that it prints."""
    command = build_command(
        "concordat-node", "dev", str(directory), "--json", "--http-listen=127.0.0.1:0", *options
    )
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            yield json.loads(process.stdout.readline())
        finally:
            process.terminate()


class DroppingTransport(httpx2.HTTPTransport):
    """Delivers every request to the node but drops the first `count` responses.

    If `status` is given, a dropped response is replaced by a proxy's HTML error page with that
    status.

    Attributes:
        keys: The Idempotency-Key header of each request.
    """

    def __init__(self, count: int, *, status: int | None = None) -> None:
        super().__init__()
        self._status = status
        self._remaining = count
        self.keys: list[str | None] = []

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        response = super().handle_request(request)
        self.keys.append(request.headers.get("Idempotency-Key"))
        if self._remaining:
            self._remaining -= 1
            response.close()
            if self._status is not None:
                return httpx2.Response(self._status, html="<h1>Bad Gateway</h1>")
            raise httpx2.ReadError("the response was lost")
        return response


class TruncatingTransport(httpx2.HTTPTransport):
    """Breaks the connection after `size` bytes of each response."""

    def __init__(self, size: int) -> None:
        super().__init__()
        self._size = size
        self.cuts = 0

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        response = super().handle_request(request)
        assert isinstance(response.stream, httpx2.SyncByteStream)
        return httpx2.Response(
            response.status_code,
            headers=response.headers,
            stream=_TruncatedStream(self, response.stream),
        )

    @property
    def size(self) -> int:
        """Number of bytes delivered before the connection breaks."""
        return self._size


class _TruncatedStream(httpx2.SyncByteStream):
    def __init__(self, transport: TruncatingTransport, stream: httpx2.SyncByteStream) -> None:
        self._transport, self._stream = transport, stream

    def __iter__(self) -> Iterator[bytes]:
        remaining = self._transport.size
        for chunk in self._stream:
            yield chunk[:remaining]
            remaining -= len(chunk)
            if remaining <= 0:
                self._transport.cuts += 1
                raise httpx2.ReadError("the connection broke")

    def close(self) -> None:
        self._stream.close()


def build_problem_response(problem: Problem) -> httpx2.Response:
    """Return the response that a node sends for a problem, with all its headers."""
    response = problem.response()
    return httpx2.Response(
        response.status_code, content=bytes(response.body), headers=response.raw_headers
    )


class LeaderlessTransport(httpx2.HTTPTransport):
    """Simulates a node without a leader. `count` is the number of requests so far."""

    def __init__(self) -> None:
        super().__init__()
        self.count = 0

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        self.count += 1
        if "consistent" not in request.url.params:
            return super().handle_request(request)
        return build_problem_response(Problem("no-leader", "the election has not ended"))


class TamperingTransport(httpx2.HTTPTransport):
    """Applies `change` to the response body of requests whose path ends with `suffix`."""

    def __init__(self, suffix: str, change: Callable[[bytes], bytes]) -> None:
        super().__init__()
        self._suffix, self._change = suffix, change

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        response = super().handle_request(request)
        if not request.url.path.endswith(self._suffix):
            return response
        headers = {name: response.headers[name] for name in ("Content-Type", "X-Request-Id")}
        content = self._change(response.read())
        response.close()
        return httpx2.Response(response.status_code, headers=headers, content=content)
