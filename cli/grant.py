"""`concordat grant` and `concordat emergency`: requests, decisions and reviews."""

from collections.abc import Callable
from functools import partial
from typing import Any

import click
from click.core import ParameterSource

from cli.client import Client, connect, names_of, node_options
from cli.output import (
    Failure,
    JsonOption,
    MomentType,
    console,
    emit_json,
    explain_counts,
    fields,
    table,
)
from cli.write_options import Writer, writes
from contracts.refusals import format_time

DAY_MS = 86_400_000
HOUR_MS = 3_600_000

VersionOption = click.option(
    "--version", type=click.IntRange(1), help="The version meant; by default the one that waits."
)


def wanted_options(
    command: Callable[..., None], *, days: int = 365, unlimited: str = "0 for none"
) -> Callable[..., None]:
    """Add the options of a request for a grant to a command.

    days: default validity. unlimited: what 0 means as the limit of exchanges.
    """

    def limit(name: str, what: str, zero: str = "0 for none") -> Callable[..., Any]:
        words = f"Limit of {what}; {zero}."
        return click.option(name, type=click.IntRange(0), default=0, help=words)

    options = (
        click.option("--field", "names", multiple=True, required=True, help="A field's name."),
        click.option(
            "--purpose",
            required=True,
            help="A term of the vocabulary, such as dpv:ServiceProvision.",
        ),
        click.option("--description", default="", help="The purpose in words."),
        click.option(
            "--legal-basis",
            required=True,
            help="A term of the vocabulary, such as dpv:LegalObligation.",
        ),
        click.option("--legal-reference", default="", help="The law and its section."),
        click.option(
            "--days",
            type=click.IntRange(0, 3650),
            default=days,
            show_default=True,
            help="How long the grant is valid.",
        ),
        click.option("--hours", type=click.IntRange(0, 23), default=0, help="Added to --days."),
        limit("--exchanges-max", "exchanges", unlimited),
        limit("--rows-max", "rows, from 10 on"),
        limit("--size-bytes-max", "bytes, from 10,000 on"),
        limit("--subjects-max", "persons over the grant's life"),
        click.option("--subjects-named", is_flag=True, help="Queries have to name their subjects."),
        click.option("--onward", is_flag=True, help="Ask for the right to share further."),
        click.option(
            "--folded", is_flag=True, help="Show persons one line a day, not each exchange."
        ),
        click.option(
            "--deferred-until",
            "deferred_until_ms",
            type=MomentType(),
            help="Show persons nothing before this moment, in UTC: 2027-06-30.",
        ),
    )
    for option in reversed(options):
        command = option(command)
    return command


COMMANDS = {
    "decide": "grant approve",
    "answer": "grant answer",
    "confirm": "emergency confirm",
    "review": "emergency review",
}
"""The command for each action that a grant can wait for."""


def _write(writer: Writer, path: str, body: Any, grant_id: str | None = None) -> None:
    """Write a record about a grant, and say how the grant stands and what comes next.

    grant_id: None if the record begins the grant.
    """
    written = writer.post(path, body)
    if written is None:
        return
    value = writer.client.get(f"/v1/grants/{grant_id or written['record_id']}")
    short, turn = value["grant_id"][:16], value["next_action"]
    console.print(f"grant {value['grant_id']}: {_standing(value)}", markup=False)
    if value["original_request"] is not None:
        console.print(f"less than requested: {', '.join(_less(value))}", markup=False)
    if turn is not None:
        console.print(f"next: {_turn(turn)}: concordat {COMMANDS[turn['action']]} {short}")
        if grant_id is None and _has_policy(writer.client, value):
            console.print(
                f"The dataset's policy may have decided by now: concordat grant show {short}\n"
                "It approves no second grant with limits. A steward decides that one."
            )
    elif value["allows_exchange"]:
        get = f"concordat exchange get {short} --purpose {value['purpose']} --case CASE"
        console.print(f"next: {value['consumer']} gets data: {get} --where FIELD=VALUE")


def _has_policy(client: Client, value: dict[str, Any]) -> bool:
    try:
        client.request("GET", f"/v1/policies/{value['provider']}/{value['dataset']}")
    except Failure:
        return False
    return True


def _less(value: dict[str, Any]) -> list[str]:
    """Name what a consumer requested and did not get."""
    wanted = value["original_request"]
    left_out = [f"no {name}" for name in wanted["fields"] if name not in value["fields"]]
    limits = [
        f"{name} {limit}"
        for name, limit in value["limits"].items()
        if limit != wanted["limits"][name]
    ]
    end = []
    if value["valid_until_ms"] != wanted["valid_until_ms"]:
        end.append(f"until {format_time(value['valid_until_ms'])}")
    return [
        *left_out,
        *limits,
        *end,
        *(["not onward"] if wanted["onward"] > value["onward"] else []),
    ]


