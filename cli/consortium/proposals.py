"""`concordat consortium` commands for governance: proposals, votes, status and record keys."""

import re
from contextlib import suppress
from datetime import tzinfo
from pathlib import Path
from typing import Any

import click

from cli.client import Client, connect, node_options, parse_dataset_name
from cli.json_files import read_json_file
from cli.output import (
    CommandError,
    Output,
    console,
    error_console,
    output_options,
    print_summary,
    print_table,
    print_wrapped,
)
from cli.prompts import confirm_on_terminal
from cli.terms import summarize_rows
from cli.write_options import Writer, governance_command, write_command
from common.click_help import SectionedGroup
from common.click_types import ExistingFile, translation_option
from common.file_limits import DOCUMENT_FILE, GENESIS_FILE
from common.founding import describe_fault_tolerance
from common.i18n import Language
from common.id_prefix import PREFIX_LENGTH_MIN, normalize_id
from common.number_declaration import (
    declaration_to_json,
    parse_declaration,
    patterns_option,
    translations_option,
)
from common.terms.proposals import describe_retained_evidence, list_action_rows, summarize_action
from contracts.issuers import ACR_PATTERN, ACR_VALUES_MAX, Issuer, issuer_from_json
from contracts.membership import (
    Action,
    AddIssuer,
    RemoveIssuer,
    RetireDepartment,
    list_deregistered_issuers,
)
from ledger.timestamps import format_end, format_time
from ledger.translations import Translations

ReasonOption = click.option("--reason", required=True, help="The reason; visible to all members.")


@click.group(
    cls=SectionedGroup,
    sections={
        "Departments": (
            "admit-department",
            "rename-department",
            "suspend-department",
            "resume-department",
            "retire-department",
            "remove-co-approver",
        ),
        "Nodes and keys": (
            "admit-node",
            "replace-node",
            "retire-node",
            "change-voters",
            "revoke-key",
        ),
        "Rules": ("change-setting", "adopt-document", "upgrade-rules"),
        "Residents": ("set-resident-number", "add-issuer", "remove-issuer"),
    },
)
def propose() -> None:
    """Propose a change, and vote in favour of it.

    These commands, `vote`, `withdraw`, `add-key`, `recover-key` and `revoke-key` require a token
    with the role `delegate`. All except `recover-key` also accept --keys, in which case the role
    `operator` is enough.

    NODE is a node id, a prefix of at least 8 characters, or a department that has one node.
    """


def _propose(writer: Writer, reason: str, action: str, **arguments: Any) -> None:
    body = {"action": {"action": action, **arguments}, "reason": reason}
    for proposal in _list_similar_proposals(writer, action, reason):
        proposal_id = proposal["proposal_id"]
        if proposal["action"] == body["action"]:
            writer.skip("your department has already proposed this", proposal_id)
            if writer.output.is_table:
                _print_proposal_status(writer.client, proposal_id)
            return
        # The node shows an enrolment, for example, in another form than it was submitted in.
        if any(isinstance(value, dict | list) for value in arguments.values()):
            error_console.print(f"warning: your open proposal {proposal_id[:16]} may be the same")
    result = writer.post("/v1/proposals", body)
    if result is not None:
        _print_proposal_status(writer.client, result["record_id"])


def _list_similar_proposals(writer: Writer, action: str, reason: str) -> list[dict[str, Any]]:
    """Return this department's open proposals of the same kind, and with the same reason."""
    if writer.keys is None:  # otherwise the token may be another department's
        with suppress(CommandError):  # the proposal itself reports an outage
            key = (writer.client.get("/v1/whoami")["department"], action, reason)
            return [
                each
                for each in writer.client.pages("/v1/proposals", status="open")
                if (each["proposer"], each["action"]["action"], each["reason"]) == key
            ]
    return []


def _warn_proposer(client: Client, action: Action) -> None:
    """Print a warning if the action would end consents."""
    consortium = client.get("/v1/consortium")
    trusted = [issuer_from_json(each) for each in consortium["issuers"]]
    _warn_of_ended_consents(
        list_deregistered_issuers(action, portal=consortium["portal"], trusted=trusted)
    )


