"""Prompts for the settings of a file source, and writes sources to the node's node.toml."""

import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, get_args

import click

from cli.client import CHECK_TIMEOUT_S, Client, validate_short_name
from cli.file_options import SETTINGS, format_options, parse_setting, to_option
from cli.output import CommandError, collapse_whitespace, console, error_console, print_table
from cli.prompts import Prompter
from cli.steps import show_steps
from common.file_limits import SECRET_FILE, SETTINGS_FILE
from common.paths import path_exists
from common.text_files import read_text_file
from contracts.catalogue import FieldType, Query, SourceField
from node.config import Config, default_config_path
from node.errors import NodeError
from node.gateway.drafting import config_editor
from node.gateway.drafting.datasets import (
    DatasetDraft,
    InvalidSelection,
    infer_draft,
    resolve_field_name,
)
from node.gateway.drafting.file_settings import ParsedFile, suggest_settings
from node.gateway.drafting.interfaces import InvalidDescription
from node.gateway.drafting.progress import Report, ignore_step
from node.gateway.drafting.questions import AmbiguousSetting, DeclarationRequired
from node.gateway.sources.base import (
    SAMPLE_BYTES,
    SAMPLE_ROWS,
    Row,
    Source,
    SourceDataError,
    SourceUnavailable,
)
from node.gateway.sources.files import FileSource
from node.ownership import become_owner, check_can_create, load_config_as_owner
from node.system.files import write_atomically

PREVIEW_ROWS, PREVIEW_CHARACTERS = 3, 40
"""Number of rows shown, and the length at which their cells are cut."""

RELOAD_PATH = "/v1/sources/reload"

_FILE_LOCATION_REMEDY = (
    "Keep the file where the node's user can read it, such as in {directory}. The service cannot "
    "see /root or /tmp."
)
_UNREADABLE = "Correct the source, or specify its settings. Each has an option; see --help."


@contextmanager
def command_errors(remedy: str = _UNREADABLE) -> Iterator[None]:
    """Convert the errors of drafting, sources and files to `CommandError`."""
    try:
        yield
    except (NodeError, InvalidDescription) as error:
        raise CommandError(str(error), error.remedy) from None
    except (SourceDataError, SourceUnavailable) as error:
        raise CommandError(str(error), f"{error.operator_remedy} {remedy}".strip()) from None
    except OSError as error:
        raise CommandError(
            f"{error.filename}: {error.strerror}", "Check its permissions."
        ) from None


def load_node_config(path: Path | None, client: Client | None) -> Config:
    """Become the node's owner, load its configuration, and check that the client acts for it.

    Raises:
        CommandError: It is invalid, or belongs to another department.
    """
    with command_errors():
        config = load_config_as_owner(path or default_config_path())
    department = config.node.department
    if client is not None and (other := client.get("/v1/status")["department"]) != department:
        raise CommandError(
            f"{config.file} belongs to {department}, but the token acts for {other}",
            "Correct --config, --url or --token.",
        )
    return config


def become_node_owner(config_path: Path | None, file: Path, *outputs: Path) -> list[Path]:
    """Call `become_owner` with these paths, and return its result.

    Raises:
        CommandError: The node's user cannot read the source's file, or create an output file.
    """
    with command_errors():
        config_path, file, *targets = become_owner(
            config_path or default_config_path(), file, *outputs
        )
        for target in targets:
            check_can_create(target)
    if not os.access(file, os.R_OK):
        raise CommandError(
            f"the node cannot read {file}: Permission denied",
            _FILE_LOCATION_REMEDY.format(directory=config_path.absolute().parent),
        )
    return [config_path, file, *targets]


def choose_name(title: str, name: str | None, prompter: Prompter) -> str:
    """Return the dataset's short name. The default derives from a title or a file's stem."""
    stem = re.sub("[^a-z0-9]+", "-", title.lower())[:64].strip("-")
    default = stem if stem[:1].isalpha() else None
    return validate_short_name(
        name or prompter.ask("Short name of the dataset", "--name", default=default)
    )


@dataclass(frozen=True, slots=True)
class SourcePlan:
    """A source that is not configured yet. Its methods raise `CommandError`.

    Attributes:
        settings: The table for node.toml.
    """

    config: Config
    settings: dict[str, Any]

    @property
    def name(self) -> str:
        """The name of both the source and its dataset."""
        return str(self.settings["dataset"])

    @contextmanager
    def install(self, client: Client | None) -> Iterator[None]:
        """Configure the source, and undo that if anything is raised, including an interrupt.

        Args:
            client: If given, the node reloads its sources.
        """
        with command_errors():
            is_added = config_editor.add_source(self.config.file, self.name, self.settings)
        try:
            if client is not None:
                self._reload(client)
            yield
        except BaseException:
            if is_added:
                self._uninstall(client)
            raise

    def check_node_can_read(self, client: Client) -> None:
        """Raise CommandError if the node cannot read the installed source. A table's is slow."""

    def _reload(self, client: Client) -> None:
        if self.name not in client.post(RELOAD_PATH)["datasets"]:
            raise CommandError(
                "the node did not load the source",
                f"Check that the node at {client.url} runs with {self.config.file}.",
            )

    def _uninstall(self, client: Client | None) -> None:
        with command_errors():
            is_removed = config_editor.remove_source(self.config.file, self.name, self.settings)
        if not is_removed:
            error_console.print(f"[sources.{self.name}] was edited meanwhile, so it remains")
        elif client is not None:
            try:
                client.post(RELOAD_PATH)
            except CommandError:
                error_console.print("node.toml is restored, but the node has not reloaded it")


