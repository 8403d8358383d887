"""`concordat consortium propose`, `vote`, `withdraw`, `status`, and a department's own keys."""

import json
from pathlib import Path
from typing import Any

import click

from audit.sources.paths import ExistingFile
from cli.client import Client, connect, node_options
from cli.consortium.genesis import bearing
from cli.output import Failure, JsonOption, console, emit_json, fields, table
from cli.write_options import Writer, decides, writes
from contracts.refusals import format_time

PREFIX_MIN = 8
"""Fewest characters of an id that can replace the whole id."""

ReasonOption = click.option("--reason", required=True, help="Why; everybody reads it.")


@click.group()
def propose() -> None:
    """Propose a change. This also casts this department's ballot for it.

    These commands, `vote`, `withdraw`, `add-key`, `recover-key` and `revoke-key` need a token of
    role `delegate`. All but `recover-key` also take the option --keys. With it, the role `app` or
    `steward` is enough.
    NODE is a node's id, at least 8 characters of its beginning, or a department that has one node.
    """


def _propose(writer: Writer, reason: str, action: str, **parts: Any) -> None:
    body = {"action": {"action": action, **parts}, "reason": reason}
    written = writer.post("/v1/proposals", body)
    if written is not None:
        _show_next(writer.client, written["record_id"])


def _show_next(client: Client, proposal_id: str) -> None:
    """Say whether a proposal is decided, or who has to vote."""
    try:
        known = client.get(f"/v1/proposals/{proposal_id}")
    except Failure as error:  # the record is written all the same
        console.print(f"proposal {proposal_id}: {error.message}", markup=False)
        return
    if known["status"] != "open":
        console.print(f"proposal {proposal_id} is {known['status']}")
        return
    console.print(
        f"proposal {proposal_id} is open: {known['approvals']} of {known['needed']} that decide"
    )
    console.print(f"next: the others vote: `concordat consortium vote {proposal_id} yes` or `no`")


@propose.command("admit-department")
@click.argument("enrolment", type=ExistingFile)
@ReasonOption
@decides
def admit_department(writer: Writer, enrolment: Path, reason: str) -> None:
    """Admit the department whose ENROLMENT file `concordat-node init --join` made."""
    _propose(writer, reason, "admit-department", enrolment=_enrolment(enrolment))


@propose.command("suspend-department")
@click.argument("department")
@ReasonOption
@decides
def suspend_department(writer: Writer, department: str, reason: str) -> None:
    """Suspend DEPARTMENT.

    It may still end grants and settle earlier exchanges, but not request or provide data.
    """
    _propose(writer, reason, "suspend-department", department=department)


@propose.command("resume-department")
@click.argument("department")
@ReasonOption
@decides
def resume_department(writer: Writer, department: str, reason: str) -> None:
    """Make the suspended DEPARTMENT active again."""
    _propose(writer, reason, "resume-department", department=department)


@propose.command("retire-department")
@click.argument("department")
@ReasonOption
@decides
def retire_department(writer: Writer, department: str, reason: str) -> None:
    """Retire DEPARTMENT and its nodes for good."""
    _propose(writer, reason, "retire-department", department=department)


@propose.command("admit-node")
@click.argument("enrolment", type=ExistingFile)
@ReasonOption
@decides
def admit_node(writer: Writer, enrolment: Path, reason: str) -> None:
    """Admit another node of a member, by its ENROLMENT file, as a learner."""
    _propose(writer, reason, "admit-node", enrolment=_enrolment(enrolment))


@propose.command("retire-node")
@click.argument("node")
@ReasonOption
@decides
def retire_node(writer: Writer, node: str, reason: str) -> None:
    """Retire NODE (an id, its beginning, or a department with one node) for good."""
    _propose(writer, reason, "retire-node", node_id=_node(writer.client, node))


@propose.command("replace-node")
@click.argument("node")
@click.argument("enrolment", type=ExistingFile)
@click.option("--votes", is_flag=True, help="The successor votes in the old node's place.")
@ReasonOption
@decides
def replace_node(writer: Writer, node: str, enrolment: Path, votes: bool, reason: str) -> None:
    """Retire NODE and admit its department's new one by its ENROLMENT file.

    \b
    concordat consortium propose replace-node health health-new.json --votes \\
        --reason "lost disk"
    """
    node_id = _node(writer.client, node)
    parts = {"node_id": node_id, "enrolment": _enrolment(enrolment), "votes": votes}
    _propose(writer, reason, "replace-node", **parts)