def _warn_of_ended_consents(issuers: list[str], *, subject: str = "this proposal") -> None:
    if issuers:
        error_console.print(
            f"warning: if adopted, {subject} permanently ends every consent given by signing in "
            f"with {', '.join(issuers)}. People will have to consent again.",
            markup=False,
        )


def _warn_voter(proposal: dict[str, Any], *, subject: str = "this proposal") -> None:
    """Print a warning for each thing that an open proposal would end permanently."""
    _warn_of_ended_consents(proposal["ends_consents_of"], subject=subject)
    if evidence := proposal["retained_evidence"]:
        name = proposal["action"]["department"]
        text = describe_retained_evidence(Language("en"), name, **evidence)
        error_console.print(f"warning: {text}", markup=False)


def _print_proposal_status(client: Client, proposal_id: str) -> None:
    """Print a proposal's status and, if it is still open, how to vote on it."""
    try:
        proposal = client.get(f"/v1/proposals/{proposal_id}")
    except CommandError as error:  # the record was written regardless
        console.print(f"proposal {proposal_id}: {error.message}", markup=False)
        return
    if proposal["status"] != "open":
        console.print(f"proposal {proposal_id} is {proposal['status']}")
        return
    console.print(
        f"proposal {proposal_id} is open: {proposal['approvals']} of {proposal['needed']} required "
        "approvals"
    )
    console.print(f"next: the others vote: `concordat consortium vote {proposal_id} yes` or `no`")


@propose.command("admit-department")
@click.argument("enrolment", type=ExistingFile)
@ReasonOption
@governance_command
def admit_department(writer: Writer, enrolment: Path, reason: str) -> None:
    """Admit a department.

    `concordat-node init --join` creates its ENROLMENT file.
    """
    _propose(writer, reason, "admit-department", enrolment=_read_json(enrolment))


@propose.command("rename-department")
@click.argument("department")
@click.argument("title")
@translation_option
@ReasonOption
@governance_command
def rename_department(
    writer: Writer, department: str, title: str, translations: Translations, reason: str
) -> None:
    """Change the title of DEPARTMENT. Its ID stays.

    The translations that you give replace all earlier ones.

    \b
    concordat consortium propose rename-department housing "Housing Office" \\
        --translation de=Wohnungsamt --reason "council decision 12"
    """
    arguments = {"department": department, "title": title, "translations": dict(translations)}
    _propose(writer, reason, "rename-department", **arguments)


@propose.command("suspend-department")
@click.argument("department")
@click.option(
    "--keep-access-log",
    is_flag=True,
    help="It goes on serving My data, as after a merger. Never use this after a break-in.",
)
@ReasonOption
@governance_command
def suspend_department(writer: Writer, department: str, keep_access_log: bool, reason: str) -> None:
    """Suspend DEPARTMENT.

    It can still end grants and settle earlier exchanges, but cannot request or provide data.
    Without --keep-access-log, the portal sends it no resident's ID token, so My data lacks its
    accesses. To change this for a suspended department, propose its suspension again.
    """
    arguments = {"department": department, "keep_access_log": keep_access_log}
    _propose(writer, reason, "suspend-department", **arguments)


@propose.command("resume-department")
@click.argument("department")
@ReasonOption
@governance_command
def resume_department(writer: Writer, department: str, reason: str) -> None:
    """Reactivate the suspended DEPARTMENT."""
    _propose(writer, reason, "resume-department", department=department)


@propose.command("retire-department")
@click.argument("department")
@click.option(
    "--abandon-evidence",
    is_flag=True,
    help="Retire it although the retention of its evidence has not ended.",
)
@ReasonOption
@governance_command
def retire_department(writer: Writer, department: str, abandon_evidence: bool, reason: str) -> None:
    """Permanently retire DEPARTMENT and its nodes.

    Its datasets and grants end, and neither residents nor auditors can get its access log any more.
    Use --dry-run to see until when its evidence is retained.

    If it is the portal, all identity providers are removed, and every consent ends permanently.
    """
    _warn_proposer(writer.client, RetireDepartment(department))
    arguments = {"department": department, "abandon_evidence": abandon_evidence}
    _propose(writer, reason, "retire-department", **arguments)


