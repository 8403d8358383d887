"""Prompts for a review of a service's operations, and configures its source in node.toml."""

import hashlib
import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
from msgspec.structs import replace

from cli.client import Client
from cli.dataset_add import OFFER_TERMS, ask_class, fill_common_terms
from cli.file_source import RELOAD_PATH, SourcePlan, command_errors, locate_file
from cli.output import CommandError, console, error_console, print_table
from cli.prompts import Prompter
from cli.subject_fields import ask_service_kind
from common.bounded_files import read_file
from common.file_limits import SETTINGS_FILE
from contracts.catalogue import Description
from contracts.services import Operation
from ledger.translations import to_translations
from node.config import Config
from node.gateway.drafting import config_editor, review, revisions
from node.gateway.drafting.bundles import Bundle, load_bundle
from node.gateway.drafting.interfaces import InvalidDescription, is_xml
from node.gateway.drafting.patterns import abbreviate, list_labels, match_operations
from node.gateway.drafting.published_files import compute_digest
from node.gateway.drafting.reachability import is_batch_operation
from node.gateway.drafting.review import OperationReview
from node.gateway.drafting.services import ServiceProposal, propose_service
from node.system.files import write_atomically
from node.web.handlers.serializers import to_jsonable

LINES_MAX = 50
"""Maximum length of each list in the review. The review file has all entries."""


@dataclass(frozen=True, slots=True)
class ServiceSourcePlan(SourcePlan):
    """The source of a service.

    Attributes:
        configured: The name of the source that node.toml already has for the dataset, or None.
        copy: The content of the description file, if it must be written.
    """

    configured: str | None
    copy: bytes | None

    @contextmanager
    def install(self, client: Client | None) -> Iterator[None]:
        """Add the source, or only point the configured one at the file. Undo that on failure."""
        if self.copy is not None:
            with command_errors():
                path = self.config.base / self.settings["description"]
                write_atomically(path, self.copy, mode=0o600)  # its examples may show people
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
    bundle: Bundle,
    config: Config,
    name: str,
    *,
    url: str | None,
    suggested_url: str,
    prompter: Prompter,
) -> ServiceSourcePlan:
    """Find the service's source in node.toml, or else ask for its URL. Nothing is written."""
    path = locate_file(bundle.file, config) if bundle.file else _name_copy(name, bundle.data)
    copy = None if bundle.file else bundle.data
    settings = {"kind": "service", "dataset": name, "description": path}
    if source := _find_source(config, name):
        if url not in (None, config.sources[source].get("url")):
            raise CommandError(
                f"[sources.{source}] has another URL",
                f"Change it in {config.file}, or pass --name and --service-url.",
            )
        return ServiceSourcePlan(config, settings, source, copy)
    # The file's own URL may be a public test system, so it is never taken without asking.
    is_suggested = suggested_url.startswith("http") and not prompter.takes_defaults
    settings["url"] = url or prompter.ask(
        "URL at which the node calls the service",
        "--service-url",
        default=suggested_url if is_suggested else None,
    )
    with command_errors():
        config_editor.check_name_is_free(config.sources, name, settings)
    return ServiceSourcePlan(config, settings, None, copy)


def _find_source(config: Config, name: str) -> str | None:
    for source, table in config.sources.items():
        if (table.get("kind"), table.get("dataset")) == ("service", name):
            return source
    return None


def _name_copy(name: str, data: bytes) -> str:
    """Name a file after its content, so that a failed update leaves the published one intact."""
    suffix = "json" if data.lstrip().startswith(b"{") else "yaml"
    return f"{name}.{hashlib.sha256(data).hexdigest()[:12]}.{'wsdl' if is_xml(data) else suffix}"


def read_description(source: str) -> Bundle:
    """Read the description at a path or URL, and list the other files that it merges."""
    with command_errors():
        bundle = load_bundle(source)
    for location in bundle.merged:
        console.print(f"merged into the description: {location}", markup=False)
    for warning in bundle.warnings:
        console.print(f"warning: {warning}", markup=False)
    return bundle


def find_published(client: Client, name: str) -> dict[str, Any] | None:
    """Return the catalogue entry of the department's dataset with this name, or None."""
    department = client.get("/v1/status")["department"]
    datasets = client.pages("/v1/datasets", publisher=department)
    return next((each for each in datasets if each["name"] == name), None)


