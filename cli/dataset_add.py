"""`concordat dataset add`: publish a file or a database's table, on the node's machine."""

import secrets
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, get_args

import click

from cli.client import (
    CHECK_TIMEOUT_S,
    Client,
    UnknownInput,
    connect,
    node_options,
    parse_dataset_name,
)
from cli.file_options import file_options, get_field, parse_location
from cli.output import CommandError, Output, console, error_console, output_options, print_summary
from cli.prompts import Prompter
from cli.steps import show_steps
from cli.terms import summarize_rows
from common.click_options import add_options
from common.click_types import translation_option
from common.i18n import Language
from common.terms.dataset_grants import OpenGrants, describe_closing
from common.terms.datasets import list_dataset_rows
from common.terms.rows import Row
from contracts.calendars import DAY_MS
from contracts.catalogue import (
    RETENTION_DEFAULT_MS,
    RETENTION_MAX_MS,
    FieldType,
    SourceField,
)
from contracts.consortium import RULES_SUPPORTED

if TYPE_CHECKING:
    from cli.file_source import SourcePlan, TableSourcePlan

CLASSIFICATIONS = {
    "public": "anybody may know it",
    "internal": "for government use, and not about individuals",
    "personal": "about individuals",
    "sensitive": "about individuals, and needs extra protection",
}
SHARING_CLASSES = {
    "open": "to every member on request",
    "conditional": "on your decision",
    "closed": "to nobody",
}
OFFER_TERMS = (
    "name",
    "classification",
    "sharing",
    "authoritative",
    "co_approvers",
    "derived_from",
    "delivery",
    "retention_ms",
)
"""The entries of an offer that are not part of the dataset's description."""

OLDER_NODE_REMEDY = (
    "The node runs an earlier release than this command, and cannot enforce its safeguards for "
    "files and services. Restart the node with this release, and run the command again."
)

_PATH = "/v1/datasets"


class _AlreadyPublished(Exception):
    """The catalogue's `entry` has the chosen name. `title` is the file's stem or the table."""

    def __init__(self, entry: dict[str, Any], title: str) -> None:
        self.entry, self.title = entry, title


