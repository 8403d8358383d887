"""`concordat dataset`: list, publish, change and withdraw datasets."""

import json
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click

from cli.client import (
    CHECK_TIMEOUT_S,
    Client,
    connect,
    load_credentials,
    node_options,
    parse_dataset_name,
)
from cli.dataset_add import (
    OFFER_TERMS,
    dataset_add,
    fetch_offer,
    fetch_open_grants,
    find_latest_record,
    is_unchanged,
    parse_own_dataset_name,
    print_offer,
)
from cli.dataset_add_service import dataset_add_service
from cli.dataset_declare import dataset_declare
from cli.dataset_layout import dataset_record_layout
from cli.file_options import check_no_password, config_option, file_options, get_field
from cli.json_files import read_json_file
from cli.output import (
    CommandError,
    ExitCode,
    Output,
    console,
    error_console,
    format_option,
    output_options,
    print_summary,
    print_table,
)
from cli.prompts import Prompter, confirm_on_terminal
from cli.terms import summarize_rows
from cli.write_options import Writer, write_command
from common.click_help import SectionedGroup
from common.file_limits import DOCUMENT_FILE
from common.i18n import Language
from common.paths import is_regular_file, path_exists
from common.terms.dataset_grants import describe_withdrawal
from contracts.calendars import DAY_MS
from contracts.catalogue import SourceField


@click.group(
    cls=SectionedGroup,
    sections={
        "For consumers": ("list", "show", "download-description"),
        "For providers": (
            "add",
            "add-service",
            "propose",
            "publish",
            "change",
            "remove-field",
            "declare",
            "list-malformed",
            "record-layout",
            "withdraw",
        ),
    },
)
def dataset() -> None:
    """Browse and manage the dataset catalogue."""


@dataset.command("list")
@node_options
@click.option("--publisher", help="Only datasets published by this department.")
@click.option("--search", help="Words to find in titles, fields and departments, in any language.")
@click.option("--internal", is_flag=True, help="Include access logs and others' closed datasets.")
@output_options
def dataset_list(
    url: str,
    token: str | None,
    publisher: str | None,
    search: str | None,
    internal: bool,
    output: Output,
) -> None:
    """List datasets.

    \b
    concordat dataset list --publisher civil-affairs
    concordat dataset list --search "date of birth"
    """
    filters = {"publisher": publisher, "search": search, "internal": "true" if internal else None}
    items = list(connect(url, token).pages("/v1/datasets", **filters))
    rows = [
        (
            f"{item['publisher']}/{item['name']}",
            item["title"],
            item["service"]["protocol"] if item["service"] else "table",
            item["classification"],
            item["sharing"],
            item["status"],
            len(item["fields"]),
        )
        for item in items
    ]
    output.result(
        items,
        lambda: print_table(
            "datasets",
            ("dataset", "title", "kind", "classification", "sharing", "status", "fields"),
            rows,
        ),
    )


@dataset.command("show")
@node_options
@click.argument("name")
@click.option(
    "--save-offer",
    "offer_path",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Also create this file, for `dataset change`; it must not exist.",
)
@output_options
def dataset_show(
    url: str, token: str | None, name: str, offer_path: Path | None, output: Output
) -> None:
    """Show a dataset's fields or a service's operations.

    NAME is publisher/name.
    """
    parse_dataset_name(name)
    client = connect(url, token)
    value = client.get(f"/v1/datasets/{name}")
    description = client.get(f"/v1/datasets/{name}/description")
    _save_offer({key: value[key] for key in OFFER_TERMS} | description, offer_path)
    output.result(
        value | {"description": description}, lambda: _print_dataset(name, value, description)
    )


