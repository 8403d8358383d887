"""Asks which fields of a new dataset hold the resident number, and checks their columns."""

import json
from collections.abc import Collection, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from cli.client import Client
from cli.file_options import get_field
from cli.file_source import PREVIEW_ROWS, TableSourcePlan, command_errors, load_node_config
from cli.output import CommandError, error_console
from cli.prompts import Prompter
from cli.steps import show_steps
from contracts.catalogue import PERSONAL_CLASSIFICATIONS, SourceField, SubjectKind
from node.gateway.drafting import subject_checks
from node.gateway.sources.config import load_sources
from node.gateway.sources.files import FileSource
from node.gateway.sources.number_columns import find_column_refusal
from node.gateway.sources.undeclared_numbers import NUMBER_TYPES, classify_columns

_KINDS = ("resident", "local", "none")


def fetch_resident_number(client: Client) -> tuple[str, tuple[str, ...]]:
    """Return the resident number's title and patterns. It has none until it is declared."""
    number = client.get("/v1/consortium")["resident_number"]
    return (number["title"], tuple(number["patterns"])) if number else ("resident number", ())


def ask_service_kind(client: Client, prompter: Prompter) -> SubjectKind:
    """Ask by which kind of number a service identifies persons."""
    title, _ = fetch_resident_number(client)
    is_resident = prompter.decide(
        f"Does the service identify persons by the {title}?",
        yes="--subject-kind resident",
        no="--subject-kind local",
    )
    return "resident" if is_resident else "local"


def list_malformed_cells(
    client: Client, config_path: Path | None, dataset: str, names: Sequence[str]
) -> list[dict[str, str]]:
    """Return the `field` and `value` of each distinct malformed cell. Raises CommandError."""
    from node.gateway.sources.sql import SqlSource  # imports SQLAlchemy, which no file needs

    config = load_node_config(config_path, client)
    _, patterns = fetch_resident_number(client)
    dataset = dataset.removeprefix(f"{config.node.department}/")
    kinds: dict[str, SubjectKind] = {}  # A field of an unpublished dataset is taken as resident.
    with suppress(CommandError):
        path = f"/v1/datasets/{config.node.department}/{dataset}/description"
        kinds = client.get(path)["subject_kinds"]
    fields = [
        SourceField(name, "text", "local")
        if kinds.get(name) == "local" or not patterns
        else SourceField(name, "text", "resident", patterns)
        for name in names
    ]
    with (
        command_errors("Check the field's name and the source."),
        closing(load_sources(config.sources, config.base, file=config.file)) as sources,
    ):
        source = sources.for_dataset(dataset)
        if source is None:
            remedy = f"Use one of: {' '.join(sources.datasets)}"
            raise CommandError(f"{config.file} has no source for {dataset}", remedy)
        if not isinstance(source, SqlSource | FileSource):
            raise CommandError(
                f"{dataset} is an API, whose numbers cannot be listed",
                "Check them in the system behind it.",
            )
        return [
            {"field": field.name, "value": value}
            for field in fields
            for value in source.scan_identifiers(field).malformed_cells
        ]


