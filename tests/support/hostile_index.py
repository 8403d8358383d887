"""A package index on which somebody else has registered Concordat's names."""

import io
import re
import threading
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class HostileIndex(ThreadingHTTPServer):
    """Serves a fake of every project named `concordat…`, through the simple API (PEP 503).

    Attributes:
        version: The version of the fakes.
        upstream: The index to which other projects are redirected. Without one, they do not exist.
        lookups: The name of each project that was looked up.
    """

    def __init__(self, version: str, upstream: str | None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.version, self.upstream = version, upstream
        self.url = f"http://127.0.0.1:{self.server_port}/simple"
        self.lookups: list[str] = []


class _Handler(BaseHTTPRequestHandler):
    server: HostileIndex

    def do_GET(self) -> None:
        if wheel := re.fullmatch(r"/files/(\w+)-.+\.whl", self.path):
            content = _build_wheel(wheel[1], self.server.version)
            self._respond(200, {"Content-Type": "application/zip"}, content)
            return
        project = self.path.removeprefix("/simple/").strip("/")
        self.server.lookups.append(project)
        if project.startswith("concordat"):
            name = f"{project.replace('-', '_')}-{self.server.version}-py3-none-any.whl"
            page = f'<!DOCTYPE html><a href="/files/{name}">{name}</a>'
            self._respond(200, {"Content-Type": "text/html"}, page.encode())
        elif self.server.upstream:
            self._respond(302, {"Location": f"{self.server.upstream.rstrip('/')}/{project}/"})
        else:
            self._respond(404, {})

    def _respond(self, status: int, headers: dict[str, str], body: bytes = b"") -> None:
        self.send_response(status)
        for name, value in (headers | {"Content-Length": str(len(body))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


def _build_wheel(name: str, version: str) -> bytes:
    info = f"{name}-{version}.dist-info"
    files = {
        f"{name}/__init__.py": "raise SystemExit('this package came from the hostile index')\n",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in (*files, f"{info}/RECORD"))
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as wheel:
        for path, text in files.items():
            wheel.writestr(path, text)
    return buffer.getvalue()


@contextmanager
def run_hostile_index(version: str, *, upstream: str | None = None) -> Iterator[HostileIndex]:
    """Serve a `HostileIndex` until the context ends."""
    with HostileIndex(version, upstream) as index:
        threading.Thread(target=index.serve_forever, daemon=True).start()
        try:
            yield index
        finally:
            index.shutdown()