def _print_dataset(name: str, value: dict[str, Any], description: dict[str, Any]) -> None:
    accepted = description["accepted_malformed"]
    summary = {
        "Title": value["title"],
        "Translations": [f"{tag}: {title}" for tag, title in value["translations"].items()],
        "Description": description["description"],
        "Status": f"{value['status']}, version {value['version']}",
        "Classification": value["classification"],
        "Sharing": value["sharing"],
        "Delivery": value["delivery"],
        "Authoritative": "yes" if value["authoritative"] else None,
        "Retention": f"{value['retention_ms'] / DAY_MS:g} days",
        "Subject field": value["subject_field"],
        "Identifiers": [f"{key}: {kind} number" for key, kind in value["subject_kinds"].items()],
        "Malformed": f"{accepted} numbers accepted" if accepted else None,
        "Change column": value["change_field"],
        "Nested data": ", ".join(description["nested_fields"]),
        "Removed fields": [
            f"{each['title']} ({each['name']})" if each["title"] else each["name"]
            for each in value["removed_fields"]
        ],
        "Further persons": [
            f"{field} is about {of}" for field, of in value["about"].items() if field != of
        ],
        "Co-approvers": ", ".join(value["co_approvers"]),
        "Derived from": [f"grant {grant_id}" for grant_id in value["derived_from"]],
    }
    if service := value["service"]:
        summary["Base path"] = f"/v1/services/{name} ({service['protocol'].upper()})"
        summary["X-Road identifier"] = service["xroad_id"]
        summary["Number spelling"] = service.get("spelling")
    print_summary(f"dataset {name}", summary)
    if service:
        columns = ("operation", "effect", "request", "persons in request", "persons in response")
        print_table("operations", columns, [_operation_row(op) for op in service["operations"]])
    rows = [(f["name"], f["title"], f["type"], f["meaning"]) for f in description["fields"]]
    print_table("fields", ("field", "title", "type", "meaning"), rows)


def _operation_row(operation: dict[str, Any]) -> tuple[str, ...]:
    request = f"{operation['method']} {operation['path']}"
    if discriminator := operation["discriminator"]:
        request += f" with {discriminator['member']} = {' or '.join(discriminator['values'])}"
    if operation["closed"]:
        request += " (closed)"
    in_request, in_response = (
        ", ".join(f"{each['location']} {each['expression']}" for each in operation[key])
        for key in ("request_subjects", "response_subjects")
    )
    if operation["effect"] == "write":
        in_response = ""  # its receipt precedes the response, so these persons get no entry
    return operation["name"], operation["effect"], request, in_request, in_response


@dataset.command("download-description")
@node_options
@click.argument("name")
@click.option(
    "-o", "--output", "path", type=click.Path(dir_okay=False), default="-", help="File to write."
)
@format_option
def dataset_download_description(
    url: str, token: str | None, name: str, path: str, output: Output
) -> None:
    """Download a service's OpenAPI or WSDL file.

    NAME is publisher/name. The node fetches the file from the provider, and verifies it against the
    digest on the ledger.

    \b
    concordat dataset download-description registry/persons -o persons.yaml
    """
    parse_dataset_name(name)
    response = connect(url, token).request("GET", f"/v1/datasets/{name}/description/file")
    if output.is_table or path != "-":
        with click.open_file(path, "wb", atomic=True) as file:
            file.write(response.content)
    output.result({"dataset": name, "content": response.text}, lambda: None)


dataset.add_command(dataset_add)
dataset.add_command(dataset_add_service)
dataset.add_command(dataset_declare)
dataset.add_command(dataset_record_layout)