def offer_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that tables and services have in common."""
    return add_options(
        command,
        click.option("--title", help="The dataset's title."),
        translation_option,
        click.option("--description", help="What the dataset contains."),
        click.option(
            "--classification", type=click.Choice(list(CLASSIFICATIONS)), help="How sensitive."
        ),
        click.option(
            "--sharing", type=click.Choice(list(SHARING_CLASSES)), help="Who may get a grant."
        ),
        click.option(
            "--retention-days",
            "retention_ms",
            type=click.IntRange(1, RETENTION_MAX_MS // DAY_MS),
            callback=lambda _context, _option, days: days and days * DAY_MS,
            help="How long receipts can be linked to people after the end of their quarter; "
            f"{RETENTION_DEFAULT_MS // DAY_MS} (three years) for a new dataset.",
        ),
    )


@click.command("add")
@click.argument("source", callback=lambda _context, _argument, text: parse_location(text))
@node_options
@click.option("--table", help="The database's table or view.")
@click.option("--schema", help="The table's schema; in PostgreSQL, public by default.")
@click.option("--password-file", type=click.File("rb"), help="The login's password; - for stdin.")
@click.option("--allow-row-security", is_flag=True, help="Let PostgreSQL's policies hide rows.")
@file_options
@click.option("--field", "fields", multiple=True, help="A field to publish; repeatable.")
@click.option("--type", "types", multiple=True, metavar="FIELD=TYPE", help="Correct a type.")
@click.option(
    "--subject-field",
    help="The field that identifies the person whom a row is about, or its column heading.",
)
@click.option(
    "--about", multiple=True, metavar="FIELD=SUBJECT", help="A field about a further person."
)
@click.option(
    "--subject-kind",
    "subject_kinds",
    multiple=True,
    metavar="[FIELD=]KIND",
    help="What the subject field, or a further FIELD, holds: resident (the number with which "
    "people sign in), local (another number, such as a plate) or none (it only looks like the "
    "resident number). Repeatable; cannot be changed.",
)
@click.option(
    "--accept-malformed",
    type=click.IntRange(min=0),
    default=0,
    metavar="COUNT",
    help="Publish although lookups may fail for up to this many malformed numbers.",
)
@click.option(
    "--change-field",
    help="The change column, for exports with --since: a date, timestamp or integer field that "
    "increases whenever a row is inserted or updated, or its heading. Cannot be changed.",
)
@offer_options
@output_options
def dataset_add(
    source: Path | str,
    password_file: BinaryIO | None,
    url: str,
    token: str | None,
    config_path: Path | None,
    name: str | None,
    yes: bool,
    settings: dict[str, Any],
    output: Output,
    **terms: Any,
) -> None:
    """Publish a file or a table as a dataset.

    SOURCE is a CSV, Parquet, JSON, XLSX, XLS, ODS or SQLite file, or a database's URL without its
    password. Run it on the node's machine, as root or the node's user, with a steward's token. It
    previews the data, asks for whatever no option has given, and checks every row. Then it adds the
    source to node.toml, with any password in a private file beside it, and publishes the
    description. If it fails or is cancelled, nothing is changed. The data stays where it is.

    Run again for a published dataset, it removes the fields that the source or --field no longer
    has (see `dataset remove-field`), and keeps whatever no option changes.

    \b
    concordat dataset add postgresql://gateway@db/registry --table permits
    concordat dataset add trees.csv --yes --classification public --sharing open
    """
    from cli.database_source import is_sqlite, plan_table  # imports DuckDB
    from cli.dataset_revision import complete_terms, plan_revision
    from cli.file_source import (
        become_node_owner,
        choose_name,
        load_node_config,
        plan_source,
        selection_errors,
    )

    client, prompter = connect(url, token), Prompter(yes)
    if isinstance(source, Path):
        config_path, source = become_node_owner(config_path, source)
    config = load_node_config(config_path, client)
    settings |= {key: terms[key] for key in ("table", "schema", "allow_row_security") if terms[key]}

    def choose_new_name(title: str) -> str:
        chosen = choose_name(title, name, prompter)
        for entry in client.pages(_PATH, publisher=config.node.department):
            if entry["name"] == chosen:
                raise _AlreadyPublished(entry, title)
        return chosen

    published = None
    with output.previewing(), selection_errors(), ExitStack() as stack:
        is_table = isinstance(source, str) or "table" in settings or is_sqlite(source)
        try:
            if isinstance(source, str) or is_table:
                plan = stack.enter_context(
                    plan_table(
                        source,
                        config,
                        settings,
                        prompter,
                        password_file,
                        choose_new_name,
                        terms["types"],
                        terms["fields"],
                    )
                )
            else:
                settings["dataset"] = choose_new_name(source.stem)
                plan = plan_source(
                    source,
                    config,
                    settings,
                    prompter,
                    types=terms["types"],
                    selected=terms["fields"],
                )
        except _AlreadyPublished as found:
            published = fetch_offer(client, found.entry["name"])
            removed = [field["name"] for field in found.entry["removed_fields"]]
            settings |= {"table": found.title} if is_table else {}
            plan = stack.enter_context(
                plan_revision(
                    source, config, settings, published, removed, selected=terms["fields"]
                )
            )
            terms = complete_terms(terms, plan, published)
        offer, answered = _complete_offer(client, plan, terms, prompter, published)
    is_change = published is not None
    publish_offer(client, plan, offer, prompter, output, is_change=is_change, answered=answered)


def publish_offer(
    client: Client,
    plan: SourcePlan,
    offer: dict[str, Any],
    prompter: Prompter,
    output: Output,
    *,
    is_change: bool = False,
    answered: Collection[str] = (),
) -> None:
    """Check and summarize a dataset, and publish it once the user confirms.

    Args:
        is_change: Whether the dataset is already published.
        answered: The warnings of the node that the user has already answered.
    """
    config = plan.config
    method, path = ("PUT", f"{_PATH}/{plan.name}") if is_change else ("POST", _PATH)
    write = partial(_send_offer, client, method, path)
    if offer.get("service") is None:
        client.timeout_s = CHECK_TIMEOUT_S  # the node examines a whole file or table
    dry_run = _check_offer(write, offer)
    full_name = f"{config.node.department}/{plan.name}"
    result = {"dataset": full_name, "config": config.file, "offer": offer}
    if is_change and is_unchanged(client, offer, dry_run):
        with plan.install(client):  # this node may have lacked a service's source
            text = f"{full_name} is already published, and nothing has changed"
        output.result(result | {"unchanged": True}, lambda: console.print(text))
        if offer.get("service") is None:
            output.note("To add a column, list all fields with --field.")
        return
    with output.previewing():
        print_offer(client, offer, is_change=is_change)
    if not prompter.confirm("Publish this description on the ledger?", default=False):
        raise click.Abort
    may_override = is_change and offer.get("service") is not None
    asker = prompter if may_override else None
    try:
        warnings = _publish(client, plan, write, offer, asker, answered)
    except CommandError as error:
        with suppress(CommandError):
            if is_older_node(client):
                error.remedy = f"{OLDER_NODE_REMEDY} Otherwise: {error.remedy}"
        raise
    for advice in warnings:
        error_console.print(f"warning: {advice}", markup=False)
    output.result(
        result,
        lambda: console.print(f"{full_name} is published, and its source is in {config.file}"),
    )
    output.note(f"next: consumers request access; see `concordat grant request {full_name} --help`")


def is_older_node(client: Client) -> bool:
    """Return True if the node has announced older rules than this command supports."""
    node_id = client.get("/v1/status")["node_id"]
    return any(
        node["node_id"] == node_id and node["rules"] < RULES_SUPPORTED
        for department in client.get("/v1/consortium")["departments"]
        for node in department["nodes"]
    )


def parse_own_dataset_name(client: Client, text: str) -> str:
    """Return the short name of NAME or DEPARTMENT/NAME. Raises CommandError if it is another's."""
    department = client.get("/v1/status")["department"]
    publisher, name = parse_dataset_name(text if "/" in text else f"{department}/{text}")
    if publisher != department:
        raise CommandError(
            f"{text} is not published by {department}",
            f"Ask a steward of {publisher} to run this command.",
        )
    return name