@dataclass(frozen=True, slots=True)
class TableSourcePlan(SourcePlan):
    """The source of a table in a file or a database."""

    draft: DatasetDraft
    source: Source
    password: bytes = field(repr=False)

    @contextmanager
    def install(self, client: Client | None) -> Iterator[None]:
        """Also store the password, whose new file stays only if node.toml refers to it."""
        path = self.config.base / self.settings.get("password_file", "")
        is_new = bool(self.password) and not path_exists(path)
        try:
            with command_errors():
                if is_new:
                    write_atomically(path, self.password, mode=0o600)
                elif self.password and read_text_file(path, SECRET_FILE).strip() != self.password:
                    raise CommandError(f"{path} has another password", "Remove it, or pass --name.")
            with SourcePlan.install(self, client):
                yield
        except BaseException:
            if is_new and f'"{path.name}"'.encode() not in read_text_file(
                self.config.file, SETTINGS_FILE
            ):
                path.unlink(missing_ok=True)
            raise

    def resolve_field_name(self, text: str) -> str:
        """Return the name of the field with this name or column heading, or else `text`."""
        return resolve_field_name(self.draft.headings, text)

    def find_errors(self, fields: Sequence[SourceField]) -> dict[str, str]:
        """Read every row, and return the first error of each field that has one."""
        rows = SAMPLE_ROWS if isinstance(self.source, FileSource) else 2**53  # A file has no limit.
        with command_errors(), show_steps("reading the rows"):
            mismatches = self.source.sample(fields, rows=rows, timeout_s=CHECK_TIMEOUT_S)
        return {name: mismatch.message for name, mismatch in mismatches.items()}

    def _reload(self, client: Client) -> None:
        if self.name not in client.post(RELOAD_PATH)["datasets"]:
            self.check_node_can_read(client)

    def check_node_can_read(self, client: Client) -> None:
        """Have the node draft the dataset, which shows why it cannot read the source."""
        client.timeout_s = CHECK_TIMEOUT_S  # the node loads the whole file
        try:
            with show_steps("the node is reading the source"):
                client.get(f"/v1/sources/{self.name}")
        except CommandError as error:
            if error.code not in ("source-not-configured", "source-failed"):
                raise
            remedy = "The node connects without your environment variables."
            if self.source.local_file is not None:
                remedy = _FILE_LOCATION_REMEDY.format(directory=self.config.base)
            raise CommandError(
                f"the node cannot read the source: {error.message}",
                f"{remedy} Also check that the node at {client.url} runs with {self.config.file}.",
            ) from None


def locate_file(file: Path, config: Config) -> str:
    """Return the path by which node.toml names a file: relative if it is in the same directory."""
    location = file.absolute()
    return file.name if location.parent.resolve() == config.base else str(location)


def plan_source(
    file: Path,
    config: Config,
    given: dict[str, Any],
    prompter: Prompter,
    *,
    show: bool = True,
    types: Sequence[str] = (),
    selected: Collection[str] | None = None,
) -> TableSourcePlan:
    """Suggest the settings of a file and preview it, until the user accepts. Nothing is written.

    Args:
        given: The dataset's name under `dataset`, and the settings that options have given.
        types: As for `print_preview`.
        selected: As for `infer_draft`.

    Raises:
        InvalidSelection: See `infer_draft`.
        CommandError: The file cannot be read or a setting is ambiguous, and nobody can be asked.
    """
    given = {**given, "path": locate_file(file, config), **ask_if_empty(given, prompter)}
    parsed = ParsedFile()
    while True:
        try:
            plan = _suggest(config, given, parsed, show=show, types=types, selected=selected)
        except AmbiguousSetting as error:
            question = f"The file fits several values of {error.setting}. Which is right?"
            given[error.setting] = prompter.choose(
                question, to_option(error.setting), error.choices
            )
            continue
        except DeclarationRequired as error:
            given |= _ask_for_declaration(error, prompter)
            continue
        except CommandError as error:
            if prompter.takes_defaults:
                raise
            error_console.print(f"error: {error.message}")
        else:
            if prompter.confirm("Are these settings right?"):
                break
        setting = prompter.ask("Setting to correct", "", choices=list(SETTINGS))
        try:
            given[setting] = parse_setting(setting, prompter.ask(setting, "", default=""))
        except click.BadParameter as error:
            error_console.print(f"error: {error.message}")
    with command_errors():
        config_editor.check_name_is_free(config.sources, plan.name, plan.settings)
    return plan