class SubjectQuestions:
    """Completes a table's offer with its subject fields, from options or answers.

    Attributes:
        answered: The warnings in which the node will ask what the user has already answered.
    """

    def __init__(
        self, client: Client, plan: TableSourcePlan, offer: dict[str, Any], prompter: Prompter
    ) -> None:
        self._plan, self._offer, self._prompter = plan, offer, prompter
        self._fields = {field["name"]: field for field in offer["fields"]}
        self._title, self._patterns = fetch_resident_number(client)
        self.answered: set[str] = set()

    def declare(
        self, subject: str | None, kind_options: Sequence[str], *, published: Collection[str] = ()
    ) -> None:
        """Set the subject fields and their kinds. Raises CommandError.

        Args:
            subject, kind_options: The values of --subject-field and --subject-kind.
            published: The fields that are already published, about which only the node asks.
        """
        if subject is None and self._offer["classification"] in PERSONAL_CLASSIFICATIONS:
            question = "Field that identifies the person"
            subject = self._prompter.ask(question, "--subject-field", choices=list(self._fields))
        primary = self._resolve(subject) if subject else None
        kinds = dict(self._parse_kind(text, primary) for text in kind_options)
        further = [field["about"] for field in self._fields.values() if field["about"]]
        lookalikes = self._list_lookalikes(primary, published)
        for name in dict.fromkeys(filter(None, (primary, *further, *lookalikes))):
            if name in lookalikes and kinds.get(name) != "resident":
                error_console.print(f"the values of {name} fit the {self._title}", markup=False)
            if name not in kinds:
                otherwise = "local" if name in (primary, *further) else "none"
                kinds[name] = self._ask_kind(name, otherwise, is_primary=name == primary)
        denied = [name for name, kind in kinds.items() if kind != "resident"]
        self._offer["not_resident_numbers"] = denied
        kinds = {name: kind for name, kind in kinds.items() if kind != "none"}
        if primary is None and len(kinds) == 1:
            [primary] = kinds
        if primary is None and kinds:
            raise CommandError(
                f"{' and '.join(kinds)} are identifiers, but the dataset has no subject field",
                "Pass --subject-field with the field that identifies whom a row is about.",
            )
        for name, kind in kinds.items():
            if primary and (kinds.get(primary), kind) == ("local", "resident"):
                self.answered.add(subject_checks.describe_primary_choice(primary, name))
                if name not in further:
                    primary = self._choose_primary(local=primary, resident=name)
        if set(kinds.values()) == {"local"} and self._patterns:
            error_console.print(
                "residents will not see lookups in this table; if a field holds their "
                f"{self._title}, start again with --subject-kind FIELD=resident",
                markup=False,
            )
        for name in kinds:
            self._fields[name] |= {"type": "text", "about": None if name == primary else name}
        self._offer |= {"subject_field": primary, "subject_kinds": kinds}

    def list_fields(self) -> list[SourceField]:
        """Return the fields as they are declared so far."""
        fields = []
        for name, field in self._fields.items():
            kind = self._offer["subject_kinds"].get(name)
            patterns = self._patterns if kind == "resident" else ()
            fields.append(SourceField(name, field["type"], kind, patterns))
        return fields

    def check_columns(self, accepted: int) -> None:
        """Scan the subject fields, and have their malformed cells accepted. Raises CommandError.

        Args:
            accepted: The value of --accept-malformed.
        """
        total = sum(
            self._count_malformed(each, accepted) for each in self.list_fields() if each.is_subject
        )
        self._offer["accepted_malformed"] = total  # so that any further one raises the alarm
        if total <= accepted:
            return
        problem = f"lookups may fail for the rows with a malformed number: {total}"
        question = f"Lookups may fail for the rows with these numbers ({total}). Accept that?"
        if self._prompter.takes_defaults or not self._prompter.confirm(question, default=False):
            raise CommandError(
                f"nothing was published: {problem}",
                "Correct them: remove blanks and marks, and restore leading zeros. Or declare them "
                "with --spelling or --null-values. If the field "
                "holds another number, declare it as local. To publish now, pass "
                f"--accept-malformed {total}; `concordat dataset list-malformed` then lists them.",
            )

    def _list_lookalikes(self, primary: str | None, published: Collection[str]) -> list[str]:
        """Return the new fields that look like the resident number. Raises CommandError."""
        fields = self.list_fields()
        assumed = [  # If that is wrong, the node's own check finds what this one then misses.
            SourceField(each.name, "text", "resident", self._patterns)
            if each.name == primary
            else each
            for each in fields
        ]
        added = [
            each for each in fields if each.type in NUMBER_TYPES and each.name not in published
        ]
        with command_errors():
            contents = classify_columns(self._plan.source, added, assumed, self._patterns)
        # The cells of a primary resident field that are not one number count as malformed.
        if lists := [name for name in contents if contents[name] == "list" and name != primary]:
            others = " ".join(f"--field {name}" for name in self._fields if name not in lists)
            raise CommandError(
                "\n  ".join(["nothing was published:", *map(subject_checks.describe_list, lists)]),
                f"To publish only the other fields, add:\n  {others}" if others else "",
            )
        return [name for name, content in contents.items() if content == "lookalike"]

    def _count_malformed(self, field: SourceField, accepted: int) -> int:
        with command_errors(), show_steps(f"checking the numbers in {field.name}"):
            column = self._plan.source.scan_identifiers(field)
        if refusal := find_column_refusal(field, column, accepted):
            raise CommandError(refusal, "See --subject-kind, --spelling and --null-values.")
        if column.malformed:
            examples = ", ".join(map(json.dumps, column.malformed_cells[:PREVIEW_ROWS]))
            message = f"{field.name}: {column.malformed} malformed, such as {examples}"
            error_console.print(message, markup=False)
        return column.malformed

    def _resolve(self, text: str) -> str:
        return str(get_field(self._fields, self._plan.resolve_field_name(text))["name"])

    def _parse_kind(self, text: str, primary: str | None) -> tuple[str, str]:
        field, _, kind = text.rpartition("=")
        name = self._resolve(field) if field else primary
        if name is None:
            raise CommandError(f"--subject-kind {text} names no field", "Pass --subject-field.")
        if kind not in _KINDS:
            raise CommandError(f"there is no kind {kind!r}", f"Use one of: {' '.join(_KINDS)}")
        return name, kind

    def _ask_kind(self, name: str, otherwise: str, *, is_primary: bool = False) -> str:
        option = "--subject-kind " if is_primary else f"--subject-kind {name}="
        is_resident = self._prompter.decide(
            f"Does {name} hold the {self._title}?", yes=f"{option}resident", no=option + otherwise
        )
        return "resident" if is_resident else otherwise

    def _choose_primary(self, *, local: str, resident: str) -> str:
        """Prefer the resident number: only then does she see lookups by the other number."""
        is_same = self._prompter.decide(
            f"Does {local} belong to the person in {resident}?",
            yes=f"--subject-field {resident} --subject-kind resident --subject-kind {local}=local",
            no=f"--about {resident}={resident}",
        )
        return resident if is_same else local
