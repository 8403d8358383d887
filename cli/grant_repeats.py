"""Recognizes a request, an emergency or an amendment that has been submitted before."""

import json
from contextlib import suppress
from typing import Any

import msgspec
from pydantic import ValidationError

from cli.api_bodies import GrantRequestBody
from cli.client import Client
from cli.grant_comparison import (
    PAGE_ITEMS,
    Comparison,
    GrantName,
    get_last_request,
    get_latest_terms,
    get_time_ms,
    has_period,
    is_live,
    list_names,
    parse_dataset,
)
from cli.grant_text import format_status
from cli.output import CommandError, error_console
from cli.write_options import Writer
from common.terms.grant_changes import has_same_terms
from contracts.catalogue import Dataset
from ledger.errors import NewerFormatVersion
from ledger.timestamps import format_end

_UNCOMPARABLE = (CommandError, ValidationError, msgspec.ValidationError, NewerFormatVersion)
"""After these, the record is submitted, and the node says whether something is wrong with it."""


def skip_repeated_request(writer: Writer, body: dict[str, Any]) -> bool:
    """Report the grant that already has these terms and return True, or warn of a namesake.

    An emergency counts only until it is confirmed, because declaring it again is how it is
    extended. Nor does a grant count whose quota is used up, or that has less than half of the
    requested duration left: the request is then for its successor.
    """
    client, situation = writer.client, body.get("situation")
    existing = None
    with suppress(*_UNCOMPARABLE):
        request = _parse_body({name: value for name, value in body.items() if name != "situation"})
        namesakes = _list_namesakes(client, request, situation)
        for grant in namesakes:
            dataset = _fetch_dataset(client, grant)
            is_open = grant["status"] == "requested" or situation is None
            is_usable = is_open and not (grant["denial_code"] or "").endswith("-exhausted")
            # While an amendment is pending, the terms in force count too.
            states = [grant, grant | {"pending": None}] if grant["pending"] else [grant]
            for state in states if is_usable else ():
                comparison = Comparison(client, state, request, dataset)
                left_ms = get_last_request(state)["valid_until_ms"] - get_time_ms()
                is_recent = 2 * left_ms > (request.valid_for_ms or 0)
                if is_recent and comparison.has_terms and comparison.has_period:
                    existing = state
        for grant in namesakes if existing is None else ():
            error_console.print(
                f"warning: grant {grant['grant_id'][:16]} has the same dataset, purpose and "
                "description, so this is a second one."
                + ("" if situation else " To change a grant, use `concordat grant amend`.")
            )
    if existing is None:
        return False
    until = format_end(get_latest_terms(existing)["valid_until_ms"], client.zone)
    writer.skip(
        f"this has already been requested, valid until {until}\n"
        f"grant {existing['grant_id']}: {format_status(existing)}",
        existing["grant_id"],
    )
    return True


def skip_repeated_amendment(writer: Writer, grant: dict[str, Any], body: dict[str, Any]) -> bool:
    """Report that a grant or its pending version already has these terms, and return True."""
    is_pending = grant["pending"] is not None
    if not is_live(grant) or grant["status"] == "requested" or grant["emergency"] is not None:
        return False
    if "valid_for_ms" in body and not is_pending:  # a renewal
        return False
    names = GrantRequestBody.model_fields.keys() - {"valid_from_ms", "valid_until_ms"}
    kept = {name: grant[name] for name in names if name in grant}
    is_repeated = False
    with suppress(*_UNCOMPARABLE):
        request = _parse_body(kept | body)
        comparison = Comparison(writer.client, grant, request, _fetch_dataset(writer.client, grant))
        latest = comparison.latest
        is_repeated = has_same_terms(comparison.terms, latest) and has_period(latest, request)
    if is_repeated:
        version = f"pending version {grant['pending']['version']}" if is_pending else "the grant"
        number = (grant["pending"] or grant)["version"]
        writer.skip(f"{version} already has these terms", comparison.versions[number - 1].record_id)
    return is_repeated


def _parse_body(body: dict[str, Any]) -> GrantRequestBody:
    return GrantRequestBody.model_validate_json(json.dumps(body))  # options give tuples


def _list_namesakes(
    client: Client, request: GrantRequestBody, situation: str | None
) -> list[dict[str, Any]]:
    grants = client.pages(
        "/v1/grants",
        consumer=client.get("/v1/whoami")["department"],
        provider=request.provider,
        dataset=request.dataset,
        ended=False,
        consistent=True,
        limit=PAGE_ITEMS,
    )
    return [
        grant
        for grant in grants
        if is_live(grant) and GrantName.of(request) in list_names(grant)
        if (grant["emergency"] and grant["emergency"]["situation"]) == situation
    ]


def _fetch_dataset(client: Client, grant: dict[str, Any]) -> Dataset:
    return parse_dataset(client.get(f"/v1/datasets/{grant['provider']}/{grant['dataset']}"))