def ask_if_empty(given: Mapping[str, Any], prompter: Prompter) -> dict[str, bool]:
    """Return the setting `may_be_empty` if the user, when asked, says that it applies."""
    if "may_be_empty" in given or prompter.takes_defaults:
        return {}
    question = "Can it really be empty at times, as a list of today's orders can?"
    return {"may_be_empty": True} if prompter.confirm(question, default=False) else {}


def _ask_for_declaration(error: DeclarationRequired, prompter: Prompter) -> Mapping[str, Any]:
    """Return the settings that the user chooses. With --yes, stop and list their options."""
    lines = [f"{format_options(each)}  ({effect})" for effect, each in error.choices.items()]
    if prompter.takes_defaults:
        raise CommandError(str(error), "\n  ".join(["Add one of these:", *lines]))
    error_console.print(collapse_whitespace(str(error)))
    effects = {str(number): effect for number, effect in enumerate(error.choices, 1)}
    return error.choices[effects[prompter.choose("Which is right?", "", effects)]]


def _suggest(
    config: Config,
    given: dict[str, Any],
    parsed: ParsedFile,
    *,
    show: bool,
    types: Sequence[str],
    selected: Collection[str] | None,
) -> TableSourcePlan:
    with command_errors():
        with show_steps("reading the file") as report:
            settings, source, skipped = suggest_settings(
                given, config.base, parsed, report, selected=selected
            )
            plan = draft_plan(config, settings, source, report=report, selected=selected)
            fields = [SourceField(f["name"], f["type"]) for f in plan.draft.offer["fields"]]
            settings |= source.list_unrecorded_settings(fields)
        if show:
            print_preview(plan, skipped, types=types)
        return plan


def draft_plan(
    config: Config,
    settings: dict[str, Any],
    source: Source,
    *,
    password: bytes = b"",
    report: Report = ignore_step,
    selected: Collection[str] | None = None,
) -> TableSourcePlan:
    """Draft the dataset of a source. Raises like `infer_draft`."""
    draft = infer_draft(
        source, settings["dataset"], settings.get("columns", {}), report=report, selected=selected
    )
    if not draft.offer["fields"]:
        reasons = draft.left_out or ["it names no columns; publish it while it has a row"]
        raise SourceDataError("\n  ".join(["no column can be published:", *reasons]))
    return TableSourcePlan(config, settings, draft, source, password)


def print_preview(
    plan: TableSourcePlan, skipped: Sequence[str] = (), *, types: Sequence[str] = ()
) -> None:
    """Print the settings, and the first rows as consumers would get them, one field per line.

    Args:
        types: Corrections as FIELD=TYPE. The caller reports those that are invalid.
    """
    corrected = {
        plan.resolve_field_name(name): kind
        for name, _, kind in (pair.partition("=") for pair in types)
        if kind in get_args(FieldType)
    }
    drafted = [
        each | {"type": corrected.get(each["name"], each["type"])}
        for each in plan.draft.offer["fields"]
    ]
    try:
        rows = _read_preview(plan.source, drafted)
    except SourceDataError:
        rows = _read_preview(plan.source, plan.draft.offer["fields"])
    console.print(config_editor.format_source(plan.name, plan.settings))
    if "column_names" in plan.settings and not skipped:
        console.print("the first row is read as data; --column-names '' reads it as column names")
    for line in skipped:
        console.print(f"skipped {collapse_whitespace(line)}")
    for column in plan.draft.left_out:
        console.print(f"skipped column {column}")
    print_table(
        plan.name,
        ("field", "title", "type", *(f"row {index + 1}" for index in range(len(rows)))),
        [
            (field["name"], field["title"], field["type"], *(_shorten(row[i]) for row in rows))
            for i, field in enumerate(drafted)
        ],
    )


def _read_preview(source: Source, fields: Sequence[Mapping[str, Any]]) -> Sequence[Row]:
    return source.read(
        fields=[SourceField(field["name"], field["type"]) for field in fields],
        query=Query(limit=PREVIEW_ROWS),
        rows_max=PREVIEW_ROWS,
        bytes_max=SAMPLE_BYTES,
        timeout_s=CHECK_TIMEOUT_S,
    ).rows


def _shorten(value: object) -> str:
    text = "null" if value is None else collapse_whitespace(str(value))
    return text if len(text) <= PREVIEW_CHARACTERS else f"{text[: PREVIEW_CHARACTERS - 1]}…"


@contextmanager
def selection_errors() -> Iterator[None]:
    """Turn an invalid selection of columns into a `CommandError`."""
    try:
        yield
    except InvalidSelection as error:
        remedy = "Name each column to publish with --field, by its heading."
        raise CommandError(str(error), remedy) from None