@propose.command("change-voters")
@click.option("--join", "joining", multiple=True, help="Node that is to vote.")
@click.option("--leave", "leaving", multiple=True, help="Node that is to vote no more.")
@ReasonOption
@decides
def change_voters(
    writer: Writer, joining: tuple[str, ...], leaving: tuple[str, ...], reason: str
) -> None:
    """Make learners voters and voters learners, in one change.

    \b
    concordat consortium propose change-voters --join fisheries \\
        --leave tourism --reason "rotation of voters"
    """
    parts = {
        "joining": [_node(writer.client, each) for each in joining],
        "leaving": [_node(writer.client, each) for each in leaving],
    }
    _propose(writer, reason, "change-voters", **parts)


@propose.command("revoke-key")
@click.argument("key")
@ReasonOption
@decides
def propose_revoke_key(writer: Writer, key: str, reason: str) -> None:
    """Revoke the record KEY (or its beginning) of any department, even its last one."""
    _propose(writer, reason, "revoke-key", key=_key(writer.client, key))


@propose.command("change-setting")
@click.argument("name")
@click.argument("value", type=click.IntRange(min=0))
@ReasonOption
@decides
def change_setting(writer: Writer, name: str, value: int, reason: str) -> None:
    """Change the setting NAME of the consortium to VALUE."""
    _propose(writer, reason, "change-setting", name=name, value=value)


@propose.command("adopt-document")
@click.argument("kind", type=click.Choice(["calendar", "vocabulary"]))
@click.argument("publisher")
@click.argument("document")
@ReasonOption
@decides
def adopt_document(writer: Writer, kind: str, publisher: str, document: str, reason: str) -> None:
    """Put in force a calendar or vocabulary that PUBLISHER has published, by its digest."""
    parts = {"kind": kind, "publisher": publisher, "document": document}
    _propose(writer, reason, "adopt-document", **parts)


@propose.command("upgrade-rules")
@click.argument("number", type=click.IntRange(min=1))
@click.option("--call-off", is_flag=True, help="Call off these rules, which are decided and wait.")
@ReasonOption
@decides
def propose_rules(writer: Writer, number: int, call_off: bool, reason: str) -> None:
    """Put the rules NUMBER in force, one more than now.

    They come into force after the notice period (the setting `rules-notice-ms`), once enough voters
    have software that knows them. Nodes that do not know them stop then until they are updated.
    """
    _propose(writer, reason, "upgrade-rules", number=number, cancel=call_off)


@propose.command("add-issuer")
@click.argument("file", type=ExistingFile)
@ReasonOption
@decides
def name_issuer(writer: Writer, file: Path, reason: str) -> None:
    """Let the OpenID Connect provider in the JSON FILE sign people in, or replace its keys.

    People who sign in there see who used their data. FILE has `url`, `keys` (the content of the
    provider's `jwks_uri`), `person_claim` and `portals`, a list of `department` and `client_id`.
    """
    _propose(writer, reason, "add-issuer", issuer=_json_file(file))


@propose.command("remove-issuer")
@click.argument("issuer")
@ReasonOption
@decides
def end_issuer(writer: Writer, issuer: str, reason: str) -> None:
    """Let the OpenID Connect provider with the URL ISSUER sign nobody in any more."""
    _propose(writer, reason, "remove-issuer", url=issuer)


@click.command("publish")
@click.argument("kind", type=click.Choice(["calendar", "vocabulary"]))
@click.argument("file", type=click.File("rb"))
@writes
def publish_document(writer: Writer, kind: str, file: Any) -> None:
    """Publish a calendar or vocabulary from the JSON FILE. Ballots then put it in force."""
    try:
        content = json.load(file)
    except ValueError as error:
        raise Failure(
            f"{file.name} is not JSON: {error}", "See docs/reference/http-api.md."
        ) from None
    writer.post(f"/v1/documents/{kind}", content)