@click.group()
def grant() -> None:
    """Grants: who may read which data, for which purpose."""


@grant.command("list")
@node_options
@click.option("--consumer", help="Only this department's, as the reader.")
@click.option("--provider", help="Only this department's, as the publisher.")
@click.option("--status", help="requested, approved, suspended, refused, revoked or withdrawn.")
@click.option("--waits-for", help="Whose turn it is: a department, or me for the node's own.")
@JsonOption
def grant_list(
    url: str,
    token: str | None,
    consumer: str | None,
    provider: str | None,
    status: str | None,
    waits_for: str | None,
    as_json: bool,
) -> None:
    """List grants.

    \b
    concordat grant list --provider civil-affairs --status requested
    """
    wanted = {"consumer": consumer, "provider": provider, "status": status, "awaiting": waits_for}
    items = list(connect(url, token).pages("/v1/grants", **wanted))
    if as_json:
        emit_json(items)
        return
    rows = [
        (
            item["grant_id"][:16],
            f"{item['provider']}/{item['dataset']}",
            item["consumer"],
            "overdue" if item["overdue"] else _standing(item),
            _turn(item["next_action"]),
            item["purpose"],
            item["exchanges"],
            item["denied"],
        )
        for item in items
    ]
    columns = ("grant", "dataset", "consumer", "standing", "turn", "purpose", "exchanges", "denied")
    table("grants", columns, rows)


@grant.command("show")
@node_options
@click.argument("grant_id")
@JsonOption
def grant_show(url: str, token: str | None, grant_id: str, as_json: bool) -> None:
    """Show a grant, and whether it allows an exchange now."""
    value = connect(url, token).get(f"/v1/grants/{grant_id}")
    if as_json:
        emit_json(value)
    else:
        fields(f"grant {grant_id[:16]}…", value)
        explain_counts(value)


@grant.command("request")
@click.argument("dataset_name", metavar="PUBLISHER/DATASET")
@wanted_options
@writes
def grant_request(
    writer: Writer,
    dataset_name: str,
    **wanted: Any,
) -> None:
    """Request a grant. With --json, the answer's record id is the grant's id.

    \b
    concordat grant request civil-affairs/residents --field name \\
        --purpose dpv:RequestedServiceProvision --description "social housing" \\
        --legal-basis dpv:LegalObligation --legal-reference "Housing Act §4"
    """
    body = _wanted(dataset_name, wanted)
    _write(writer, "/v1/grants", body)


@grant.command("amend")
@click.argument("grant_id")
@click.argument("dataset_name", metavar="PUBLISHER/DATASET")
@wanted_options
@writes
def grant_amend(
    writer: Writer,
    grant_id: str,
    dataset_name: str,
    **wanted: Any,
) -> None:
    """Request another version of a grant, as the consumer: an amendment or a renewal.

    \b
    concordat grant amend $GRANT civil-affairs/residents --field name \\
        --purpose dpv:RequestedServiceProvision \\
        --legal-basis dpv:LegalObligation --days 730
    """
    body = _wanted(dataset_name, wanted)
    _write(writer, f"/v1/grants/{grant_id}/amend", body, grant_id)


@grant.command("history")
@node_options
@click.argument("grant_id")
@JsonOption
def grant_history(url: str, token: str | None, grant_id: str, as_json: bool) -> None:
    """Show every action about a grant, and who took it."""
    items = list(connect(url, token).pages(f"/v1/grants/{grant_id}/history"))
    if as_json:
        emit_json(items)
        return
    rows = [
        (
            format_time(item["created_ms"]),
            item["kind"],
            item["department"],
            item["actor"],
            _words(item["body"]),
            item["height"],
            item["record_id"][:16],
        )
        for item in items
    ]
    columns = ("time", "what", "department", "who", "words", "height", "record")
    table(f"grant {grant_id[:16]}…", columns, rows)


def _words(body: dict[str, Any]) -> str:
    """Return what a person wrote into a record about a grant."""
    asked = body | body.get("request", {})
    names = ("reason", "situation", "findings", "description")
    return next((str(asked[name]) for name in names if asked.get(name)), "")


@grant.command("accept")
@click.argument("grant_id")
@VersionOption
@writes
def grant_accept(writer: Writer, grant_id: str, version: int | None) -> None:
    """Start to review a request, as the provider."""
    _write(writer, f"/v1/grants/{grant_id}/accept{_of_version(version)}", None, grant_id)