@propose.command("admit-node")
@click.argument("enrolment", type=ExistingFile)
@ReasonOption
@governance_command
def admit_node(writer: Writer, enrolment: Path, reason: str) -> None:
    """Admit a member's additional node as a learner.

    ENROLMENT is the node's enrolment file.
    """
    _propose(writer, reason, "admit-node", enrolment=_read_json(enrolment))


@propose.command("retire-node")
@click.argument("node", type=normalize_id)
@ReasonOption
@governance_command
def retire_node(writer: Writer, node: str, reason: str) -> None:
    """Permanently retire a node.

    NODE is an id, an id prefix, or a department with one node.
    """
    _propose(writer, reason, "retire-node", node_id=_resolve_node_id(writer.client, node))


@propose.command("replace-node")
@click.argument("node", type=normalize_id)
@click.argument("enrolment", type=ExistingFile)
@click.option("--votes", is_flag=True, help="The new node replaces the old one as a voter.")
@ReasonOption
@governance_command
def replace_node(writer: Writer, node: str, enrolment: Path, votes: bool, reason: str) -> None:
    """Retire NODE and admit its replacement.

    ENROLMENT is the new node's enrolment file.

    \b
    concordat consortium propose replace-node health health-new.json --votes \\
        --reason "lost disk"
    """
    node_id = _resolve_node_id(writer.client, node)
    arguments = {"node_id": node_id, "enrolment": _read_json(enrolment), "votes": votes}
    _propose(writer, reason, "replace-node", **arguments)


@propose.command("change-voters")
@click.option(
    "--join",
    "joining",
    type=normalize_id,
    metavar="NODE",
    multiple=True,
    help="Node to promote to voter; repeatable.",
)
@click.option(
    "--leave",
    "leaving",
    type=normalize_id,
    metavar="NODE",
    multiple=True,
    help="Node to demote to learner; repeatable.",
)
@ReasonOption
@governance_command
def change_voters(
    writer: Writer, joining: tuple[str, ...], leaving: tuple[str, ...], reason: str
) -> None:
    """Promote learners and demote voters in a single change.

    \b
    concordat consortium propose change-voters --join fisheries \\
        --leave tourism --reason "rotation of voters"
    """
    arguments = {
        "joining": [_resolve_node_id(writer.client, node) for node in joining],
        "leaving": [_resolve_node_id(writer.client, node) for node in leaving],
    }
    _propose(writer, reason, "change-voters", **arguments)


@propose.command("revoke-key")
@click.argument("key", type=normalize_id)
@ReasonOption
@governance_command
def propose_revoke_key(writer: Writer, key: str, reason: str) -> None:
    """Revoke any department's record key, even its last one.

    KEY is a key or its prefix.
    """
    _propose(writer, reason, "revoke-key", key=_resolve_key(writer.client, key))


@propose.command("change-setting")
@click.argument("name")
@click.argument("value", type=click.IntRange(min=0))
@ReasonOption
@governance_command
def change_setting(writer: Writer, name: str, value: int, reason: str) -> None:
    """Set the consortium setting NAME to VALUE."""
    _propose(writer, reason, "change-setting", name=name, value=value)


@propose.command("adopt-document")
@click.argument("kind", type=click.Choice(["calendar", "vocabulary"]))
@click.argument("publisher")
@click.argument("document", type=normalize_id)
@ReasonOption
@governance_command
def adopt_document(writer: Writer, kind: str, publisher: str, document: str, reason: str) -> None:
    """Adopt a published calendar or vocabulary.

    DOCUMENT is the digest of a document that PUBLISHER published.
    """
    arguments = {"kind": kind, "publisher": publisher, "document": document}
    _propose(writer, reason, "adopt-document", **arguments)


