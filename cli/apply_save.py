"""`concordat save`: write a department's datasets and grant requests as files for `apply`."""

import sys
from collections import Counter, defaultdict
from pathlib import Path
from typing import Any

import click
import yaml

from cli.api_bodies import DatasetBody, GrantRequestBody
from cli.apply_files import is_name
from cli.client import Client, connect, node_options, parse_dataset_name
from cli.dataset_add import fetch_entry_offer
from cli.files import open_output_file
from cli.grant_comparison import (
    PAGE_ITEMS,
    GrantName,
    get_last_request,
    get_time_ms,
    is_live,
    list_own_grants,
)
from cli.grant_text import HOUR_MS
from cli.output import CommandError, ExitCode, Output, console, error_console, output_options
from common.paths import path_exists
from contracts.calendars import MINUTE_MS
from contracts.catalogue import ACCESS_LOG_DATASET
from contracts.consortium import RULES_SUPPORTED
from contracts.text_formatting import format_count
from ledger.errors import NewerFormatVersion


@click.command("save")
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@click.argument("names", metavar="[PUBLISHER/DATASET]...", nargs=-1)
@click.option("--overwrite", is_flag=True, help="Replace existing files, with their comments.")
@node_options
@output_options
def save(
    directory: Path,
    names: tuple[str, ...],
    overwrite: bool,
    url: str,
    token: str | None,
    output: Output,
) -> None:
    """Save datasets and grant requests as files for `apply`.

    Writes this department's datasets to DIRECTORY/datasets, and the requests for its grants that
    have not ended to DIRECTORY/grants, in one YAML file per dataset. Names select datasets. The
    command exits with 1 if it has to leave out a grant whose description cannot name it.

    \b
    concordat save sharing/
    concordat save sharing/ registry/residents
    """
    selected = set(map(parse_dataset_name, names))
    client = connect(url, token)
    department = client.get("/v1/whoami")["department"]

    def is_selected(publisher: str, name: str) -> bool:
        return name != ACCESS_LOG_DATASET and (not selected or (publisher, name) in selected)

    files: dict[Path, list[dict[str, Any]]] = defaultdict(list)
    grants = [
        grant
        for grant in list_own_grants(client, department)
        if is_live(grant) and is_selected(grant["provider"], grant["dataset"])
    ]
    requests = {grant["grant_id"]: _build_request(grant) for grant in grants}
    counts = Counter(map(GrantName.of, requests.values()))
    unnamed = [
        grant_id
        for grant_id, body in requests.items()
        if not is_name(body.description) or counts[GrantName.of(body)] > 1
    ]
    for grant_id, body in sorted(requests.items(), key=lambda item: GrantName.of(item[1])):
        if grant_id not in unnamed:
            path = directory / "grants" / body.provider / f"{body.dataset}.yaml"
            files[path].append(body.model_dump(exclude_defaults=True))
    found = {(grant["provider"], grant["dataset"]) for grant in grants}
    for entry in client.pages("/v1/datasets", publisher=department, limit=PAGE_ITEMS):
        if entry["status"] == "offered" and is_selected(department, entry["name"]):
            found.add((department, entry["name"]))
            files[directory / "datasets" / f"{entry['name']}.yaml"] = [_build_offer(client, entry)]
    if missing := selected - found:
        raise CommandError(
            f"{department} neither publishes {'/'.join(min(missing))} nor has a grant on it",
            "Correct the name.",
        )
    _write_files(files, overwrite=overwrite)
    for grant_id in unnamed:
        error_console.print(
            f"not saved: the description of grant {grant_id[:16]} is empty, padded or repeated. "
            f"Run `concordat grant amend {grant_id[:16]} --description TEXT`, and save again."
        )
    result = {"files": sorted(map(str, files)), "skipped_grants": unnamed}
    output.result(
        result, lambda: console.print(f"saved {format_count(len(files), 'file')} in {directory}")
    )
    if unnamed:
        sys.exit(ExitCode.FINDING)


def _build_offer(client: Client, entry: dict[str, Any]) -> dict[str, Any]:
    if entry["derived_from"]:
        error_console.print(
            f"warning: {entry['name']} has grant IDs in derived_from, which differ in another "
            "consortium"
        )
    offer = DatasetBody.model_validate(fetch_entry_offer(client, entry))
    return offer.model_dump(exclude_defaults=True)


def _build_request(grant: dict[str, Any]) -> GrantRequestBody:
    """Return what was requested. The ledger has only dates, so a duration is inferred."""
    if grant["rules_version"] > RULES_SUPPORTED:
        raise NewerFormatVersion("grant", "terms")
    request = get_last_request(grant)
    terms = {name: request[name] for name in GrantRequestBody.model_fields if name in request}
    has_round_end = terms["valid_until_ms"] % MINUTE_MS == 0  # the node's clock has milliseconds
    if (terms["valid_until_ms"] - terms["valid_from_ms"]) % HOUR_MS == 0 and not has_round_end:
        terms["valid_for_ms"] = terms.pop("valid_until_ms") - terms["valid_from_ms"]
    if terms["valid_from_ms"] <= max(get_time_ms(), grant["decided"]["time_ms"]):
        del terms["valid_from_ms"]
    if terms["disclosure"] == "open":
        del terms["disclosure"]
    return GrantRequestBody.model_validate(
        {key: value for key, value in terms.items() if value != []}
    )


def _write_files(files: dict[Path, list[dict[str, Any]]], *, overwrite: bool) -> None:
    if not overwrite and (existing := [path for path in files if path_exists(path)]):
        raise CommandError(
            f"nothing was saved: {min(existing)} exists",
            "Choose another directory, or pass --overwrite.",
        )
    for path, bodies in files.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        text = yaml.safe_dump_all(bodies, allow_unicode=True, sort_keys=False, width=100)
        with open_output_file(path, is_public=True) as file:
            file.write(text.encode())