def propose_from_bundle(bundle: Bundle, published: Any, **options: Any) -> ServiceProposal:
    """Call `propose_service`, given the JSON form of the published description, or None."""
    previous = _parse_published(published) if published else None
    with command_errors():
        return propose_service(bundle.data, previous=previous, **options)


def _parse_published(published: Any) -> Description:
    published = published | {"subject_kinds": sorted(published["subject_kinds"].items())}
    value = json.loads(json.dumps(published), object_hook=_to_attributes)
    if value.service is not None:
        value.service.description_digest = bytes.fromhex(value.service.description_digest)
    return msgspec.convert(value, Description, from_attributes=True)


def _to_attributes(members: dict[str, Any]) -> SimpleNamespace:
    """Convert a JSON object for `msgspec.convert`, and its translations to their ledger form."""
    for name, value in members.items():
        if name.endswith("translations"):
            members[name] = to_translations(vars(value))
    return SimpleNamespace(**members)


def add_declaration(
    published: Any, patterns: Sequence[str], names: Mapping[str, Any], spelling: str | None = None
) -> dict[str, Any]:
    """Extend the matching operations of a description in JSON form.

    Args:
        names: The attributes of a `revisions.Declaration`.
        spelling: Replaces that of the service, unless it is None.
    """
    description, declaration = _parse_published(published), revisions.Declaration(**names)
    assert description.service is not None
    operations = {operation.name: operation for operation in description.service.operations}
    labels = {name: list_labels(operation) for name, operation in operations.items()}
    with command_errors():
        for name in sorted(match_operations(labels, patterns)):
            operations[name] = revisions.declare(operations[name], declaration)
    service = replace(description.service, operations=tuple(operations.values()))
    if spelling is not None:
        service = replace(service, spelling=spelling)
    return _to_json(replace(description, service=service))


def _to_json(description: Description) -> dict[str, Any]:
    """Leave out an empty spelling, which a node of the previous release would refuse."""
    members = dict(to_jsonable(description))
    if not members["service"]["spelling"]:
        del members["service"]["spelling"]
    return members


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
            given = review.parse_review(read_file(file, SETTINGS_FILE))
            review.check_names(proposal, given)
            reviews |= given
        return review.correct_in_bulk(proposal, reviews, bulk)


def save_reviews(
    proposal: ServiceProposal, reviews: Mapping[str, OperationReview], path: Path
) -> None:
    """Create a review file."""
    with path.open("x", encoding="utf-8") as file:
        file.write(review.format_review(proposal, reviews))


def print_reviews(proposal: ServiceProposal, reviews: Mapping[str, OperationReview]) -> None:
    """List the operations, what is proposed for them, and what the proposal lacks."""
    published = {name: each for name, each in reviews.items() if each.publish}
    _print_operations(proposal, reviews)
    _print_entries("persons in the request", {n: r.request for n, r in published.items()})
    _print_entries("persons in the response", {n: r.response for n, r in published.items()})
    _print_lines([f"skipped operation {label}: {reason}" for label, reason in proposal.skipped])
    _print_lines([f"warning: {warning}" for warning in proposal.warnings])
    _print_lines(list(_iter_suggestions(proposal, published)))


def _print_operations(proposal: ServiceProposal, reviews: Mapping[str, OperationReview]) -> None:
    rows = []
    for operation in proposal.service.operations:
        decided, is_rest = reviews[operation.name], proposal.service.protocol == "rest"
        request = f"{operation.method} {operation.path}" if is_rest else "SOAP"
        effect = f"{decided.effect}, closed" if decided.closed else decided.effect
        rows.append((operation.name, request, effect if decided.publish else "left out"))
    columns = ("operation", "request", "effect")
    print_table("operations", columns, rows[:LINES_MAX])
    if hidden := Counter(effect for _, _, effect in rows[LINES_MAX:]):
        counts = "; ".join(f"{count} {effect}" for effect, count in hidden.items())
        console.print(f"and {hidden.total()} more ({counts}); --save-review FILE lists them all")


def _print_entries(label: str, entries: Mapping[str, Sequence[str]]) -> None:
    """Print each distinct entry once, with the operations that have it."""
    operations: dict[str, list[str]] = {}
    for name, texts in entries.items():
        for text in texts:
            operations.setdefault(text, []).append(name)
    _print_lines(
        [f"{label} of {abbreviate(names, 3)}: {text}" for text, names in operations.items()]
    )