@propose.command("upgrade-rules")
@click.argument("number", type=click.IntRange(min=1))
@click.option("--cancel", is_flag=True, help="Cancel the scheduled upgrade to this version.")
@ReasonOption
@governance_command
def upgrade_rules(writer: Writer, number: int, cancel: bool, reason: str) -> None:
    """Upgrade to the next version of the rules.

    NUMBER must be the current version plus one. The upgrade takes effect after the notice period
    (the setting `rules-notice-ms`), once enough voters run software that supports it. Nodes that do
    not support it then stop until they are updated.
    """
    _propose(writer, reason, "upgrade-rules", number=number, cancel=cancel)


@propose.command("set-resident-number")
@click.argument("title")
@patterns_option
@translations_option
@ReasonOption
@governance_command
def set_resident_number(
    writer: Writer,
    title: str,
    number_patterns: tuple[str, ...],
    number_translations: Translations,
    reason: str,
) -> None:
    """Declare the number with which people sign in.

    TITLE is what people call it. Once a dataset has a resident field, you can only add patterns:
    repeat the declaration that `consortium status` shows, with a further --number-pattern.

    \b
    concordat consortium propose set-resident-number "ID number" \\
        --number-pattern '[0-9]{9}' --reason "for My data"
    """
    number = parse_declaration(title, number_patterns, number_translations)
    _propose(writer, reason, "set-resident-number", resident_number=declaration_to_json(number))


@propose.command("add-issuer")
@click.argument("file", type=ExistingFile)
@ReasonOption
@governance_command
def add_issuer(writer: Writer, file: Path, reason: str) -> None:
    """Trust an OpenID Connect provider, or update it.

    FILE is its description in JSON. Data subjects sign in there to see who accessed their data.
    FILE contains `url`, `person_claim`, `portal` (the portal's department) and its `client_id`.
    Under rules 2, it also has `acr_values`, the list of accepted sign-in levels, or else
    `provider_enforces_level`. It may add `scope`, `spelling` and `iat_is_auth_time`. The node
    checks the provider's keys and discovery document.

    Changing the portal, a claim or the spelling permanently ends the consents given through this
    provider. Use --dry-run to see whether an update would.
    """
    issuer = _read_json(file)
    if (error := _find_issuer_file_error(issuer)) is not None:
        raise CommandError(
            f"{file} does not describe an identity provider: {error}",
            "Pass a JSON object with `url`, `person_claim`, `portal` and `client_id`; see "
            "docs/guides/governance.md.",
        )
    portal = issuer.pop("portal")
    _warn_proposer(writer.client, AddIssuer(portal, issuer_from_json(issuer)))
    _propose(writer, reason, "add-issuer", portal=portal, issuer=issuer)


def _find_issuer_file_error(content: Any) -> str | None:
    """Check the fields here, because a record signed with --keys would omit unknown ones."""
    if not isinstance(content, dict):
        return "it is not a JSON object"
    for name in ("url", "person_claim", "portal", "client_id"):
        if name not in content:
            return f"`{name}` is missing"
    names = ("portal", *Issuer.__struct_fields__)
    for name, value in content.items():
        if name not in names:
            return f"`{name}` is not one of {', '.join(names)}"
        if name == "acr_values":
            if not _is_list_of_levels(value):
                return (
                    f"`acr_values` must be a list of at most {ACR_VALUES_MAX} strings without "
                    'spaces, such as ["substantial", "high"]'
                )
        elif name in ("provider_enforces_level", "iat_is_auth_time"):
            if not isinstance(value, bool):
                return f"`{name}` must be true or false"
        elif not isinstance(value, str):
            return f"`{name}` must be a string"
    return None


def _is_list_of_levels(value: Any) -> bool:
    return (
        isinstance(value, list)
        and len(value) <= ACR_VALUES_MAX
        and all(isinstance(each, str) and re.fullmatch(ACR_PATTERN, each) for each in value)
    )


@propose.command("remove-co-approver")
@click.argument("dataset_name", metavar="PUBLISHER/DATASET")
@click.argument("department")
@ReasonOption
@governance_command
def remove_co_approver(writer: Writer, dataset_name: str, department: str, reason: str) -> None:
    """Remove DEPARTMENT as a co-approver of a dataset.

    This takes effect as soon as DEPARTMENT proposes or approves it, or enough others approve it.
    """
    publisher, name = parse_dataset_name(dataset_name)
    target = {"publisher": publisher, "dataset": name, "department": department}
    _propose(writer, reason, "remove-co-approver", **target)


