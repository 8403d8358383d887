"""Root publishes tables with `dataset add`, for a node that runs as its own user."""

import shlex
import sqlite3
import stat
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import click
import psycopg
import pymysql
import pytest
import sqlalchemy
from click.testing import CliRunner
from support.cluster import Department
from support.databases import mariadb, postgres
from support.node_user import NODE_USER, CommandResult, invoke_in_child, public_directory
from support.runbook_commands import page_line
from support.unprivileged_node import run_unprivileged_node

from cli.client import CHECK_TIMEOUT_S, Client
from cli.main import main
from node.config import load_config

pytestmark = pytest.mark.slow

PASSWORD = "s3cret: @/%41#"
TERMS = (
    "--yes",
    "--classification=internal",
    "--sharing=conditional",
    "--subject-kind=person=resident",
)
ANSWERS = "\n\n\n\n\n\ninternal\ny\nconditional\ny\n"
"""Accepts six defaults, from the name to the description, answers three questions and confirms."""

TABLES = (
    'CREATE TABLE residents (person varchar(9), "Date of birth" date)',
    "INSERT INTO residents VALUES ('SYN-1', '1990-01-31')",
    "CREATE VIEW permits AS SELECT person FROM residents",
)


@pytest.fixture(scope="module")
def node() -> Iterator[Department]:
    yield from run_unprivileged_node()


@pytest.fixture(scope="module")
def postgresql_url() -> Iterator[str]:
    with postgres() as url, psycopg.connect(url, autocommit=True) as admin:
        admin.execute(";".join(TABLES))
        admin.execute(f"CREATE USER reader PASSWORD '{PASSWORD}' IN ROLE pg_read_all_data")
        admin.execute("CREATE SCHEMA tax CREATE TABLE debts (person text)")
        admin.execute("INSERT INTO tax.debts VALUES ('SYN-1')")
        admin.execute("CREATE POLICY visible ON tax.debts USING (true)")
        admin.execute("ALTER TABLE tax.debts ENABLE ROW LEVEL SECURITY")
        [(rules,)] = admin.execute("SHOW hba_file")
        Path(rules).write_text("host all all all scram-sha-256\n")
        admin.execute("SELECT pg_reload_conf()")
        yield url.replace("postgres@", "reader@")


@pytest.fixture(scope="module")
def mariadb_url() -> Iterator[str]:
    with mariadb() as url:
        login = sqlalchemy.make_url(url).translate_connect_args(username="user")
        with pymysql.connect(**login, sql_mode="ANSI_QUOTES") as admin:
            for sql in (*TABLES, f"GRANT SELECT ON * TO reader IDENTIFIED BY '{PASSWORD}'"):
                admin.cursor().execute(sql)
        yield url.replace("gateway@", "reader@")


@pytest.fixture(params=["postgresql", pytest.param("mariadb", marks=pytest.mark.interop)])
def url(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue(f"{request.param}_url"))


def create_sqlite(path: Path, *statements: str) -> Path:
    with closing(sqlite3.connect(path)) as database:
        database.executescript(";".join((*TABLES, *statements)))
    path.chmod(0o644)
    return path


def run(node: Department, *arguments: object, typed: str = "") -> CommandResult:
    options = [f"--config={node.folder}/node.toml", f"--url={node.url}"]
    options.append(f"--token={node.tokens['steward']}")
    done = invoke_in_child(main, ["dataset", "add", *map(str, arguments), *options], typed)
    assert "s3cret" not in done.output + (node.folder / "node.toml").read_text()
    return done


def add(node: Department, *arguments: object, typed: str = "") -> str:
    done = run(node, *arguments, typed=typed)
    assert done.exit_code == 0, done.output
    return done.output


def refuse(node: Department, *arguments: object, typed: str = "") -> str:
    """Return the output of a command that must fail and change nothing."""

    def read_files() -> dict[Path, bytes]:
        paths = [*node.folder.glob("*node.toml*"), *node.folder.glob("*password*")]
        return {path: path.read_bytes() for path in paths}

    before = read_files()
    done = run(node, *arguments, typed=typed)
    assert done.exit_code != 0, done.output
    assert read_files() == before
    return done.output


def get_types(node: Department, name: str) -> dict[str, str]:
    fields = node.client("steward").get(f"/v1/datasets/housing/{name}")["fields"]
    return {field["name"]: field["type"] for field in fields}