def _tighter(name: str, what: str) -> Callable[..., Any]:
    return click.option(name, type=click.IntRange(1), help=f"Allow fewer {what} than requested.")


@grant.command("approve")
@click.argument("grant_id")
@click.option("--field", "names", multiple=True, help="Approve only this field; repeat it.")
@click.option("--until", "until_ms", type=MomentType(), help="An earlier end, in UTC: 2027-06-30.")
@_tighter("--exchanges-max", "exchanges")
@_tighter("--rows-max", "rows")
@_tighter("--size-bytes-max", "bytes")
@_tighter("--subjects-max", "persons")
@click.option("--subjects-named", is_flag=True, help="Queries have to name their subjects.")
@click.option("--per-day", type=click.IntRange(1), help="Allow fewer exchanges a day.")
@click.option("--not-onward", is_flag=True, help="Forbid to share further.")
@VersionOption
@writes
def grant_approve(
    writer: Writer,
    grant_id: str,
    names: tuple[str, ...],
    until_ms: int | None,
    per_day: int | None,
    not_onward: bool,
    version: int | None,
    **limits: Any,
) -> None:
    """Approve a request or a part of it, as the provider or a co-approver.

    Everything that no option names is approved as requested. The grant then allows what all
    approvers allow.

    \b
    concordat grant approve $GRANT --field name --exchanges-max 500
    """
    part: dict[str, Any] = {}
    if names:
        part["fields"] = list(names)
    if until_ms is not None:
        part["valid_until_ms"] = until_ms
    if not_onward:
        part["onward"] = False
    tighter = {name: value for name, value in limits.items() if value}
    if per_day is not None:
        tighter["rate"] = {"exchanges": per_day, "window_ms": DAY_MS}
    if tighter:
        part["limits"] = tighter
    path = f"/v1/grants/{grant_id}/approve{_of_version(version)}"
    _write(writer, path, part or None, grant_id)


@grant.command("defer")
@click.argument("grant_id")
@click.option(
    "--until", "until_ms", type=MomentType(), required=True, help="In UTC, such as 2027-06-30."
)
@click.option("--reason", required=True, help="Every member can read it.")
@writes
def grant_defer(writer: Writer, grant_id: str, until_ms: int, reason: str) -> None:
    """Move the moment from which persons see a deferred grant's exchanges.

    The provider and the co-approvers may do this, as long as the moment has not come.
    """
    body = {"until_ms": until_ms, "reason": reason}
    _write(writer, f"/v1/grants/{grant_id}/defer", body, grant_id)


def _reply(name: str, words: str) -> click.Command:
    @click.command(name, help=words)
    @click.argument("grant_id")
    @click.option("--reason", required=True, help="Every member can read it.")
    @VersionOption
    @writes
    def reply(
        writer: Writer,
        grant_id: str,
        reason: str,
        version: int | None,
    ) -> None:
        path = f"/v1/grants/{grant_id}/{name}{_of_version(version)}"
        _write(writer, path, {"reason": reason}, grant_id)

    return reply


def _of_version(version: int | None) -> str:
    return "" if version is None else f"?version={version}"


def _decision(name: str, words: str) -> click.Command:
    @click.command(name, help=words)
    @click.argument("grant_id")
    @click.option("--reason", required=True, help="Why; it goes on the ledger.")
    @writes
    def decide(writer: Writer, grant_id: str, reason: str) -> None:
        path = f"/v1/grants/{grant_id}/{name}"
        _write(writer, path, {"reason": reason}, grant_id)

    return decide


grant.add_command(_reply("ask", "Ask the consumer a question before deciding."))
grant.add_command(_reply("answer", "Answer the question, as the consumer."))
grant.add_command(_reply("refuse", "Refuse a request, as the provider or a co-approver."))
grant.add_command(_reply("retract", "Take back a request that is not decided, as the consumer."))
grant.add_command(
    _decision("suspend", "Suspend a grant: no data goes out under it until `resume`.")
)
grant.add_command(
    _decision("resume", "End this department's suspension of a grant. Those of others stay.")
)
grant.add_command(_decision("revoke", "Revoke a grant for good, as the provider or a co-approver."))
grant.add_command(_decision("withdraw", "Give a grant back, as the consumer."))


@click.group()
def emergency() -> None:
    """Emergency grants: two people start one, and it is reviewed afterwards."""


