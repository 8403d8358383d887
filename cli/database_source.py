"""Drafts the source of a database's table, on the node's machine."""

import os
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import quote

import click

from cli.file_source import (
    TableSourcePlan,
    ask_if_empty,
    command_errors,
    draft_plan,
    locate_file,
    print_preview,
)
from cli.output import CommandError, error_console
from cli.prompts import Prompter
from common.file_limits import SECRET_FILE
from common.paths import path_exists
from common.text_files import read_text_file
from node.config import Config
from node.errors import NodeError
from node.gateway.drafting.config_editor import check_name_is_free
from node.gateway.drafting.datasets import map_columns
from node.gateway.sources.base import Source, TableNotFound
from node.gateway.sources.config import load_sources
from node.system.files import ENVIRONMENT_PREFIX, read_secret

_PASSWORD_VARIABLE = "CONCORDAT_DRAFT_PASSWORD"  # noqa: S105 - a name
_REMEDY = "Check the file or URL, and --password-file, --schema and --allow-row-security."


def is_sqlite(path: Path) -> bool:
    """Return whether a file starts with SQLite's header."""
    with path.open("rb") as file:
        return file.read(16) == b"SQLite format 3\0"


@contextmanager
def plan_table(
    location: Path | str,
    config: Config,
    given: dict[str, Any],
    prompter: Prompter,
    password_file: BinaryIO | None,
    choose_name: Callable[[str], str],
    types: Sequence[str] = (),
    selected: Sequence[str] = (),
) -> Iterator[TableSourcePlan]:
    """Preview a table, and stay connected inside the context. Raises CommandError."""
    with ExitStack() as stack, command_errors(_REMEDY):
        if isinstance(location, str):
            url, stored = location, _read_stored_passwords(location, config)
            if stored and password_file is None:
                file, password = next(iter(stored.items()))
                error_console.print(f"using the password in {file}", markup=False)
            else:
                password = _read_password(password_file, prompter)
        else:
            url, password, stored = f"sqlite:///{quote(locate_file(location, config))}", b"", {}
            if not path_exists(Path(f"{location.resolve()}-wal")):
                stack.callback(_remove_wal_files, location)
        settings = {"kind": "sql", "dataset": "database", "url": url, "table": "", **given}
        while True:
            try:
                with closing(_create_source(settings, password, config)) as source:
                    if columns := map_columns(source.describe()):
                        settings["columns"] = columns
                break
            except TableNotFound as error:
                if not error.tables:
                    raise CommandError("the node would find no tables there", _REMEDY) from None
                if settings["table"]:
                    error_console.print(str(error))
                settings["table"] = prompter.ask("Table", "--table", choices=error.tables)
        name = settings["dataset"] = choose_name(settings["table"])
        settings |= ask_if_empty(given, prompter)
        if shared := [file for file, content in stored.items() if content == password]:
            own = config.sources.get(name, {}).get("password_file")  # of an interrupted run
            settings["password_file"], password = own if own in shared else shared[0], b""
        elif password:
            settings["password_file"] = f"{name}.password"
        if others := [file for file in stored if file not in shared]:
            warning = f"warning: this login has another password in {', '.join(others)}"
            error_console.print(f"{warning}; correct it if it is outdated", markup=False)
        check_name_is_free(config.sources, name, settings)
        source = stack.enter_context(closing(_create_source(settings, password, config)))
        plan = draft_plan(config, settings, source, password=password, selected=selected)
        print_preview(plan, types=types)
        yield plan


def _read_stored_passwords(url: str, config: Config) -> dict[str, bytes]:
    """Return the passwords of the sources with this URL by `password_file`, the most used first.

    Any other URL could lead to another server, or lack TLS, so it must not get the password.
    """
    files = Counter(
        each["password_file"]
        for each in config.sources.values()
        if isinstance(each, dict) and each.get("url") == url and "password_file" in each
    )
    passwords = {}
    for file, _ in files.most_common():
        with suppress(NodeError):  # for example, a variable that only the node has
            passwords[file] = read_secret("password_file", str(file), config.base).encode()
    return passwords


def _read_password(file: BinaryIO | None, prompter: Prompter) -> bytes:
    if file is not None:
        return read_text_file(file, SECRET_FILE).strip()
    if prompter.takes_defaults:
        return b""
    question = "Password of the database (Enter for none)"
    answer = click.prompt(question, default="", show_default=False, hide_input=True, err=True)
    return os.fsencode(answer).strip()


def _create_source(settings: dict[str, Any], password: bytes, config: Config) -> Source:
    """Create the source as the node would, but without writing its password to a disk yet."""
    if b"\0" in password:
        raise CommandError("the password is not UTF-8 text", "Save its file as UTF-8.")
    if password:
        os.environ[_PASSWORD_VARIABLE] = os.fsdecode(password)
        settings = settings | {"password_file": ENVIRONMENT_PREFIX + _PASSWORD_VARIABLE}
    [(_, source)] = load_sources({settings["dataset"]: settings}, config.base)
    return source


def _remove_wal_files(file: Path) -> None:
    """Have SQLite remove the files that a read-only connection leaves, unless they are in use.

    With them, a node that cannot create them would work only until the next writer disconnects.
    """
    uri = f"{file.absolute().as_uri()}?mode=rw"
    with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True)) as database:
        database.execute("PRAGMA schema_version")