def _print_lines(lines: Sequence[str]) -> None:
    for line in lines[:LINES_MAX]:
        console.print(line, markup=False)
    if len(lines) > LINES_MAX:
        console.print(f"and {len(lines) - LINES_MAX} more")


def _iter_suggestions(
    proposal: ServiceProposal, published: Mapping[str, OperationReview]
) -> Iterator[str]:
    operations = [each for each in proposal.service.operations if each.name in published]
    yield (
        "note: an operation is granted whole, with whatever the service does with it, such as "
        "$expand or another route that matches its path. For withheld fields, consent, a limit on "
        "persons or a complete access log, publish the API as an HTTP table: "
        "see docs/guides/services.md"
    )
    if not any(each.request or each.response for each in published.values()):
        yield (
            "note: there are no locators, so if the service is about people, access logs will have "
            "only counts of its calls; --identifier NAME adds locators"
        )
    else:
        yield (
            "note: a caller can avoid a person's entry, for example with a pattern in place of "
            "her id; the call is still counted for everybody"
        )
        is_local = "local" in dict(proposal.description.subject_kinds).values()
        if not (proposal.service.spelling or is_local):
            yield (
                "note: resident numbers with added punctuation or a prefix are refused; if the "
                "service writes them so, declare that, as in --spelling '###.###.###-##'"
            )
    if any(op.method == "POST" and published[op.name].effect == "write" for op in operations):
        yield "note: only GET and HEAD are assumed to read; mark other reads with --read 'PATTERN'"
    if batches := [each.name for each in operations if is_batch_operation(each)]:
        yield (
            "warning: a batch or query operation can reach other operations' data, even if those "
            f"are not granted; check or --omit {abbreviate(batches, 20)}"
        )


def confirm_reviews(
    proposal: ServiceProposal, reviews: dict[str, OperationReview], prompter: Prompter
) -> dict[str, Any]:
    """Let the user correct operations until all are right. Return the description as JSON."""
    operations = {operation.name: operation for operation in proposal.service.operations}
    print_reviews(proposal, reviews)
    while not prompter.confirm("Is this proposal right?"):
        name = prompter.ask("Operation to correct", "")
        try:
            review.check_names(proposal, [name])
            reviews[name] = _ask_review(operations[name], reviews[name], prompter)
        except InvalidDescription as error:
            error_console.print(f"error: {error}. {error.remedy}", markup=False)
        else:
            print_reviews(proposal, reviews)
    with command_errors():
        return _to_json(review.apply_review(proposal, reviews))


def complete_offer(
    client: Client,
    offer: dict[str, Any],
    published: dict[str, Any] | None,
    options: dict[str, Any],
    prompter: Prompter,
) -> None:
    """Add the terms to a service's description. A published service keeps its own by default."""
    fill_common_terms(offer, options, prompter)
    if published:
        offer |= {key: options.get(key) or published[key] for key in OFFER_TERMS}
    else:
        offer |= {key: ask_class(key, options, prompter) for key in ("classification", "sharing")}
        offer["delivery"] = options["delivery"] or "nodes"
    review.add_subject_field(offer)
    if subject := offer["subject_field"]:
        kind = options["subject_kind"] or offer["subject_kinds"].get(subject)
        offer["subject_kinds"] = {subject: kind or ask_service_kind(client, prompter)}


def bind_derived_file(offer: dict[str, Any], bundle: Bundle) -> None:
    """Give a complete offer the digest of the file that members will get."""
    service = _parse_published(offer).service
    assert service is not None
    with command_errors():
        digest = compute_digest(bundle.data, service.operations, offer["subject_field"])
    offer["service"]["description_digest"] = digest.hex()


def _ask_review(operation: Operation, old: OperationReview, prompter: Prompter) -> OperationReview:
    def ask_list(label: str, current: Sequence[str]) -> tuple[str, ...]:
        question = f"{label}, separated by semicolons (or none)"
        answer = prompter.ask(question, "", default="; ".join(current) or "none")
        return () if answer == "none" else tuple(filter(None, map(str.strip, answer.split(";"))))

    effect = prompter.ask("Effect", "", default=old.effect, choices=["read", "write", "omit"])
    if effect == "omit":
        return replace(old, publish=False)
    new = replace(
        old,
        publish=True,
        effect=effect,
        request=ask_list("Persons in the request", old.request),
        response=ask_list("Persons in the response", old.response),
        closed=prompter.confirm("Refuse undeclared parameters and bodies?", default=old.closed),
    )
    review.correct_operation(operation, new)
    return new