@propose.command("remove-issuer")
@click.argument("issuer")
@ReasonOption
@governance_command
def remove_issuer(writer: Writer, issuer: str, reason: str) -> None:
    """Stop trusting an OpenID Connect provider.

    ISSUER is its URL. Every consent that was given through it ends permanently.
    """
    _warn_proposer(writer.client, RemoveIssuer(issuer))
    _propose(writer, reason, "remove-issuer", url=issuer)


@click.command("publish")
@click.argument("kind", type=click.Choice(["calendar", "vocabulary"]))
@click.argument("file", type=click.File("rb"))
@write_command
def publish_document(writer: Writer, kind: str, file: Any) -> None:
    """Publish a calendar or vocabulary for a vote.

    FILE contains it in JSON. The command prints the digest for `propose adopt-document`. The
    document takes effect after the vote.
    """
    content = read_json_file(file, DOCUMENT_FILE, "See docs/reference/http-api.md.")
    if (result := writer.post(f"/v1/documents/{kind}", content)) is not None:
        record = writer.client.get(f"/v1/records/{result['record_id']}")
        click.echo(f"digest: {record['attached']['digest']}")


@click.command()
@click.argument("proposal", type=normalize_id)
@click.argument("ballot", type=click.Choice(["yes", "no"]))
@governance_command
def vote(writer: Writer, proposal: str, ballot: str) -> None:
    """Cast or change this department's ballot on PROPOSAL.

    PROPOSAL is an id or a prefix of at least 8 characters. The proposal takes effect with the
    ballot that reaches the threshold. Before voting for an admission, confirm by telephone the
    fingerprint that `consortium status PROPOSAL` shows.
    """
    proposal_id = _resolve_proposal_id(writer.client, proposal)
    path, body = f"/v1/proposals/{proposal_id}/ballot", {"approves": ballot == "yes"}
    with suppress(CommandError):  # the ballot reports an unknown proposal or an outage
        details = writer.client.get(f"/v1/proposals/{proposal_id}", consistent=True)
        if writer.output.is_table:
            _print_proposal(writer.client, details)
        _warn_voter(details)
        if details["action"]["action"] == "add-issuer" and not writer.dry_run:
            for warning in writer.client.write("POST", path, body, dry_run=True).get(
                "warnings", ()
            ):
                error_console.print(f"warning: {warning}", markup=False)
    if writer.output.is_table and not writer.dry_run:
        confirm_on_terminal(f"Vote {ballot}?")
    result = writer.post(path, body)
    if result is not None:
        _print_proposal_status(writer.client, proposal_id)


@click.command()
@click.argument("proposal", type=normalize_id)
@governance_command
def withdraw(writer: Writer, proposal: str) -> None:
    """Withdraw this department's PROPOSAL."""
    writer.post(f"/v1/proposals/{_resolve_proposal_id(writer.client, proposal)}/withdraw", None)


@click.command("add-key")
@click.argument("key_file", type=ExistingFile)
@click.option("--host", help="The department whose node holds the key and hosts this department.")
@governance_command
def add_key(writer: Writer, key_file: Path, host: str | None) -> None:
    """Add a record key for this department.

    `concordat-node record-key new` creates KEY_FILE.
    """
    writer.post("/v1/keys", _read_json(key_file) | ({"host": host} if host else {}))


@click.command("recover-key")
@click.argument("key_file", type=ExistingFile)
@write_command
def recover_key(writer: Writer, key_file: Path) -> None:
    """Replace all of a department's record keys.

    KEY_FILE contains the new key. A department whose keys are lost or stolen creates the file with
    `concordat-node record-key new --recover`, or with `concordat-node enrol --recover` if it has no
    node. Any member can submit it.
    """
    writer.post("/v1/keys/recover", _read_json(key_file))


