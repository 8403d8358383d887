"""Temporary database servers. Tests that need a server that is not installed are skipped."""

import getpass
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

from support.interop_tools import MYSQL
from support.ports import free_ports
from support.requirements import needs_file, needs_package, needs_root, needs_tool, skip_or_fail

STARTUP_TIMEOUT_S = 60


@contextmanager
def hanging_postgres() -> Iterator[str]:
    """Run a fake PostgreSQL server that accepts every login but never responds to a query."""
    stopped = threading.Event()

    def message(kind: bytes, content: bytes) -> bytes:
        return kind + (len(content) + 4).to_bytes(4, "big") + content

    def handle(connection: socket.socket) -> None:
        with connection:
            # decline encryption until the startup message arrives
            while connection.recv(1024)[4:8] != b"\0\3\0\0":
                connection.sendall(b"N")
            connection.sendall(message(b"R", bytes(4)) + message(b"Z", b"I"))
            stopped.wait()

    def serve() -> None:
        with suppress(OSError):  # the listener was closed
            while True:
                threading.Thread(target=handle, args=(listener.accept()[0],), daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"postgresql://u:p@127.0.0.1:{listener.getsockname()[1]}/d"
        listener.shutdown(socket.SHUT_RDWR)
    stopped.set()


@contextmanager
def postgres(
    *, encoding: str = "UTF8", locale: str = "C", address: str = "127.0.0.1", standby_of: str = ""
) -> Iterator[str]:
    """Run a PostgreSQL server that trusts the subnet of `address`, and yield its URL."""
    initdb_paths = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    if not initdb_paths:
        skip_or_fail("not installed: postgresql")
    needs_tool("setpriv")
    needs_root()
    with _temporary_directory("postgres") as directory:
        as_postgres = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        data = directory / "data"

        def call(tool: str, *arguments: str) -> None:
            command = [*as_postgres, str(initdb_paths[-1].parent / tool), *arguments]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd=directory)

        if standby_of:
            call("pg_basebackup", "-D", str(data), "-d", standby_of, "-R", "-N", "-c", "fast")
        else:
            call("initdb", "-D", str(data), "-A", "trust", "-E", encoding, "--locale", locale, "-N")
        with (data / "pg_hba.conf").open("a") as rules:
            rules.write(f"host all all {address}/24 trust\n")
        [port] = free_ports(1)
        options = f"-p {port} -k {directory} -c listen_addresses={address} -c fsync=off"
        options += " -c max_connections=200"
        call("pg_ctl", "-D", str(data), "-w", "-l", str(directory / "log"), "-o", options, "start")
        try:
            yield f"postgresql://postgres@{address}:{port}/postgres"
        finally:
            call("pg_ctl", "-D", str(data), "-m", "immediate", "stop")


@contextmanager
def mariadb() -> Iterator[str]:
    """Run a MariaDB server with an empty database and a passwordless user, and yield its URL."""
    needs_tool("mariadbd", "mariadb-install-db")
    needs_package("pymysql")
    needs_root()
    with _temporary_directory("mysql") as directory:
        options = ["--no-defaults", "--user=mysql"]
        install, serve = ["mariadb-install-db", *options], ["mariadbd", *options]
        with _run_mysql_server(directory, install, serve) as port:
            yield f"mariadb://gateway@127.0.0.1:{port}/registry"


@contextmanager
def mysql() -> Iterator[str]:
    """Like `mariadb`, for the MySQL server that `make test-interop` installs."""
    program = str(MYSQL / "bin" / "mysqld")
    needs_file(program)
    needs_package("pymysql")
    with tempfile.TemporaryDirectory(prefix="concordat-mysql-") as directory:
        command = [program, "--no-defaults", f"--basedir={MYSQL}", f"--user={getpass.getuser()}"]
        command += ["--skip-log-bin", "--innodb-flush-method=nosync"]
        install, serve = [*command, "--initialize-insecure"], [*command, "--mysqlx=0"]
        with _run_mysql_server(Path(directory), install, serve) as port:
            yield f"mysql://gateway@127.0.0.1:{port}/registry"