@click.command()
@click.argument("proposal")
@click.argument("ballot", type=click.Choice(["yes", "no"]))
@decides
def vote(writer: Writer, proposal: str, ballot: str) -> None:
    """Cast this department's ballot on PROPOSAL, or change it.

    PROPOSAL is its id, or at least 8 characters of its beginning. The ballot that reaches the
    threshold also puts the proposal into effect. Before you admit somebody, compare the fingerprint
    that `consortium status PROPOSAL` shows by telephone.
    """
    proposal_id = _proposal(writer.client, proposal)
    written = writer.post(f"/v1/proposals/{proposal_id}/ballot", {"approves": ballot == "yes"})
    if written is not None:
        _show_next(writer.client, proposal_id)


@click.command()
@click.argument("proposal")
@decides
def withdraw(writer: Writer, proposal: str) -> None:
    """Withdraw this department's PROPOSAL."""
    writer.post(f"/v1/proposals/{_proposal(writer.client, proposal)}/withdraw", None)


@click.command("add-key")
@click.argument("key_file", type=ExistingFile)
@click.option("--host", help="The department whose node has the key, and serves this one with it.")
@decides
def add_key(writer: Writer, key_file: Path, host: str | None) -> None:
    """Add the record key in KEY_FILE, as `concordat-node record-key new` made it."""
    writer.post("/v1/keys", _json_file(key_file) | ({"host": host} if host else {}))


@click.command("recover-key")
@click.argument("key_file", type=ExistingFile)
@writes
def recover_key(writer: Writer, key_file: Path) -> None:
    """Replace all record keys of a department by the one in KEY_FILE.

    A department whose keys are lost or stolen makes the file with `concordat-node record-key new
    --recover`, or without a node with `concordat-node enrol --recover`. Any member hands it in.
    """
    writer.post("/v1/keys/recover", _json_file(key_file))


@click.command("revoke-key")
@click.argument("key")
@click.option("--reason", required=True, help="Why; everybody reads it.")
@decides
def revoke_key(writer: Writer, key: str, reason: str) -> None:
    """Revoke this department's record KEY (or its beginning). The last one has to stay.

    If it is the key of the department's host, that ends the hosting.
    """
    writer.post(f"/v1/keys/{_key(writer.client, key)}/revoke", {"reason": reason})


@click.command()
@click.argument("proposal", required=False)
@click.option("--all", "everything", is_flag=True, help="Also proposals that are closed.")
@node_options
@JsonOption
def status(
    url: str, token: str | None, proposal: str | None, everything: bool, as_json: bool
) -> None:
    """Show departments, nodes, voters and open proposals, or one PROPOSAL with its ballots."""
    client = connect(url, token)
    if proposal is not None:
        value = client.get(f"/v1/proposals/{_proposal(client, proposal)}")
        emit_json(value) if as_json else fields(value["proposal_id"], _shown(value))
        return
    known = client.get("/v1/consortium")
    proposals = list(client.pages("/v1/proposals", status=None if everything else "open"))
    proposals.sort(key=lambda entry: (entry["opened_height"], entry["proposal_id"]))
    if as_json:
        emit_json({"consortium": known, "proposals": proposals})
        return
    _show_consortium(known)
    table(
        "proposals" if everything else "open proposals",
        ("proposal", "by", "what", "stands", "until"),
        [
            (
                entry["proposal_id"][:16],
                entry["proposer"],
                _what(entry["action"]),
                f"{entry['status']}: {entry['approvals']} of {entry['needed']} that decide",
                format_time(entry["expires_ms"]),
            )
            for entry in proposals
        ],
    )


def _show_consortium(known: dict[str, Any]) -> None:
    rows = [
        (
            entry["department"],
            entry["title"],
            entry["status"],
            [key[:16] for key in entry["record_keys"]],
            _nodes(entry),
        )
        for entry in known["departments"]
    ]
    table(known["title"], ("department", "title", "status", "record keys", "nodes"), rows)
    sets = len(known["voters"]), len(known["incoming"]), len(known["target_voters"])
    if known["incoming"]:
        console.print(f"voters: {sets[0]}, changing to {sets[1]}: both have to agree")
    elif known["voters"] != known["target_voters"]:
        console.print(f"voters: {sets[0]}; {sets[2]} are decided and come in a moment")
    else:
        console.print(f"voters: {sets[0]}")
    console.print(bearing(sets[0], known["settings"]["byzantine-voters"]))
    if following := known["next_rules"]:
        nodes = [node for entry in known["departments"] for node in entry["nodes"]]
        able = sum(
            node["node_id"] in known["voters"] and node["rules"] >= following["number"]
            for node in nodes
        )
        console.print(
            f"rules: {known['settings']['rules']}; {following['number']} are decided and come "
            f"into force on {format_time(following['earliest_ms'])} at the earliest; {able} of "
            f"{sets[0]} voters know them"
        )


