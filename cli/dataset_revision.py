"""Prepares `dataset add` for a table that is already published, and whose columns have changed."""

from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from cli.client import Client
from cli.file_options import to_option
from cli.file_source import TableSourcePlan, command_errors
from cli.output import CommandError, error_console
from cli.steps import show_steps
from contracts.catalogue import SourceField
from node.config import Config
from node.gateway.drafting.datasets import infer_draft
from node.gateway.sources.config import load_sources


@dataclass(frozen=True, slots=True)
class ConfiguredSourcePlan(TableSourcePlan):
    """A source that node.toml already has. Its `columns` keep each field on its column."""

    @contextmanager
    def install(self, client: Client | None) -> Iterator[None]:
        """Leave node.toml as it is."""
        yield

    def check_node_can_read(self, client: Client) -> None:
        """Leave that to the node's check of the dataset: the source is not new to it."""


@contextmanager
def plan_revision(
    location: Path | str,
    config: Config,
    given: dict[str, Any],
    published: dict[str, Any],
    removed: Collection[str],
    *,
    selected: Collection[str],
) -> Iterator[TableSourcePlan]:
    """Draft the published fields whose columns still exist, and the source's other columns.

    Args:
        given: The settings that options have given.
        published: The dataset, as a body of `PUT /v1/datasets/{name}`.
        removed: The names of its removed fields.
        selected: The fields to keep, if --field names any.

    Raises:
        CommandError: The dataset has another source or other settings, it cannot be read, or a
            column may have been renamed.
    """
    name = published["name"]
    settings = _get_settings(location, config, given, name)
    with (
        command_errors(f"Correct the source, or its settings in {config.file}."),
        closing(load_sources({name: settings}, config.base, file=config.file)) as sources,
    ):
        [(_, source)] = sources
        with show_steps("reading the source") as report:
            columns = settings.get("columns", {})
            draft = infer_draft(source, name, columns, removed, report, selected=selected or None)
            known = [SourceField(each["name"], each["type"]) for each in published["fields"]]
            mismatches = source.sample(known)
        lost = {field for field, mismatch in mismatches.items() if mismatch.is_missing}
        if permanent := lost & {*published["subject_kinds"], published["change_field"]}:
            raise CommandError(
                f"the source has no column for {min(permanent)}, which cannot be removed",
                f"Restore the column, or correct `columns` in {config.file}.",
            )
        fields = {each["name"]: each for each in published["fields"] if each["name"] not in lost}
        if not fields:
            raise CommandError("the source has none of the published columns", "Restore them.")
        others = [each["name"] for each in draft.offer["fields"] if each["name"] not in fields]
        if lost and others and not selected:  # a removal cannot be undone
            raise CommandError(
                f"the source has no column for {', '.join(sorted(lost))}, which may have been "
                f"renamed: it has the unpublished columns {', '.join(others)}",
                f"If so, map the field to its new column with `columns` in {config.file}. To "
                f"remove it for good, run `concordat dataset remove-field {name} {min(lost)}`.",
            )
        for field in draft.offer["fields"]:
            if field["name"] in draft.columns:
                heading = draft.columns[field["name"]]
                error_console.print(
                    f"to publish the column {heading}, first name it in `columns` in {config.file}",
                    markup=False,
                )
            else:
                fields.setdefault(field["name"], field)
        draft = draft._replace(offer=published | {"fields": list(fields.values())})
        yield ConfiguredSourcePlan(config, settings, draft, source, b"")


def complete_terms(
    terms: dict[str, Any], plan: TableSourcePlan, published: dict[str, Any]
) -> dict[str, Any]:
    """Take the published value for each term that no option gives. No column is added unasked."""
    available = [field["name"] for field in plan.draft.offer["fields"]]
    names = [field["name"] for field in published["fields"] if field["name"] in available]
    if terms["fields"]:
        selected = list(map(plan.resolve_field_name, terms["fields"]))
        names = [name for name in names if name in selected]
    kinds = [f"{name}={kind}" for name, kind in published["subject_kinds"].items() if name in names]
    keys = ("title", "description", "classification", "sharing", "subject_field")
    return terms | {
        **{key: published[key] for key in keys if terms[key] is None},
        "fields": terms["fields"] or names,
        "subject_kinds": [*kinds, *terms["subject_kinds"]],
        "accept_malformed": max(terms["accept_malformed"], published["accepted_malformed"]),
    }


def _get_settings(
    location: Path | str, config: Config, given: dict[str, Any], name: str
) -> dict[str, Any]:
    """Return the dataset's configured source, if it is the one that the command names."""
    problem = f"{config.node.department}/{name} is already published"
    settings = next((each for each in config.sources.values() if each["dataset"] == name), None)
    if settings is None or not _is_at(settings, location, config):
        raise CommandError(
            f"{problem}, but this is not its source in {config.file}",
            "Choose another name with --name, or use `concordat dataset change`. If this node "
            "lacks its source, add that to node.toml; see docs/reference/sources.md.",
        )
    for key, value in given.items():
        if (value or None) != (settings.get(key) or None):
            raise CommandError(
                f"{problem}, with another value of {to_option(key)}",
                f"Choose another name with --name, or change the source in {config.file}.",
            )
    return dict(settings)


def _is_at(settings: dict[str, Any], location: Path | str, config: Config) -> bool:
    url = settings.get("url", "")
    if isinstance(location, str):
        return bool(url == location)
    path: str = settings.get("path") or unquote(url.removeprefix("sqlite:///"))
    return (config.base / path).resolve() == location.resolve()