def fetch_offer(client: Client, name: str) -> dict[str, Any]:
    """Return one of this department's datasets as a body of `PUT /v1/datasets/{name}`."""
    department = client.get("/v1/status")["department"]
    return fetch_entry_offer(client, client.get(f"{_PATH}/{department}/{name}"))


def fetch_entry_offer(client: Client, entry: dict[str, Any]) -> dict[str, Any]:
    """Like `fetch_offer`, for an entry of the catalogue."""
    description = client.get(f"{_PATH}/{entry['publisher']}/{entry['name']}/description")
    return {key: entry[key] for key in OFFER_TERMS} | dict(description)


def is_unchanged(client: Client, offer: dict[str, Any], dry_run: dict[str, Any]) -> bool:
    """Return True if submitting an offer would only raise its version, given its dry run."""
    if not dry_run["allowed"] and dry_run["code"] != "dataset-exists":
        return False
    if "unchanged" in dry_run:
        return bool(dry_run["unchanged"])
    # A node of 0.5 does not say, and stores no answers.
    try:
        published = fetch_offer(client, offer["name"])
    except CommandError as error:
        if error.code != "not-found":
            raise
        return False
    return dry_run["allowed"] and not list_dataset_rows(Language("en"), offer, published)


def find_latest_record(client: Client, name: str) -> str | None:
    """Return the ID of the record that made a dataset's version, or None if a vote did."""
    department = client.get("/v1/status")["department"]
    height = client.get(f"{_PATH}/{department}/{name}")["changed_height"]
    records = client.pages("/v1/records", kind="dataset", department=department, height=height)
    ids = [record["record_id"] for record in records if record["body"]["name"] == name]
    return ids[-1] if ids else None


def print_offer(client: Client, offer: dict[str, Any], *, is_change: bool) -> None:
    """Print the terms of this department's new dataset, or what a valid offer changes."""
    name = f"{client.get('/v1/status')['department']}/{offer['name']}"
    published = fetch_offer(client, offer["name"]) if is_change else None
    rows = list_dataset_rows(Language("en"), offer, published)
    print_summary(
        f"dataset {name}" if rows else f"dataset {name}: no changes", summarize_rows(rows)
    )
    if effects := is_change and list_closing_rows(client, offer):
        print_summary("while it is not shared:", summarize_rows(effects))