@emergency.command("declare")
@click.argument("dataset_name", metavar="PUBLISHER/DATASET")
@click.option(
    "--situation", required=True, help="Describe the emergency. Every member can read this text."
)
@partial(wanted_options, days=1, unlimited="by default as many as the ledger's settings allow")
@writes
def emergency_declare(
    writer: Writer,
    dataset_name: str,
    situation: str,
    **wanted: Any,
) -> None:
    """Declare an emergency, as the consumer. With --json, the record id is the grant's id.

    By default the grant lasts one day, or as long as --hours says, with as many exchanges as the
    ledger's settings allow.
    If the data is about persons, each query has to name its subjects.

    \b
    concordat emergency declare health/patients \\
        --situation "the river floods the old town" --field name \\
        --purpose dpv:PublicBenefit --legal-basis dpv:VitalInterest --days 1 \\
        --exchanges-max 200
    """
    provider, name = names_of(dataset_name)
    offered = writer.client.get(f"/v1/datasets/{provider}/{name}")
    wanted["subjects_named"] = offered["subject_field"] is not None
    source = click.get_current_context().get_parameter_source("days")
    if wanted["hours"] and source is ParameterSource.DEFAULT:
        wanted["days"] = 0
    if not wanted["exchanges_max"]:
        settings = writer.client.get("/v1/consortium")["settings"]
        wanted["exchanges_max"] = settings["emergency-exchanges-max"]
    body = _wanted(dataset_name, wanted) | {"situation": situation}
    _write(writer, "/v1/emergencies", body)


@emergency.command("confirm")
@click.argument("grant_id")
@writes
def emergency_confirm(writer: Writer, grant_id: str) -> None:
    """Confirm an emergency, as the provider or a co-approver."""
    _write(writer, f"/v1/emergencies/{grant_id}/confirm", None, grant_id)


@emergency.command("review")
@click.argument("grant_id")
@click.option(
    "--verdict",
    type=click.Choice(["justified", "unjustified"]),
    required=True,
    help="The result of the review.",
)
@click.option("--findings", required=True, help="Every member can read them.")
@writes
def emergency_review(
    writer: Writer,
    grant_id: str,
    verdict: str,
    findings: str,
) -> None:
    """Record whether an emergency was justified, as the provider or a co-approver.

    Once that is overdue, any other department may do it. The grant then ends.

    \b
    concordat emergency review $GRANT --verdict justified \\
        --findings "two hundred people were found"
    """
    body = {"verdict": verdict, "findings": findings}
    _write(writer, f"/v1/emergencies/{grant_id}/review", body, grant_id)


@emergency.command("list")
@node_options
@JsonOption
def emergency_list(url: str, token: str | None, as_json: bool) -> None:
    """List emergency grants and the results of their reviews."""
    items = list(connect(url, token).pages("/v1/emergencies"))
    if as_json:
        emit_json(items)
        return
    rows = [
        (
            item["grant_id"][:16],
            item["consumer"],
            f"{item['provider']}/{item['dataset']}",
            item["emergency"]["situation"],
            _standing(item),
            item["emergency"]["verdict"] or "no review",
            item["exchanges"],
        )
        for item in items
    ]
    columns = ("grant", "consumer", "dataset", "situation", "standing", "review", "exchanges")
    table("emergencies", columns, rows)


def _standing(item: dict[str, Any]) -> str:
    """Tell if a grant allows exchanges, or why not."""
    return str(item["status"] if item["status"] != "approved" else item["denial_code"] or "active")


def _turn(turn: dict[str, Any] | None) -> str:
    """Tell who has to do what, until when."""
    if turn is None:
        return ""
    words = f"{', '.join(turn['departments'])}: {turn['action']}"
    if turn["due_ms"] is None:
        return words
    return f"{words} by {format_time(turn['due_ms'])}"


def _wanted(dataset_name: str, options: dict[str, Any]) -> dict[str, Any]:
    """Make a request's body from the options of `wanted_options`."""
    provider, name = names_of(dataset_name)
    words = ("purpose", "description", "legal_basis", "legal_reference", "onward")
    limits = ("exchanges_max", "rows_max", "size_bytes_max", "subjects_max", "subjects_named")
    disclosure: dict[str, Any] = {}
    if options["folded"] and options["deferred_until_ms"]:
        raise click.UsageError("--folded and --deferred-until exclude each other")
    if options["folded"]:
        disclosure = {"disclosure": "folded"}
    elif options["deferred_until_ms"]:
        until_ms = options["deferred_until_ms"]
        disclosure = {"disclosure": "deferred", "deferred_until_ms": until_ms}
    return {
        "provider": provider,
        "dataset": name,
        "fields": list(options["names"]),
        "valid_for_ms": options["days"] * DAY_MS + options["hours"] * HOUR_MS,
        "limits": {key: options[key] for key in limits},
        **{key: options[key] for key in words},
        **disclosure,
    }
