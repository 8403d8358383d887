"""Configures and runs a real reverse proxy in front of a node."""

import http.client
import socket
import ssl
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO

import httpx2

from support.cluster import Department
from support.paths import PROJECT
from support.private_ca import issue_certificates
from support.requirements import needs_address, needs_tool
from support.write_load import wait_for

CONFIG = PROJECT / "docker" / "nginx.conf"
HAPROXY_CONFIG = CONFIG.with_name("haproxy.cfg")

SAME_ORIGIN = {"Sec-Fetch-Site": "same-origin"}

TLS = ssl.create_default_context()
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE


@dataclass
class Proxy:
    """A running proxy. Tests that exhaust a limit use a source address of their own."""

    node: Department
    port: int
    access_log: Path
    root_path: str = ""

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}{self.root_path}"

    @contextmanager
    def client(self, role: str = "", *, source: str = "127.0.0.1") -> Iterator[httpx2.Client]:
        needs_address(source)
        with httpx2.Client(
            base_url=self.url,
            headers={"Authorization": f"Bearer {self.node.tokens[role]}"} if role else {},
            transport=httpx2.HTTPTransport(verify=TLS, local_address=source),
            trust_env=False,
            timeout=30,
        ) as client:
            yield client

    def send(self, data: str, *, source: str = "127.0.0.1") -> ssl.SSLSocket:
        """Open a connection and send raw request bytes."""
        needs_address(source)
        plain = socket.create_connection(("127.0.0.1", self.port), 30, (source, 0))
        connection = TLS.wrap_socket(plain)
        connection.sendall(data.encode())
        return connection

    def is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0


def write_config(folder: Path, proxy: Proxy) -> Path:
    """Write a main configuration that includes the shipped file, with local ports and paths."""
    issue_certificates(folder)
    (folder / "apps.pem").rename(folder / "fullchain.pem")
    (folder / "apps.key").rename(folder / "key.pem")
    shipped = CONFIG.read_text()
    for old, new in (
        ("server 127.0.0.1:8400;", f"server {proxy.node.host}:{proxy.node.http_port};"),
        ("listen 443 ", f"listen 127.0.0.1:{proxy.port} "),
        ("/etc/concordat/tls", str(folder)),
        ("/var/log/nginx/concordat.log", str(proxy.access_log)),
    ):
        assert old in shipped
        shipped = shipped.replace(old, new)
    return write_main_config(folder, shipped)


def write_main_config(folder: Path, included: str) -> Path:
    """Write a main configuration that includes this text, and return its path."""
    (folder / "concordat.conf").write_text(included)
    modules = ("client_body", "proxy", "fastcgi", "scgi", "uwsgi")
    temp_paths = " ".join(f"{name}_temp_path {folder / name};" for name in modules)
    main = folder / "nginx.conf"
    main.write_text(
        f"daemon off; master_process off; pid {folder}/nginx.pid;\n"
        "events { worker_connections 1000; }\n"
        f"http {{ access_log off; {temp_paths} include {folder}/concordat.conf; }}\n"
    )
    return main


@contextmanager
def run_proxy(command: list[str], proxy: Proxy, stdout: IO[bytes] | None = None) -> Iterator[None]:
    """Run a proxy's process, and wait until it listens."""
    with subprocess.Popen(command, stdout=stdout) as process:
        try:
            wait_for(lambda: process.poll() is not None or proxy.is_listening(), "the proxy")
            assert process.poll() is None, f"{command[0]} rejected the configuration"
            yield
        finally:
            process.terminate()


@contextmanager
def run_haproxy(
    proxy: Proxy, second: Department, changes: Mapping[str, str] = {}
) -> Iterator[None]:
    """Run the shipped configuration, with local addresses and paths, beside its access log."""
    needs_tool("haproxy")
    folder = proxy.access_log.parent
    issue_certificates(folder)
    pem = (folder / "apps.pem").read_text() + (folder / "apps.key").read_text()
    (folder / "haproxy.pem").write_text(pem)
    replacements = {
        "10.0.0.5:8400": f"{proxy.node.host}:{proxy.node.http_port}",
        "10.0.0.6:8400": f"{second.host}:{second.http_port}",
        "BASE_PATH /": f"BASE_PATH {proxy.root_path}/",
        "bind :443": f"bind 127.0.0.1:{proxy.port}",
        "abns@concordat": f"abns@{proxy.port}",
        "/etc/concordat/tls": str(folder),
        "log /dev/log": "log stdout",
        "chroot /var/lib/haproxy\n    user haproxy\n    group haproxy": "",  # needs root
        **changes,
    }
    shipped = HAPROXY_CONFIG.read_text()
    for old, new in replacements.items():
        assert old in shipped
        shipped = shipped.replace(old, new)
    (folder / "haproxy.cfg").write_text(shipped)
    command = ["haproxy", "-db", "-f", str(folder / "haproxy.cfg")]
    with proxy.access_log.open("ab") as log, run_proxy(command, proxy, log):
        yield


def status_of(connection: socket.socket) -> int:
    with http.client.HTTPResponse(connection) as response:
        response.begin()
        return response.status