@dataset.command("propose")
@click.argument("source")
@node_options
@click.option(
    "-o",
    "--output",
    "offer_path",
    type=click.Path(path_type=Path, dir_okay=False),
    help="File to create, for `dataset publish`; it must not exist.",
)
@format_option
@click.option("--dry-run", is_flag=True, help="For a file: do not write to node.toml.")
@file_options
def dataset_propose(
    source: str,
    url: str,
    token: str | None,
    offer_path: Path | None,
    output: Output,
    **options: Any,
) -> None:
    """Draft the description of a dataset.

    SOURCE is a file or a configured source's dataset. For a file on the node's machine, the command
    suggests its settings, shows sample rows and adds the source to node.toml. With a token, it also
    makes the node reload its sources. To publish the file as well, use `concordat dataset add`
    instead. For a file, root acts as the node's user, who must be able to create the -o file.

    \b
    concordat dataset propose residents.csv -o residents.json
    concordat dataset propose residents -o residents.json
    """
    check_no_password(source)
    if offer_path is not None and path_exists(offer_path):
        raise CommandError(f"{offer_path}: File exists", "Choose another name.")
    if is_regular_file(Path(source)):
        token = load_credentials(url, token)
        client = None if token is None or options["dry_run"] else connect(url, token)
        draft = _propose_file(Path(source), client, offer_path, output=output, **options)
    elif "." in source or "/" in source or options["settings"]:
        raise CommandError(f"there is no file {source}", "Run this on the machine that has it.")
    else:
        draft = _propose_configured(connect(url, token), source, offer_path)
    output.result(draft, lambda: _print_draft(source, draft, offer_path))


def _print_draft(source: str, draft: dict[str, Any], offer_path: Path | None) -> None:
    if "columns" in draft:  # a file's fields were shown with its sample rows
        _print_fields(source, draft)
    file_name = offer_path or "the file that -o writes"
    for line in (
        f"next: complete {file_name}. Remove the fields that must not be shared, describe the "
        "others,",
        "and set classification, sharing and subject_field. If a row names further persons, set",
        'about in their fields. List each identifying field in subject_kinds, as "resident" if it',
        'holds the number with which people sign in, or else as "local". Then run:',
        f"concordat dataset publish {offer_path or 'FILE'}",
    ):
        console.print(line, markup=False)


def _propose_file(
    file: Path,
    client: Client | None,
    offer_path: Path | None,
    *,
    output: Output,
    dry_run: bool,
    config_path: Path | None,
    name: str | None,
    yes: bool,
    settings: dict[str, Any],
) -> dict[str, Any]:
    from cli import file_source  # imports DuckDB

    prompter = Prompter(yes or not output.is_table)
    if offer_path is None:
        config_path, file = file_source.become_node_owner(config_path, file)
    else:
        config_path, file, offer_path = file_source.become_node_owner(config_path, file, offer_path)
    config = file_source.load_node_config(config_path, client)
    given = settings | {"dataset": file_source.choose_name(file.stem, name, prompter)}
    plan = file_source.plan_source(file, config, given, prompter, show=output.is_table)
    fields = {field["name"]: field for field in plan.draft.offer["fields"]}
    for key, message in plan.find_errors(
        [SourceField(k, f["type"]) for k, f in fields.items()]
    ).items():
        error_console.print(f"{key} is drafted as text: {message}")
        fields[key]["type"] = "text"
    with nullcontext() if dry_run else plan.install(client):
        if client is not None and not dry_run:
            plan.check_node_can_read(client)
        _save_offer(plan.draft.offer, offer_path)
    if not dry_run:
        reload = "" if client else "; reload the node before you publish"
        error_console.print(f"the source is in {config.file}{reload}")
    return {
        "source": plan.settings,
        "offer": plan.draft.offer,
        "skipped_columns": plan.draft.left_out,
    }


def _propose_configured(client: Client, name: str, offer_path: Path | None) -> Any:
    draft = client.get(f"/v1/sources/{name}")
    if not draft["offer"]["fields"]:
        reasons = (
            "".join(f"\n  {column}" for column in draft["skipped_columns"]) or " it has no columns"
        )
        raise CommandError(
            f"no column of {name} can be mapped to a field:{reasons}",
            "Correct the source or its settings in node.toml, then reload the node and retry.",
        )
    _save_offer(draft["offer"], offer_path)
    return draft