def test_commands_of_the_guide(node: Department, postgresql_url: str) -> None:
    server = shlex.split(page_line("concordat dataset add postgresql:", guide="databases.md"))
    repeated = page_line("concordat dataset add postgresql:", guide="publishing-a-table.md")
    assert shlex.split(repeated) == server
    add(node, postgresql_url, *server[4:], typed=f"{PASSWORD}\n{ANSWERS}")
    assert get_types(node, "permits") == {"person": "text"}
    file = shlex.split(page_line("concordat dataset add /srv", guide="databases.md"))
    add(node, create_sqlite(node.folder / "a %41?#.db"), *file[4:], typed=ANSWERS)
    assert get_types(node, "residents") == {"person": "text", "date_of_birth": "date"}


def test_password_is_stored_for_the_node_alone(node: Department, url: str) -> None:
    name = url.partition(":")[0]
    options = ("--table=residents", f"--name={name}", "--password-file=-")
    assert "1990-01-31" in add(node, url, *options, *TERMS, typed=f"{PASSWORD}\r\n")
    assert get_types(node, name) == {"person": "text", "date_of_birth": "date"}
    file = node.folder / load_config(node.folder / "node.toml").sources[name]["password_file"]
    assert (file.stat().st_uid, stat.S_IMODE(file.stat().st_mode)) == (NODE_USER, 0o600)
    assert (node.folder / "node.toml").stat().st_uid == NODE_USER


@pytest.mark.parametrize("options", [(), ("--table=resident",)])
def test_tables_are_listed(node: Department, url: str, options: tuple[str, ...]) -> None:
    output = refuse(node, url, *options, "--password-file=-", *TERMS, typed=PASSWORD)
    assert "--table with one of: permits residents" in output


@pytest.mark.parametrize("options", [(), ("--password-file=-",)])
def test_rejected_login_names_the_option(
    node: Department, url: str, options: tuple[str, ...]
) -> None:
    url += "?connect_timeout=9"  # no source has its password yet
    output = refuse(node, url, "--table=permits", *options, *TERMS, typed="s3cret")
    assert "rejects the user or password" in output and "--password-file" in output


def test_invalid_url_is_an_ordinary_error(node: Department, url: str) -> None:
    for invalid in (url.rpartition("/")[0], f"{url}?typo=1", f"x{url}", "mariadb://h:port/d"):
        output = refuse(node, invalid, "--password-file=-", *TERMS, typed=PASSWORD)
        assert "what to do" in output and "Traceback" not in output


def test_schema_and_row_security(node: Department, postgresql_url: str, tmp_path: Path) -> None:
    (tmp_path / "password").write_text(PASSWORD)
    options = ("--schema=tax", "--table=debts", f"--password-file={tmp_path}/password", *TERMS)
    assert "--allow-row-security" in refuse(node, postgresql_url, *options)
    add(node, postgresql_url, *options, "--allow-row-security")