def list_closing_rows(client: Client, offer: dict[str, Any]) -> list[Row]:
    """Return what becomes of the grants on this department's dataset, if it is not shared."""
    if offer.get("sharing") != "closed":
        return []
    return describe_closing(Language("en"), fetch_open_grants(client, offer["name"]))


def fetch_open_grants(client: Client, name: str) -> OpenGrants:
    """Return the consumers of the grants on this department's dataset that have not ended."""
    department = client.get("/v1/status")["department"]
    granted, undecided = [], []
    for item in client.pages("/v1/grants", provider=department, dataset=name, ended="false"):
        if item["status"] != "requested" and item["denial_code"] != "grant-expired":
            granted.append(item["consumer"])
        if item["next_action"] is not None and item["next_action"]["action"] != "review":
            undecided.append(item["consumer"])
    return OpenGrants(granted, undecided)


def fill_common_terms(offer: dict[str, Any], terms: dict[str, Any], prompter: Prompter) -> None:
    """Set an offer's title and description from options or answers, and its retention if given."""
    if terms["retention_ms"]:
        offer["retention_ms"] = terms["retention_ms"]
    offer["translations"] = offer.get("translations", {}) | dict(terms["translations"])
    for key in ("title", "description"):
        given = terms[key]
        ask = given is None
        offer[key] = (
            prompter.ask(key.capitalize(), f"--{key}", default=offer[key]) if ask else given
        )


def ask_class(key: str, terms: dict[str, Any], prompter: Prompter) -> str:
    """Return the `classification` or the `sharing` class from its option or an answer."""
    choices = SHARING_CLASSES if key == "sharing" else CLASSIFICATIONS
    return terms[key] or prompter.choose(key.capitalize(), f"--{key}", choices)


def _complete_offer(
    client: Client,
    plan: TableSourcePlan,
    terms: dict[str, Any],
    prompter: Prompter,
    published: dict[str, Any] | None,
) -> tuple[dict[str, Any], set[str]]:
    """Return a body of `POST /v1/datasets` that fits every row, and `SubjectQuestions.answered`."""
    from cli.subject_fields import SubjectQuestions  # imports DuckDB

    offer = dict(plan.draft.offer)
    if prompter.takes_defaults and not terms["fields"]:
        _check_no_column_is_left_out(plan)
    fields = _choose_fields(plan, terms, prompter)
    offer["fields"] = list(fields.values())
    if terms["change_field"] is not None:
        change_field = plan.resolve_field_name(terms["change_field"])
        offer["change_field"] = get_field(fields, change_field)["name"]
    fill_common_terms(offer, terms, prompter)
    offer["classification"] = ask_class("classification", terms, prompter)
    subjects = SubjectQuestions(client, plan, offer, prompter)
    known = [field["name"] for field in published["fields"]] if published else []
    subjects.declare(terms["subject_field"], terms["subject_kinds"], published=known)
    _check_every_row(plan, subjects.list_fields())
    subjects.check_columns(terms["accept_malformed"])
    offer["sharing"] = ask_class("sharing", terms, prompter)
    return offer, subjects.answered


def _check_no_column_is_left_out(plan: TableSourcePlan) -> None:
    if reasons := plan.draft.left_out:
        options = " ".join(f"--field {field['name']}" for field in plan.draft.offer["fields"])
        raise CommandError(
            "\n  ".join(["some columns cannot be published:", *reasons]),
            f"Correct the source or its settings. To publish only the others, add:\n  {options}",
        )


def _choose_fields(
    plan: TableSourcePlan, terms: dict[str, Any], prompter: Prompter
) -> dict[str, dict[str, Any]]:
    """Return the selected fields by name. A mistyped answer is asked for again."""
    available = {field["name"]: dict(field) for field in plan.draft.offer["fields"]}
    resolve = plan.resolve_field_name
    while True:
        names = terms["fields"] or _ask_list(prompter, "Fields to publish (Enter for all)")
        types = terms["types"] or _ask_list(prompter, "Types to correct, as FIELD=TYPE (or Enter)")
        try:
            fields = {
                name: dict(get_field(available, name)) for name in map(resolve, names or available)
            }
            for name, _, kind in (pair.partition("=") for pair in types):
                if kind not in get_args(FieldType):
                    remedy = f"Write {name}=TYPE, with one of: {' '.join(get_args(FieldType))}"
                    raise CommandError(f"there is no type {kind!r}", remedy)
                get_field(fields, resolve(name))["type"] = kind
            break
        except CommandError as error:
            if prompter.takes_defaults or terms["fields"] or terms["types"]:
                raise
            error.show()
    for name, _, subject in (pair.partition("=") for pair in terms["about"]):
        get_field(fields, resolve(name))["about"] = get_field(fields, resolve(subject))["name"]
    return fields


