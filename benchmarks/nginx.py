"""nginx as a service that serves files, and as two proxies with mutual TLS in front of it."""

import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from support.ports import free_ports

from benchmarks.machine import Usage, usage

HOST = "127.0.0.1"
START_TIMEOUT_S = 10.0

MAIN_CONFIG = """
daemon off; master_process off; pid nginx.pid;
events {{ worker_connections 1000; }}
http {{
    access_log off; keepalive_requests 1000000; sendfile on;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp;
    scgi_temp_path temp; uwsgi_temp_path temp;
    {included}
}}
"""

SERVICE_CONFIG = """
types {{ application/json json; application/pdf pdf; }}
server {{ listen {host}:{port}; root {root}; }}
"""

PROXY_CONFIG = """
upstream next_hop {{ server {host}:{upstream_port}; keepalive 64; }}
proxy_http_version 1.1; proxy_set_header Connection "";
proxy_buffering off; proxy_buffer_size 256k; proxy_buffers 4 256k;
"""

PROVIDER_CONFIG = """
server {{
    listen {host}:{port} ssl; ssl_protocols TLSv1.3;
    ssl_certificate ../provider.pem; ssl_certificate_key ../provider.key;
    ssl_verify_client on; ssl_client_certificate ../consumer.pem;
    location / {{ proxy_pass http://next_hop; }}
}}
"""

CONSUMER_CONFIG = """
server {{
    listen {host}:{port}; proxy_ssl_protocols TLSv1.3;
    proxy_ssl_certificate ../consumer.pem; proxy_ssl_certificate_key ../consumer.key;
    proxy_ssl_verify on; proxy_ssl_trusted_certificate ../provider.pem; proxy_ssl_name provider;
    location / {{ proxy_pass https://next_hop; }}
}}
"""


@dataclass(frozen=True, slots=True)
class Proxies:
    """Two proxies as a `benchmarks.measure.System`. Its usage excludes the service behind them."""

    service_port: int
    consumer_port: int
    pids: tuple[int, ...]

    def begin(self) -> None:
        pass

    def usage(self) -> Usage:
        return usage(self.pids)

    def fsyncs(self) -> None:
        return None

    def wire_bytes(self) -> None:
        return None


@contextmanager
def run_nginx(directory: Path, root: Path) -> Iterator[Proxies]:
    """Run a service for the files in `root`, and both proxies, with one process each."""
    directory.mkdir(parents=True)
    for name in ("provider", "consumer"):
        command = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN={name}".split()
        command += ["-keyout", f"{name}.key", "-out", f"{name}.pem"]
        subprocess.run(command, cwd=directory, check=True, capture_output=True)
    ports, pids = free_ports(3), []
    chain = {
        "service": SERVICE_CONFIG,
        "provider": PROXY_CONFIG + PROVIDER_CONFIG,
        "consumer": PROXY_CONFIG + CONSUMER_CONFIG,
    }
    with ExitStack() as stack:
        upstream_port = None
        for (name, template), port in zip(chain.items(), ports, strict=True):
            config = template.format(host=HOST, port=port, upstream_port=upstream_port, root=root)
            pids.append(stack.enter_context(_run_process(directory / name, config, port)))
            upstream_port = port
        yield Proxies(ports[0], ports[2], tuple(pids[1:]))


@contextmanager
def _run_process(prefix: Path, config: str, port: int) -> Iterator[int]:
    prefix.mkdir()
    (prefix / "nginx.conf").write_text(MAIN_CONFIG.format(included=config), encoding="utf-8")
    command = ["nginx", "-e", "stderr", "-p", str(prefix), "-c", "nginx.conf"]
    with subprocess.Popen(command) as process:
        try:
            deadline = time.monotonic() + START_TIMEOUT_S
            while not _is_listening(port):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"nginx did not start in {prefix}")
                time.sleep(0.02)
            yield process.pid
        finally:
            process.terminate()


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0
