"""Private database servers for tests. If a server is not installed, its tests are skipped."""

import shutil
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from demo.cluster import free_ports

from support.requirements import needs_package, needs_root, needs_tool, unable

STARTED_S = 60


@contextmanager
def hanging_postgres() -> Iterator[str]:
    """Run a server that takes each login as PostgreSQL does, and answers no statement."""
    ended = threading.Event()

    def message(kind: bytes, content: bytes) -> bytes:
        return kind + (len(content) + 4).to_bytes(4, "big") + content

    def answer(connection: socket.socket) -> None:
        with connection:
            while connection.recv(1024)[4:8] != b"\0\3\0\0":  # until it asks for no encryption
                connection.sendall(b"N")
            connection.sendall(message(b"R", bytes(4)) + message(b"Z", b"I"))
            ended.wait()

    def serve() -> None:
        with suppress(OSError):  # the listener was closed
            while True:
                threading.Thread(target=answer, args=(listener.accept()[0],), daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"postgresql://u:p@127.0.0.1:{listener.getsockname()[1]}/d"
        listener.shutdown(socket.SHUT_RDWR)
    ended.set()


@contextmanager
def postgres(*, encoding: str = "UTF8", locale: str = "C") -> Iterator[str]:
    """Run a PostgreSQL server that trusts everybody on this machine. Provides its URL."""
    homes = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    if not homes:
        unable("not installed: postgresql")
    needs_tool("setpriv")
    needs_root()
    with _folder("postgres") as folder:
        run = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        data = folder / "data"

        def call(tool: str, *words: str) -> None:
            command = [*run, str(homes[-1].parent / tool), *words]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd=folder)

        call("initdb", "-D", str(data), "-A", "trust", "-E", encoding, "--locale", locale, "-N")
        [port] = free_ports(1)
        options = f"-p {port} -k {folder} -c listen_addresses=127.0.0.1 -c fsync=off"
        call("pg_ctl", "-D", str(data), "-w", "-l", str(folder / "log"), "-o", options, "start")
        try:
            yield f"postgresql://postgres@127.0.0.1:{port}/postgres"
        finally:
            call("pg_ctl", "-D", str(data), "-m", "immediate", "stop")


@contextmanager
def mariadb() -> Iterator[str]:
    """Run a MariaDB server with an empty database. Its user `gateway` has no password."""
    needs_tool("mariadbd", "mariadb-install-db")
    needs_package("pymysql")
    needs_root()
    import pymysql

    with _folder("mysql") as folder:
        data = folder / "data"
        common = [f"--datadir={data}", "--user=mysql", "--innodb-use-native-aio=0"]
        install = ["mariadb-install-db", "--no-defaults", *common]
        made = subprocess.run(install, capture_output=True, text=True)
        assert made.returncode == 0, made.stdout + made.stderr
        (folder / "init.sql").write_text(
            "CREATE DATABASE registry CHARACTER SET utf8mb4;\n"
            "CREATE USER gateway@'%';\n"
            "GRANT ALL ON *.* TO gateway@'%' WITH GRANT OPTION;\n"
        )
        [port] = free_ports(1)
        server = subprocess.Popen(
            [
                *["mariadbd", "--no-defaults", *common],
                *[f"--port={port}", "--bind-address=127.0.0.1", f"--socket={folder / 'socket'}"],
                *[f"--init-file={folder / 'init.sql'}", "--innodb-flush-log-at-trx-commit=0"],
                *["--skip-name-resolve", f"--log-error={folder / 'log'}"],
            ]
        )
        try:
            end = time.monotonic() + STARTED_S
            while True:
                try:
                    pymysql.connect(host="127.0.0.1", port=port, user="gateway").close()
                    break
                except pymysql.Error:
                    is_starting = server.poll() is None and time.monotonic() < end
                    assert is_starting, (folder / "log").read_text(errors="replace")[-2000:]
                    time.sleep(0.05)
            yield f"mariadb://gateway@127.0.0.1:{port}/registry"
        finally:
            server.kill()
            server.wait()


@contextmanager
def _folder(owner: str) -> Iterator[Path]:
    folder = Path(tempfile.mkdtemp(prefix=f"concordat-{owner}-"))
    shutil.chown(folder, owner, owner)
    try:
        yield folder
    finally:
        shutil.rmtree(folder)
