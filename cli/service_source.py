"""Prompts for a review of a service's operations, and configures its source in node.toml."""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
from msgspec.structs import replace

from cli.client import Client
from cli.file_source import RELOAD_PATH, SourcePlan, command_errors, locate_file
from cli.output import CommandError, console, error_console, print_table
from cli.prompts import Prompter
from contracts.catalogue import Description
from contracts.services import Operation
from ledger.translations import to_translations
from node.config import Config
from node.drafting import config_editor, review
from node.drafting.interfaces import InvalidDescription
from node.drafting.review import OperationReview
from node.drafting.services import ServiceProposal, propose_service
from node.handlers.serializers import to_jsonable


@dataclass(frozen=True, slots=True)
class ServiceSourcePlan(SourcePlan):
    """The source of a service.

    Attributes:
        configured: The name of the source that node.toml already has for the dataset, or None.
    """

    configured: str | None

    @contextmanager
    def install(self, client: Client | None) -> Iterator[None]:
        """Add the source, or only point the configured one at the file. Undo that on failure."""
        if self.configured is None:
            with SourcePlan.install(self, client):
                yield
            return
        try:
            self._set_description(self.configured, self.settings["description"], client)
            yield
        except BaseException:
            previous = self.config.sources[self.configured]["description"]
            self._set_description(self.configured, previous, client)
            raise

    def _set_description(self, source: str, path: str, client: Client | None) -> None:
        with command_errors():
            config_editor.change_setting(self.config.file, source, "description", path)
        if client is not None:
            client.post(RELOAD_PATH)


def plan_service_source(
    file: Path,
    config: Config,
    name: str,
    *,
    url: str | None,
    suggested_url: str,
    prompter: Prompter,
) -> ServiceSourcePlan:
    """Find the service's source in node.toml, or else ask for its URL. Nothing is written."""
    settings = {"kind": "service", "dataset": name, "description": locate_file(file, config)}
    for source, table in config.sources.items():
        if (table.get("kind"), table.get("dataset")) == ("service", name):
            if url not in (None, table.get("url")):
                raise CommandError(
                    f"[sources.{source}] has another URL", f"Change it in {config.file}."
                )
            return ServiceSourcePlan(config, settings, source)
    # The file's own URL may be a public test system, so it is never taken without asking.
    is_suggested = suggested_url.startswith("http") and not prompter.takes_defaults
    settings["url"] = url or prompter.ask(
        "URL at which the node calls the service",
        "--service-url",
        default=suggested_url if is_suggested else None,
    )
    with command_errors():
        config_editor.check_name_is_free(config.sources, name, settings)
    return ServiceSourcePlan(config, settings, None)


def propose_from_file(file: Path, published: Any | None, **options: Any) -> ServiceProposal:
    """Call `propose_service`, given the JSON form of the published description, if there is one."""
    previous = None
    if published is not None:
        value = json.loads(json.dumps(published), object_hook=_to_attributes)
        if value.service is not None:
            value.service.description_digest = bytes.fromhex(value.service.description_digest)
        previous = msgspec.convert(value, Description, from_attributes=True)
    with command_errors():
        return propose_service(file.read_bytes(), previous=previous, **options)


def _to_attributes(members: dict[str, Any]) -> SimpleNamespace:
    """Convert a JSON object for `msgspec.convert`, and its translations to their ledger form."""
    for name, value in members.items():
        if name.endswith("translations"):
            members[name] = to_translations(vars(value))
    return SimpleNamespace(**members)


def load_reviews(
    proposal: ServiceProposal, options: Mapping[str, Any]
) -> dict[str, OperationReview]:
    """Return the proposed decisions, overridden by a review file and then by the other options."""
    reviews, file = review.start_review(proposal), options["review"]
    bulk = review.BulkCorrections(
        publish=options["operation"],
        omit=options["omit"],
        read=options["read"],
        close=options["close"],
    )
    with command_errors():
        if file is not None:
            reviews = {name: replace(each, publish=False) for name, each in reviews.items()}
            given = review.parse_review(file.read_bytes())
            review.check_names(proposal, given)
            reviews |= given
        return review.correct_in_bulk(proposal, reviews, bulk)


def save_reviews(
    proposal: ServiceProposal, reviews: Mapping[str, OperationReview], path: Path
) -> None:
    """Create a review file."""
    with path.open("x", encoding="utf-8") as file:
        file.write(review.format_review(proposal.service, reviews))


def print_reviews(proposal: ServiceProposal, reviews: Mapping[str, OperationReview]) -> None:
    """List the operations, where persons appear in them, and what the proposal lacks."""
    rows = [
        (
            operation.name,
            f"{operation.method} {operation.path}"
            if proposal.service.protocol == "rest"
            else "SOAP",
            reviews[operation.name].effect if reviews[operation.name].publish else "left out",
            len(operation.response_fields),
        )
        for operation in proposal.service.operations
    ]
    columns = ("operation", "request", "effect", "response fields")
    print_table("operations", columns, rows, has_ids=False)
    for name, each in reviews.items():
        for side, locators in (("request", each.request), ("response", each.response)):
            for locator in locators if each.publish else ():
                console.print(f"persons in the {side} of {name}: {locator}", markup=False)
    if not any(each.request or each.response for each in reviews.values()):
        console.print("no persons were found; if there are any, name their ids with --identifier")
    for label, reason in proposal.skipped:
        console.print(f"skipped operation {label}: {reason}", markup=False)
    for warning in proposal.warnings:
        console.print(f"warning: {warning}", markup=False)


def confirm_reviews(
    proposal: ServiceProposal, reviews: dict[str, OperationReview], prompter: Prompter
) -> dict[str, Any]:
    """Let the user correct operations until all are right. Return the description as JSON."""
    operations = {operation.name: operation for operation in proposal.service.operations}
    print_reviews(proposal, reviews)
    while not prompter.confirm("Are the effects and the persons right?"):
        name = prompter.ask("Operation to correct", "")
        try:
            review.check_names(proposal, [name])
            reviews[name] = _ask_review(operations[name], reviews[name], prompter)
        except InvalidDescription as error:
            error_console.print(f"error: {error}. {error.remedy}", markup=False)
        else:
            print_reviews(proposal, reviews)
    with command_errors():
        return dict(to_jsonable(review.apply_review(proposal, reviews)))


def _ask_review(operation: Operation, old: OperationReview, prompter: Prompter) -> OperationReview:
    def ask_locators(side: str, current: Sequence[str]) -> tuple[str, ...]:
        question = f"Persons in the {side}, separated by semicolons (or none)"
        answer = prompter.ask(question, "", default="; ".join(current) or "none")
        return () if answer == "none" else tuple(filter(None, map(str.strip, answer.split(";"))))

    effect = prompter.ask("Effect", "", default=old.effect, choices=["read", "write", "omit"])
    if effect == "omit":
        return replace(old, publish=False)
    new = replace(
        old,
        publish=True,
        effect=effect,
        request=ask_locators("request", old.request),
        response=ask_locators("response", old.response),
    )
    review.correct_operation(operation, new)
    return new
