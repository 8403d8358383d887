"""`concordat-node dev` as a fixture, and lines to it that lose, cut or change answers."""

import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx2
from demo.cluster import build_command, free_ports
from faults.load import wait_for

PURPOSE = "dpv:ResearchAndDevelopment"
STEWARD = "cct_dev-service-desk-steward"
ADA = {"where": {"id_number": "SYN-0001"}}


@dataclass(frozen=True, slots=True)
class Developing:
    """A developer's consortium that runs. token: a steward's."""

    url: str
    token: str
    grant_id: str
    genesis: Path


@contextmanager
def developing(folder: Path) -> Iterator[Developing]:
    """Runs a consortium in this folder until the end."""
    log, address = folder / "log", f"127.0.0.1:{free_ports(6)[0]}"
    with log.open("wb") as file:
        command = build_command(
            "concordat-node", "dev", str(folder / "dev"), "--http-listen", address
        )
        process = subprocess.Popen(command, stdout=file, stderr=file)

    def told(pattern: str) -> str:
        found = re.search(pattern, log.read_text(encoding="utf-8"))
        return found[1] if found else ""

    try:
        grant_id = r'"grant_id": "([0-9a-f]{64})"'
        wait_for(lambda: told(grant_id) or process.poll() is not None, "the consortium to be up")
        assert process.poll() is None, log.read_text(encoding="utf-8")
        (genesis, *_) = sorted((folder / "dev").glob("*/genesis.json"))
        yield Developing(f"http://{address}", STEWARD, told(grant_id), genesis)
    finally:
        process.terminate()
        process.wait()


class Losing(httpx2.HTTPTransport):
    """A line on which the node gets each request, and the first answers do not arrive.

    keys: the Idempotency-Key of each request. status: with which a proxy answers instead, in HTML.
    """

    def __init__(self, count: int, *, status: int | None = None) -> None:
        super().__init__()
        self._status = status
        self._left = count
        self.keys: list[str | None] = []

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        response = super().handle_request(request)
        self.keys.append(request.headers.get("Idempotency-Key"))
        if self._left:
            self._left -= 1
            response.close()
            if self._status is not None:
                return httpx2.Response(self._status, html="<h1>Bad Gateway</h1>")
            raise httpx2.ReadError("the answer was lost")
        return response


class Cutting(httpx2.HTTPTransport):
    """A line that breaks after so many bytes of each answer."""

    def __init__(self, size: int) -> None:
        super().__init__()
        self._size = size
        self.cuts = 0

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        response = super().handle_request(request)
        assert isinstance(response.stream, httpx2.SyncByteStream)
        return httpx2.Response(
            response.status_code, headers=response.headers, stream=_Cut(self, response.stream)
        )

    @property
    def size(self) -> int:
        """Bytes until it breaks."""
        return self._size


class _Cut(httpx2.SyncByteStream):
    def __init__(self, line: Cutting, stream: httpx2.SyncByteStream) -> None:
        self._line, self._stream = line, stream

    def __iter__(self) -> Iterator[bytes]:
        left = self._line.size
        for part in self._stream:
            yield part[:left]
            left -= len(part)
            if left <= 0:
                self._line.cuts += 1
                raise httpx2.ReadError("the line broke")

    def close(self) -> None:
        self._stream.close()


class Leaderless(httpx2.HTTPTransport):
    """A line to a node that knows no leader. count: of the requests so far."""

    def __init__(self) -> None:
        super().__init__()
        self.count = 0

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        self.count += 1
        if "consistent" not in request.url.params:
            return super().handle_request(request)
        problem = {"type": "urn:concordat:no-leader", "detail": "nobody", "remedy": "Try again."}
        return httpx2.Response(503, json=problem)


class Changing(httpx2.HTTPTransport):
    """A node that changes its answers to requests whose path ends so."""

    def __init__(self, ending: str, change: Callable[[bytes], bytes]) -> None:
        super().__init__()
        self._ending, self._change = ending, change

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        response = super().handle_request(request)
        if not request.url.path.endswith(self._ending):
            return response
        headers = {name: response.headers[name] for name in ("Content-Type", "X-Request-Id")}
        content = self._change(response.read())
        response.close()
        return httpx2.Response(response.status_code, headers=headers, content=content)