def _nodes(department: dict[str, Any]) -> list[str]:
    """Describe the nodes that serve a department, and its own."""
    host = department["host"]
    hosted = [] if host is None else [f"hosted by {host['department']}"]
    return hosted + [f"{each['node_id'][:16]} {each['role']}" for each in department["nodes"]]


def _shown(value: dict[str, Any]) -> dict[str, Any]:
    """Prepare a proposal for display, field by field."""
    action = value["action"]
    enrolment = action.get("enrolment")
    shown = value | {
        "action": _what(action),
        "expires": format_time(value["expires_ms"]),
        "ballots": [
            f"{cast['department']}: {'yes' if cast['approves'] else 'no'}"
            + ("" if cast["counts"] else " (does not count)")
            for cast in value["ballots"]
        ],
    }
    if enrolment is not None:
        shown["compare by telephone"] = enrolment["fingerprint"]
        shown["nodes"] = [f"{each['node_id']} {each['rpc_address']}" for each in enrolment["nodes"]]
        if enrolment.get("recovery_key"):
            shown["new recovery key"] = enrolment["recovery_key"]
    return shown


def _what(action: dict[str, Any]) -> str:
    """Describe an action in a few words."""
    parts = []
    for name, value in action.items():
        if name == "action":
            continue
        if name == "enrolment":
            parts.append(
                f"{value['department']} {value['nodes'][0]['node_id'][:16]}"
                if value["nodes"]
                else value["department"]
            )
        elif isinstance(value, bool):
            parts += [name] if value else []
        elif isinstance(value, list):
            parts += [f"{name} {each[:16]}" for each in value]
        else:
            parts.append(str(value)[:64])
    return " ".join([action["action"], *parts])


def _enrolment(path: Path) -> Any:
    return _json_file(path)


def _json_file(path: Path) -> Any:
    try:
        return json.loads(path.read_text(encoding="utf-8"))
    except (OSError, ValueError) as error:
        raise Failure(f"{path}: {error}", "Give the file that `concordat-node` made.") from None


def _node(client: Client, text: str) -> str:
    """Find a node's id by the id, its beginning, or a department with one node. Raises Failure."""
    if len(text) == 64:
        return text
    found = []
    for entry in client.get("/v1/consortium")["departments"]:
        ids = [each["node_id"] for each in entry["nodes"]]
        if entry["department"] == text:
            found = ids
            break
        found += [each for each in ids if len(text) >= PREFIX_MIN and each.startswith(text)]
    return _only(found, text, "node in force", "`concordat consortium status`")


def _key(client: Client, text: str) -> str:
    """Find a record key by the key or its beginning. Raises Failure."""
    if len(text) == 64:
        return text
    departments = client.get("/v1/consortium")["departments"]
    keys = [key for entry in departments for key in entry["record_keys"]]
    keys += [entry["host"]["key"] for entry in departments if entry["host"] is not None]
    found = [key for key in keys if len(text) >= PREFIX_MIN and key.startswith(text)]
    return _only(found, text, "record key in force", "`concordat consortium status`")


def _proposal(client: Client, text: str) -> str:
    """Find a proposal's id by the id or its beginning. Raises Failure."""
    if len(text) == 64:
        return text
    ids = [entry["proposal_id"] for entry in client.pages("/v1/proposals")]
    found = [each for each in ids if len(text) >= PREFIX_MIN and each.startswith(text)]
    return _only(found, text, "proposal", "`concordat consortium status --all`")


def _only(found: list[str], text: str, what: str, where: str) -> str:
    if len(found) != 1:
        count = "no" if not found else f"{len(found)}"
        raise Failure(
            f"{count} {what} is meant by {text}",
            f"Give its id, or at least {PREFIX_MIN} characters of it: {where} shows them.",
        )
    return found[0]