def test_password_is_removed_if_only_the_node_cannot_connect(
    node: Department, postgresql_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    services = node.folder / "services"
    services.write_text("[private]\n")
    services.chmod(0o644)
    monkeypatch.setenv("PGSERVICEFILE", str(services))
    options = ("--table=permits", "--name=private", "--password-file=-", *TERMS)
    output = refuse(node, f"{postgresql_url}?service=private", *options, typed=PASSWORD)
    assert "the node cannot read" in output


def test_other_password_is_not_overwritten(node: Department, postgresql_url: str) -> None:
    file = node.folder / "taken.password"
    file.write_text("other")
    options = ("--table=permits", "--name=taken", "--password-file=-", *TERMS)
    url = f"{postgresql_url}?application_name=taken"  # no source has its password yet
    assert str(file) in refuse(node, url, *options, typed=PASSWORD)
    assert file.read_text() == "other"


def test_tables_of_a_database_share_a_password_file(node: Department, postgresql_url: str) -> None:
    url, given = f"{postgresql_url}?application_name=shared", "--password-file=-"

    def add_table(name: str, *options: str) -> tuple[str, str]:
        arguments = (url, "--table=permits", f"--name={name}", *options, *TERMS)
        output = add(node, *arguments, typed=PASSWORD)
        return load_config(node.folder / "node.toml").sources[name]["password_file"], output

    files = [add_table("first", given)[0], add_table("second")[0], add_table("third", given)[0]]
    assert files == 3 * ["first.password"]
    other_url = f"{url}&sslmode=disable"
    assert "--password-file" in refuse(node, other_url, "--table=permits", "--name=other", *TERMS)
    (node.folder / "first.password").write_text("outdated")
    file, output = add_table("fourth", given)
    assert file == "fourth.password" and "another password in first.password" in output
    assert (node.folder / "first.password").read_text() == "outdated"


@pytest.mark.parametrize("command", ["add", "propose"])
@pytest.mark.parametrize(
    "text",
    [
        "postgresql://u:s3cret@h/d",
        "postgresql://u@tenant:s3cret/?#@h1,h2/d",
        "postgresql://u%3As3cret@h/d",
        "postgresql:/u:s3cret@h/d",
        "postgresql://h/d?sslmode=require&pass%77ord=s3cret",
        "postgresql://h/d?sslpassword=s3cret",
        "mariadb://u@h/d?passwd=s3cret",
        "mssql+pyodbc:///?odbc_connect=UID%3Du%3BPWD+%3Ds3cret",
        "u:s3cret@h/d",
        "host=h password = s3cret",
    ],
)
def test_password_in_an_argument_is_refused_and_not_shown(command: str, text: str) -> None:
    done = CliRunner().invoke(main, ["dataset", command, text])
    assert done.exit_code != 0 and "--password-file" in done.output
    assert "s3cret" not in done.output


def test_sqlite_table_is_asked_for(node: Department, monkeypatch: pytest.MonkeyPatch) -> None:
    with public_directory() as directory:
        monkeypatch.chdir(directory)
        create_sqlite(directory / "a", "CREATE TABLE trees AS SELECT 'oak' AS species")
        assert "permits, residents, trees" in add(node, "sqlite:///a", typed=f"trees\n{ANSWERS}")


def test_sqlite_file_in_a_home_directory_is_refused(node: Department, tmp_path: Path) -> None:
    file = create_sqlite(tmp_path / "a.db", "PRAGMA journal_mode = WAL")
    output = refuse(node, file, "--table=permits", "--name=home", *TERMS)
    assert "the node cannot read" in output and str(node.folder) in output
    assert list(tmp_path.iterdir()) == [file]


def test_wal_mode_needs_a_writable_directory(node: Department) -> None:
    """Neither the preview's nor an application's -wal file may hide that."""
    with public_directory() as directory:
        file = create_sqlite(directory / "a.db", "PRAGMA journal_mode = WAL")
        arguments = (file, "--table=permits", "--name=wal", *TERMS)
        assert "ReadWritePaths=" in refuse(node, *arguments)
        with closing(sqlite3.connect(file)) as application:
            application.executescript("INSERT INTO residents VALUES ('SYN-2', NULL)")
            output = add(node, *arguments)
        assert "SYN-2" in output and "ReadWritePaths=" in output


def test_every_row_is_checked_and_an_index_suggested(node: Department) -> None:
    rows = ", ".join(f"('SYN-{number:06}', '2000-01-01')" for number in range(5_000))
    insert = f"INSERT INTO residents VALUES {rows}, ('SYN-999999', 'unknown')"
    arguments = (create_sqlite(node.folder / "large.db", insert), "--table=residents", *TERMS)
    options = (
        "--name=large",
        "--classification=personal",
        "--subject-field=person",
        "--subject-kind=resident",
    )
    assert "--type date_of_birth=text" in refuse(node, *arguments, *options)
    assert "CREATE INDEX" in add(node, *arguments, *options, "--null-values=unknown")


def test_node_drafts_nothing_and_has_time_for_its_checks(
    node: Department, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = Client.request

    def echo(client: Client, method: str, path: str, **options: Any) -> Any:
        click.echo(f"request {method} {path} {client.timeout_s}")
        return request(client, method, path, **options)

    monkeypatch.setattr(Client, "request", echo)
    arguments = (create_sqlite(node.folder / "once.db"), "--table=permits", "--name=once", *TERMS)
    first, again = add(node, *arguments), add(node, *arguments)
    assert "request GET /v1/sources/" not in first + again
    assert f"request PUT /v1/datasets/once {CHECK_TIMEOUT_S}" in again