def _print_fields(name: str, draft: dict[str, Any]) -> None:
    rows = [(field["name"], field["title"], field["type"]) for field in draft["offer"]["fields"]]
    print_table(name, ("field", "title", "type"), rows)
    for column in draft["skipped_columns"]:
        console.print(f"skipped column {column}", markup=False)
    if draft["columns"]:
        pairs = ", ".join(
            f"{key} = {json.dumps(column, ensure_ascii=False)}"
            for key, column in draft["columns"].items()
        )
        console.print(
            f"first add to the source in node.toml: columns = {{ {pairs} }}", markup=False
        )


def _save_offer(offer: Any, offer_path: Path | None) -> None:
    if offer_path is None:
        return
    try:
        with offer_path.open("x", encoding="utf-8") as file:
            json.dump(offer, file, ensure_ascii=False, indent=2)
            file.write("\n")
    except OSError as error:
        raise CommandError(f"{offer_path}: {error.strerror}", "Choose another name.") from None


def _offer_options(command: Any) -> Any:
    """Add the argument and options shared by `publish` and `change`."""
    option = click.option(
        "--skip-source-check",
        is_flag=True,
        help="Publish even if the source is down or does not match the fields.",
    )
    return click.argument("offer", type=click.File("rb"))(option(write_command(command)))


@dataset.command("publish")
@_offer_options
def dataset_publish(writer: Writer, offer: Any, skip_source_check: bool) -> None:
    """Publish a dataset from its description.

    OFFER is a JSON file with the body of `POST /v1/datasets`, or - for standard input. The
    command first checks the source, and writes nothing if the source cannot be read, cannot
    provide a field, or has identifiers that lookups would miss. If a field only looks like the
    resident number, list it in the file's `not_resident_numbers`.

    \b
    concordat dataset publish residents.json --idempotency-key residents-1
    """
    body = _load_json(offer)
    if _write_offer(writer, "/v1/datasets", body, skip_source_check=skip_source_check) is not None:
        name = f"{writer.client.get('/v1/status')['department']}/{body['name']}"
        console.print(
            f"next: consumers request access; see `concordat grant request {name} --help`"
        )


@dataset.command("change")
@_offer_options
def dataset_change(writer: Writer, offer: Any, skip_source_check: bool) -> None:
    """Update one of this department's datasets.

    OFFER is a JSON file with the new description. Edit the file that `dataset show --save-offer`
    writes. Fields can be added, corrected or left out (see `dataset remove-field`). Existing grants
    remain valid: a consumer that needs a new field must amend its grant. The command prints every
    change; use --dry-run to read them first.

    \b
    concordat dataset show registry/residents --save-offer residents.json
    concordat dataset change residents.json
    """
    body = _load_json(offer)
    name = body.get("name") if isinstance(body, dict) else None
    if not isinstance(name, str):
        raise CommandError(
            f"{offer.name} has no dataset name",
            "Start from `dataset show --save-offer`.",
        )
    _write_offer(
        writer,
        f"/v1/datasets/{quote(name, safe='')}",
        body,
        skip_source_check=skip_source_check,
        change=True,
    )


@dataset.command("remove-field")
@click.argument("name")
@click.argument("fields", nargs=-1, required=True)
@write_command
def dataset_remove_field(writer: Writer, name: str, fields: tuple[str, ...]) -> None:
    """Remove fields from a table, permanently.

    NAME is one of this department's datasets. No requested, approved or suspended grant may name
    the FIELDS or filter on them; the error lists those grants. Old receipts and logs keep the
    titles, and the names cannot be used again. Subject fields and the change column stay.

    \b
    concordat dataset remove-field permits fax
    """
    name = parse_own_dataset_name(writer.client, name)
    offer = fetch_offer(writer.client, name)
    published = {field["name"]: field for field in offer["fields"]}
    for field in fields:
        get_field(published, field)
    offer["fields"] = [each for each in offer["fields"] if each["name"] not in fields]
    if not offer["fields"]:
        raise CommandError(
            "no field would remain", f"Run `concordat dataset withdraw {name}` instead."
        )
    # Nothing is added, so the source need not be readable.
    _write_offer(writer, f"/v1/datasets/{name}", offer, skip_source_check=True, change=True)