@click.command("revoke-key")
@click.argument("key", type=normalize_id)
@ReasonOption
@governance_command
def revoke_key(writer: Writer, key: str, reason: str) -> None:
    """Revoke one of this department's record keys.

    KEY is a key or its prefix. The last key cannot be revoked. Revoking the key held by the
    department's host ends the hosting.
    """
    writer.post(f"/v1/keys/{_resolve_key(writer.client, key)}/revoke", {"reason": reason})


@click.command()
@click.argument("proposal", type=normalize_id, required=False)
@click.option("--all", "include_closed", is_flag=True, help="Include closed proposals.")
@node_options
@output_options
def status(
    url: str, token: str | None, proposal: str | None, include_closed: bool, output: Output
) -> None:
    """Show departments, nodes, voters and open proposals.

    With PROPOSAL, show that proposal and its ballots.
    """
    client = connect(url, token)
    if proposal is not None:
        details = client.get(f"/v1/proposals/{_resolve_proposal_id(client, proposal)}")
        output.result(details, lambda: _print_proposal(client, details))
        _warn_voter(details)
        return
    consortium = client.get("/v1/consortium")
    proposals = list(client.pages("/v1/proposals", status=None if include_closed else "open"))
    proposals.sort(
        key=lambda entry: (entry["status"] != "open", entry["opened_height"], entry["proposal_id"])
    )
    output.result(
        {"consortium": consortium, "proposals": proposals},
        lambda: _print_status(consortium, proposals, client.zone, include_closed=include_closed),
    )


def _print_status(
    consortium: dict[str, Any],
    proposals: list[dict[str, Any]],
    zone: tzinfo,
    *,
    include_closed: bool,
) -> None:
    _print_consortium(consortium)
    print_table(
        "proposals" if include_closed else "open proposals",
        ("proposal", "by", "action", "status", "expires"),
        [
            (
                entry["proposal_id"][:16],
                entry["proposer"],
                [entry["action"]["action"], summarize_action(Language("en"), entry)],
                _describe_status(entry, zone),
                format_end(entry["expires_ms"], zone) if entry["status"] == "open" else "",
            )
            for entry in proposals
        ],
    )
    for entry in proposals:
        subject = f"proposal {entry['proposal_id'][:16]}"
        _warn_voter(entry, subject=subject)


def _print_consortium(consortium: dict[str, Any]) -> None:
    rows = [
        (
            entry["department"],
            entry["title"],
            entry["status"] + (", access log in service" if entry["keeps_access_log"] else ""),
            [key[:16] for key in entry["record_keys"]],
            _describe_nodes(entry),
        )
        for entry in consortium["departments"]
    ]
    print_table(
        consortium["title"], ("department", "title", "status", "record keys", "nodes"), rows
    )
    voter_count = len(consortium["voters"])
    incoming_count, target_count = len(consortium["incoming"]), len(consortium["target_voters"])
    if consortium["incoming"]:
        print_wrapped(f"voters: {voter_count}, changing to {incoming_count}: both sets must agree")
    elif consortium["voters"] != consortium["target_voters"]:
        print_wrapped(f"voters: {voter_count}; a change to {target_count} is approved and pending")
    else:
        print_wrapped(f"voters: {voter_count}")
    print_wrapped(describe_fault_tolerance(voter_count, consortium["settings"]["byzantine-voters"]))
    number = consortium["resident_number"]
    print_wrapped(f"resident number: {_summarize_number(number) if number else 'none'}")
    if upgrade := consortium["next_rules"]:
        nodes = [node for entry in consortium["departments"] for node in entry["nodes"]]
        ready_count = sum(
            node["node_id"] in consortium["voters"] and node["rules"] >= upgrade["number"]
            for node in nodes
        )
        print_wrapped(
            f"rules version: {consortium['settings']['rules']}; version {upgrade['number']} is "
            f"approved and takes effect on {format_time(upgrade['earliest_ms'])} at the "
            f"earliest; {ready_count} of {voter_count} voters support it"
        )


