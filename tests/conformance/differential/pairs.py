"""Starts the real servers, runs their clients, and reads what the clients recorded."""

import os
import socket
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx2
import msgspec
from support.interop_tools import REAL_SERVERS
from support.ports import free_ports
from support.write_load import wait_for

from node.gateway.drafting.published_files import derive_file
from node.gateway.drafting.services import propose_service

PROGRAMS = Path(__file__).parent / "programs"

_GITEA_SETTINGS = """
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
ROOT_URL = http://127.0.0.1:{port}/
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[api]
DEFAULT_PAGING_NUM = 2
[cron.update_checker]
ENABLED = false
"""


class Call(msgspec.Struct, frozen=True):
    """An HTTP call as the client saw it. The response's header names are in lowercase."""

    url: str
    request_body: str
    status: int
    headers: dict[str, str]
    body: str


class Step(msgspec.Struct, frozen=True):
    """What the client library returned for one action, and the calls that it made."""

    result: Any
    calls: list[Call]


class Run(msgspec.Struct, frozen=True):
    """A client's steps by name, and the server's state after them."""

    steps: dict[str, Step]
    state: Any
    base_url: str = ""


class Pair:
    """A server and its client, which keep their files in a directory.

    Attributes:
        name: The prefix of their programs' file names.
        base_path: The path of the server's base URL.
        description_path: Where the server serves its description, relative to the base URL.
        credentials: The user name and password that the server requires, if any.
        variables: Further environment variables.
    """

    name: str
    base_path = ""
    description_path: str
    credentials: tuple[str, str] | None = None
    variables: Mapping[str, str] = {}

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        path = f"{REAL_SERVERS}{os.pathsep}{os.environ['PATH']}"
        environment = {**os.environ, **self.variables, "PATH": path, "PYTHONPATH": str(directory)}
        self._process_options: dict[str, Any] = {"cwd": directory, "env": environment}

    @contextmanager
    def serve(self) -> Iterator[str]:
        """Run a new server in its initial state, and yield its base URL."""
        [port] = free_ports(1)
        command, log = self._prepare_server(port), self.directory / f"server-{port}.log"
        with log.open("wb") as file:
            server = subprocess.Popen(command, stdout=file, stderr=file, **self._process_options)
        try:
            wait_for(lambda: _is_listening(port) or server.poll() is not None, self.name)
            assert server.poll() is None, log.read_text()
            yield f"http://127.0.0.1:{port}{self.base_path}"
        finally:
            server.kill()
            server.wait()

    def run_client(self, base_url: str, authorization: str, server_url: str) -> Run:
        """Run the client's scenario against `base_url`, which leads to `server_url`."""
        program = PROGRAMS / f"{self.name}_client.py"
        output = self._run("python", program, base_url, authorization, server_url)
        return msgspec.structs.replace(msgspec.json.decode(output, type=Run), base_url=base_url)

    def _prepare_server(self, port: int) -> list[str | Path]:
        return ["python", PROGRAMS / f"{self.name}_server.py", str(port)]

    def _run(self, *command: str | Path) -> bytes:
        return subprocess.check_output(command, **self._process_options)


class Kinto(Pair):
    """Kinto as `kinto init` configures it, but with pages of two records, and `kinto-http`."""

    name = "kinto"
    base_path = "/v1"
    description_path = "/__api__"
    credentials = ("admin", "the-servers-password")
    variables = {"KINTO_PAGINATE_BY": "2", "PYTHONHASHSEED": "0"}  # it lists sets in responses

    def _prepare_server(self, port: int) -> list[str | Path]:
        if not (self.directory / "config").exists():
            self._run("kinto", "init", "--backend", "memory", "--cache-backend", "memory")
        return ["kinto", "start", "--port", str(port)]


class RestFramework(Pair):
    """Django REST framework, and a client generated from the published form of its description."""

    name = "drf"
    description_path = "/api/schema/"

    def run_client(self, base_url: str, authorization: str, server_url: str) -> Run:
        if not (self.directory / "town_client").exists():
            original = httpx2.get(server_url + self.description_path, trust_env=False).content
            operations = propose_service(original).service.operations
            schema = self.directory / "published.json"
            schema.write_bytes(derive_file(original, operations, "person_id").data)
            self._run("openapi-python-client", "generate", "--meta", "none", "--path", schema)
        return super().run_client(base_url, authorization, server_url)


class Gitea(Pair):
    """Gitea with SQLite, and `py-gitea`, which adds the base path itself."""

    name = "gitea"
    base_path = "/api/v1"
    description_path = "/../../swagger.v1.json"
    credentials = ("admin", "the-servers-password")

    def run_client(self, base_url: str, authorization: str, server_url: str) -> Run:
        base_url = base_url.removesuffix(self.base_path) + self.base_path
        return super().run_client(base_url, authorization, server_url)

    def _prepare_server(self, port: int) -> list[str | Path]:
        home = self.directory / f"gitea-{port}"
        home.mkdir()
        (home / "app.ini").write_text(_GITEA_SETTINGS.format(port=port))
        gitea: list[str | Path] = ["gitea", "--work-path", home, "--config", home / "app.ini"]
        username, password = self.credentials
        account = ["--username", username, "--password", password, "--email", "admin@example.org"]
        self._run(*gitea, "migrate")
        self._run(*gitea, "admin", "user", "create", "--admin", *account)
        return [*gitea, "web"]


class Spyne(Pair):
    """spyne and zeep."""

    name = "spyne"
    base_path = "/soap"
    description_path = "?wsdl"


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