@contextmanager
def _run_mysql_server(directory: Path, install: list[str], serve: list[str]) -> Iterator[int]:
    """Create and start a MariaDB or MySQL server with these commands, and yield its port."""
    import pymysql

    common = [f"--datadir={directory / 'data'}", "--innodb-use-native-aio=0"]
    # A starting server deletes all temporary tables in its tmpdir, also those of other servers.
    common += [f"--tmpdir={directory}"]
    result = subprocess.run([*install, *common], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    (directory / "init.sql").write_text(
        "CREATE DATABASE registry CHARACTER SET utf8mb4;\n"
        "CREATE USER gateway@'%';\n"
        "GRANT ALL ON *.* TO gateway@'%' WITH GRANT OPTION;\n"
    )
    [port] = free_ports(1)
    server = subprocess.Popen(
        [
            *serve,
            *common,
            *[f"--port={port}", "--bind-address=127.0.0.1", f"--socket={directory / 'socket'}"],
            *[f"--init-file={directory / 'init.sql'}", "--innodb-flush-log-at-trx-commit=0"],
            *["--skip-name-resolve", f"--log-error={directory / 'log.err'}"],
        ]
    )
    try:
        deadline = time.monotonic() + STARTUP_TIMEOUT_S
        while True:
            try:
                pymysql.connect(host="127.0.0.1", port=port, user="gateway").close()
                break
            except pymysql.Error:
                is_starting = server.poll() is None and time.monotonic() < deadline
                assert is_starting, (directory / "log.err").read_text(errors="replace")[-2000:]
                time.sleep(0.05)
        yield port
    finally:
        server.kill()
        server.wait()


@contextmanager
def pgbouncer(url: str) -> Iterator[str]:
    """Run PgBouncer in transaction mode with one connection to a server, and yield its URL."""
    needs_tool("pgbouncer")
    with _temporary_directory("postgres") as directory:
        [port] = free_ports(1)
        (directory / "pgbouncer.ini").write_text(
            f"[databases]\npostgres = host=127.0.0.1 port={urlsplit(url).port} user=postgres\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
            "auth_type = any\npool_mode = transaction\ndefault_pool_size = 1\n"
        )
        server = subprocess.Popen(
            ["pgbouncer", "-q", "-u", "postgres", directory / "pgbouncer.ini"]
        )
        try:
            _wait_for_port(server, port)
            yield f"postgresql://postgres@127.0.0.1:{port}/postgres"
        finally:
            server.kill()
            server.wait()


@contextmanager
def pgpool(primary: str, standby: str, **more: str) -> Iterator[str]:
    """Run Pgpool-II, which sends every read that it can to the standby, and yield its URL."""
    needs_tool("pgpool")
    with _temporary_directory("postgres") as directory:
        port, control_port = free_ports(2)
        settings = {
            "backend_clustering_mode": "streaming_replication",
            **dict.fromkeys(["listen_addresses", "pcp_listen_addresses"], "127.0.0.1"),
            **dict.fromkeys(
                ["socket_dir", "pcp_socket_dir", "logdir", "memqcache_oiddir"], directory
            ),
            "port": port,
            "pcp_port": control_port,
            "pid_file_name": directory / "pid",
            "num_init_children": 8,
            "pool_passwd": "",
            "sr_check_user": "postgres",
            **more,
        }
        for number, url in enumerate([primary, standby]):
            settings[f"backend_hostname{number}"] = "127.0.0.1"
            settings[f"backend_port{number}"] = urlsplit(url).port
            settings[f"backend_weight{number}"] = number
        config, users = directory / "pgpool.conf", directory / "pcp.conf"
        config.write_text("".join(f"{name} = '{value}'\n" for name, value in settings.items()))
        users.touch()
        server = subprocess.Popen(
            ["pgpool", "-n", "-f", config, "-F", users], user="postgres", cwd=directory
        )
        try:
            _wait_for_port(server, port)
            yield f"postgresql://postgres@127.0.0.1:{port}/postgres"
        finally:
            server.send_signal(signal.SIGINT)  # also ends its child processes
            server.wait()


def _wait_for_port(server: subprocess.Popen[bytes], port: int) -> None:
    deadline = time.monotonic() + STARTUP_TIMEOUT_S
    while True:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return
        assert server.poll() is None and time.monotonic() < deadline
        time.sleep(0.05)


@contextmanager
def _temporary_directory(owner: str) -> Iterator[Path]:
    directory = Path(tempfile.mkdtemp(prefix=f"concordat-{owner}-"))
    shutil.chown(directory, owner, owner)
    try:
        yield directory
    finally:
        shutil.rmtree(directory)