def _summarize_number(number: dict[str, Any]) -> str:
    translations = [f"{tag}={title}" for tag, title in number["translations"].items()]
    return ", ".join([number["title"], *translations, " or ".join(number["patterns"])])


def _describe_nodes(department: dict[str, Any]) -> list[str]:
    """Describe a department's host, if any, and its own nodes."""
    host = department["host"]
    hosted = [] if host is None else [f"hosted by {host['department']}"]
    return hosted + [f"{node['node_id'][:16]} {node['role']}" for node in department["nodes"]]


def _print_proposal(client: Client, proposal: dict[str, Any]) -> None:
    """Print every field of a proposal's action, and the ballots so far."""
    action, is_open = proposal["action"], proposal["status"] == "open"
    summary = {
        "Action": action["action"],
        **summarize_rows(list_action_rows(Language("en"), proposal)),
        "Proposer": proposal["proposer"],
        "Reason": proposal["reason"],
        "Status": _describe_status(proposal, client.zone),
        **({"Expires": format_end(proposal["expires_ms"], client.zone)} if is_open else {}),
        "Ballots": [
            f"{ballot['department']}: {'yes' if ballot['approves'] else 'no'}"
            + ("" if ballot["counts"] or not is_open else " (does not count)")
            for ballot in proposal["ballots"]
        ],
    }
    print_summary(f"proposal {proposal['proposal_id']}", summary)
    if is_open and "enrolment" in action:
        print_wrapped("Confirm the fingerprint with the department by telephone.")


def _describe_status(proposal: dict[str, Any], zone: tzinfo) -> str:
    """The tally is that of today's members, so it says nothing about a closed proposal."""
    if proposal["status"] == "open":
        return f"open: {proposal['approvals']} of {proposal['needed']} required approvals"
    if proposal["status"] == "expired":
        return f"expired on {format_end(proposal['expires_ms'], zone)}"
    closed_ms = proposal.get("closed_ms")
    return f"{proposal['status']}" + (f" on {format_time(closed_ms, zone)}" if closed_ms else "")


def _read_json(path: Path) -> Any:
    return read_json_file(path, GENESIS_FILE, "Pass the file that `concordat-node` created.")


def _resolve_node_id(client: Client, text: str) -> str:
    """Resolve a node id, an id prefix, or a department with one node to a full node id."""
    if len(text) == 64:
        return text
    matches = []
    for entry in client.get("/v1/consortium")["departments"]:
        ids = [node["node_id"] for node in entry["nodes"]]
        if entry["department"] == text:
            matches = ids
            break
        matches += [
            node_id
            for node_id in ids
            if len(text) >= PREFIX_LENGTH_MIN and node_id.startswith(text)
        ]
    return _single_match(matches, text, "active node", "`concordat consortium status`")


def _resolve_key(client: Client, text: str) -> str:
    """Resolve a record key or key prefix to the full key."""
    if len(text) == 64:
        return text
    departments = client.get("/v1/consortium")["departments"]
    keys = [key for entry in departments for key in entry["record_keys"]]
    keys += [entry["host"]["key"] for entry in departments if entry["host"] is not None]
    matches = [key for key in keys if len(text) >= PREFIX_LENGTH_MIN and key.startswith(text)]
    return _single_match(matches, text, "active record key", "`concordat consortium status`")


def _resolve_proposal_id(client: Client, text: str) -> str:
    """Resolve a proposal id or id prefix to the full id."""
    if len(text) == 64:
        return text
    ids = [entry["proposal_id"] for entry in client.pages("/v1/proposals")]
    matches = [
        proposal_id
        for proposal_id in ids
        if len(text) >= PREFIX_LENGTH_MIN and proposal_id.startswith(text)
    ]
    return _single_match(matches, text, "proposal", "`concordat consortium status --all`")


def _single_match(matches: list[str], text: str, noun: str, list_command: str) -> str:
    if len(matches) != 1:
        count = "more than one" if matches else "no"
        raise CommandError(
            f"{count} {noun} matches {text}",
            f"Pass the id or a prefix of at least {PREFIX_LENGTH_MIN} characters; see "
            f"{list_command}.",
        )
    return matches[0]