def _write_offer(
    writer: Writer, path: str, body: Any, *, skip_source_check: bool, change: bool = False
) -> Any | None:
    """Check a dataset description against its source with a dry run, then submit it.

    Returns:
        The same as `Writer.post`.
    """
    writer.client.timeout_s = CHECK_TIMEOUT_S
    shows_changes = change and writer.output.is_table
    if writer.output.is_table or not writer.dry_run:
        dry_run = writer.client.write("PUT" if change else "POST", path, body, dry_run=True)
        if shows_changes and dry_run["allowed"]:
            print_offer(writer.client, body, is_change=True)
        refusals = dry_run.get("refusals", [])
        if findings := refusals if skip_source_check else dry_run["warnings"]:
            reasons = "".join(f"\n  {finding}" for finding in findings)
            skipping = (
                "--skip-source-check waives no finding about resident numbers."
                if refusals
                else "--skip-source-check publishes anyway."
            )
            raise CommandError(
                f"nothing was written: the check of the source failed:{reasons}",
                "Correct the source or the fields in the file. After editing node.toml, run "
                f"`systemctl reload concordat`. {skipping}",
                exit_code=ExitCode.FINDING if writer.dry_run else ExitCode.COULD_NOT_RUN,
            )
        if is_unchanged(writer.client, body, dry_run):
            record_id = find_latest_record(writer.client, body["name"])
            writer.skip(f"{body['name']} is already published with this description", record_id)
            return None
    if shows_changes and dry_run["allowed"] and not writer.dry_run:
        _confirm_removal(writer.client, body)
    return writer.post(path, body, change=change, skip_source_check=skip_source_check)


def _confirm_removal(client: Client, offer: dict[str, Any]) -> None:
    """Ask first, because an outdated file lacks the fields that have been added since."""
    kept = {field["name"] for field in offer["fields"]}
    published = [field["name"] for field in fetch_offer(client, offer["name"])["fields"]]
    if removed := [name for name in published if name not in kept]:
        confirm_on_terminal(f"Remove {', '.join(removed)} permanently?")


@dataset.command("list-malformed")
@click.argument("name")
@click.argument("fields", nargs=-1, required=True)
@node_options
@config_option
@output_options
def dataset_list_malformed(
    name: str,
    fields: tuple[str, ...],
    url: str,
    token: str | None,
    config_path: Path | None,
    output: Output,
) -> None:
    """List the identifiers that are stored badly.

    Prints the malformed cells in the FIELDS of this department's dataset NAME, as they are stored.
    Run it on the node's machine: it reads the source that node.toml names.

    \b
    concordat dataset list-malformed residents id_number
    """
    from cli.subject_fields import list_malformed_cells  # imports DuckDB

    cells = list_malformed_cells(connect(url, token), config_path, name, fields)
    rows = [(cell["field"], json.dumps(cell["value"])) for cell in cells]
    output.result(cells, lambda: print_table("malformed cells", ("field", "value"), rows))


@dataset.command("withdraw")
@click.argument("name")
@click.option("--reason", required=True, help="The reason; recorded on the ledger.")
@write_command
def dataset_withdraw(writer: Writer, name: str, reason: str) -> None:
    """Withdraw this department's dataset NAME for good.

    Its grants end, and its pending requests close. The command lists them and, on a terminal, asks
    before it signs.
    """
    path, body = f"/v1/datasets/{name}/withdraw", {"reason": reason}
    if writer.output.is_table and writer.client.write("POST", path, body, dry_run=True)["allowed"]:
        rows = describe_withdrawal(Language("en"), fetch_open_grants(writer.client, name))
        print_summary(f"withdrawing {name}:", summarize_rows(rows))
        if not writer.dry_run:
            confirm_on_terminal(f"Withdraw {name} permanently?")
    writer.post(path, body)


def _load_json(file: Any) -> Any:
    return read_json_file(file, DOCUMENT_FILE, "See docs/reference/grants.md.")