def _ask_list(prompter: Prompter, question: str) -> list[str]:
    return prompter.ask(question, "", default="").replace(",", " ").split()


def _check_every_row(plan: TableSourcePlan, fields: Sequence[SourceField]) -> None:
    """Read every row as a lookup would. Raises CommandError if a value does not fit its field."""
    error_console.print("checking every row")
    if errors := plan.find_errors(fields):
        mistyped = [each.name for each in fields if each.name in errors and each.type != "text"]
        options = " ".join(f"--type {name}=text" for name in mistyped)
        raise CommandError(
            "nothing was written: the source does not match the fields:"
            + "".join(f"\n  {message}" for message in dict.fromkeys(errors.values())),
            f"Correct the source, or pass {options or '--type FIELD=TYPE'}",
        )


def _send_offer(
    client: Client, method: str, path: str, offer: dict[str, Any], **options: Any
) -> Any:
    """Send an offer with the user's answers to the node's checks, and return the response."""
    try:
        return client.write(method, path, offer, **options)
    except UnknownInput as error:
        if not error.names <= {"not_resident_numbers", "accepted_warnings"}:
            raise
        body = {name: value for name, value in offer.items() if name not in error.names}
    # A node of 0.5 takes no answers. It asks again, and can only waive all warnings at once.
    result = client.write(
        method, path, body, skip_source_check="accepted_warnings" in offer, **options
    )
    questions = tuple(
        f"{name}: does it hold the resident number?"
        for name in offer.get("not_resident_numbers", ())
    )
    return result | {
        "warnings": [each for each in result["warnings"] if not each.startswith(questions)]
    }


def _check_offer(write: Callable[..., Any], offer: dict[str, Any]) -> dict[str, Any]:
    """Return the result of a dry run. Raises CommandError if the ledger would refuse it."""
    with show_steps("the node is checking the source"):
        result = write(offer, dry_run=True)
    if not result["allowed"]:
        remedy = result["remedy"] if result["code"] == "field-in-use" else ""
        raise _not_published([f"{result['code']}: {result['detail']}"], remedy)
    return dict(result)


def _not_published(reasons: Sequence[str], remedy: str = "") -> CommandError:
    return CommandError(
        "nothing was published:" + "".join(f"\n  {reason}" for reason in reasons),
        remedy or "Correct the source or your answers, and run the command again.",
    )


def _publish(
    client: Client,
    plan: SourcePlan,
    write: Callable[..., Any],
    offer: dict[str, Any],
    prompter: Prompter | None,
    answered: Collection[str],
) -> list[str]:
    """Configure the source, publish, and return the node's advice, such as a missing index.

    The source is removed only if publishing definitely failed.

    Args:
        prompter: If given, the user may accept warnings, such as that of a removed locator.
    """
    with plan.install(client):
        findings = _check_offer(write, offer)["warnings"]
        warnings = [each for each in findings if each not in answered]
        if warnings and prompter is None:
            plan.check_node_can_read(client)  # That has a better remedy.
            raise _not_published(warnings)
        for warning in warnings:
            error_console.print(f"warning: {warning}", markup=False)
        if warnings and prompter and not prompter.confirm("Publish anyway?", default=False):
            raise click.Abort
        try:
            headers = {"Idempotency-Key": secrets.token_hex(8)}
            with show_steps("publishing"):
                result = write(offer | {"accepted_warnings": findings}, headers=headers)
            return [each for each in result["warnings"] if each not in findings]
        except CommandError as error:
            if error.code not in ("unknown-outcome", "no-response"):
                raise
            reason = error.message
        except KeyboardInterrupt, SystemExit:
            reason = "interrupted"
    raise CommandError(
        f"{plan.name} may or may not be published, so its source stays in node.toml: {reason}",
        "Run the same command again. It publishes the dataset, or says that it is published.",
    )
