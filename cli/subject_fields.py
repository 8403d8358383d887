"""Asks which fields of a new dataset identify persons, and by which number."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from cli.client import Client
from cli.output import CommandError
from cli.prompts import Prompter
from contracts.catalogue import PERSONAL_CLASSIFICATIONS, SubjectKind

if TYPE_CHECKING:
    from cli.file_source import TableSourcePlan

_KINDS = ("resident", "local")


def fetch_resident_number(client: Client) -> tuple[str, tuple[str, ...]]:
    """Return the resident number's title and patterns. It has none until it is declared."""
    number = client.get("/v1/consortium").get("resident_number")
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


def get_field(fields: dict[str, dict[str, Any]], name: str) -> dict[str, Any]:
    """Return a field of an offer. Raises CommandError if there is none with this name."""
    if name not in fields:
        raise CommandError(f"there is no field {name!r}", f"Use one of: {' '.join(fields)}")
    return fields[name]


class SubjectQuestions:
    """Completes a table's offer with its subject fields, from options or answers."""

    def __init__(
        self, client: Client, plan: "TableSourcePlan", offer: dict[str, Any], prompter: Prompter
    ) -> None:
        self._plan, self._offer, self._prompter = plan, offer, prompter
        self._fields = {field["name"]: field for field in offer["fields"]}
        self._title, self._patterns = fetch_resident_number(client)

    def declare(self, subject: str | None, kind_options: Sequence[str]) -> None:
        """Set the subject fields and their kinds. Raises CommandError.

        Args:
            subject, kind_options: The values of --subject-field and --subject-kind.
        """
        if subject is None and self._offer["classification"] in PERSONAL_CLASSIFICATIONS:
            question = "Field that identifies the person"
            subject = self._prompter.ask(question, "--subject-field", choices=list(self._fields))
        primary = self._resolve(subject) if subject else None
        kinds = dict(self._parse_kind(text, primary) for text in kind_options)
        further = [field["about"] for field in self._fields.values() if field["about"]]
        for name in filter(None, (primary, *further)):
            if name not in kinds:
                kinds[name] = self._ask_kind(name, "local", is_primary=name == primary)
        if primary is None and kinds:
            raise CommandError(
                f"{min(kinds)} identifies somebody, but the dataset has no subject field",
                "Pass --subject-field with the field that identifies whom a row is about.",
            )
        for name, kind in kinds.items():
            if primary and (kinds[primary], kind) == ("local", "resident") and name not in further:
                primary = self._choose_primary(local=primary, resident=name)
        for name in kinds:
            self._fields[name] |= {"type": "text", "about": None if name == primary else name}
        self._offer |= {"subject_field": primary, "subject_kinds": kinds}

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
