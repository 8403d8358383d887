"""The terms of a governance proposal."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from common.i18n import N_, Language
from common.terms.rows import JsonDescriber, Row, compare
from common.terms.rules_versions import list_benefits

LABELS = {
    "department": N_("Department"),
    "title": N_("Title"),
    "translations": N_("Title"),
    "keep_access_log": N_("Its access log stays in service"),
    "abandon_evidence": N_("Abandons retained evidence"),
    "fingerprint": N_("Fingerprint"),
    "rpc_address": N_("Peer address"),
    "node_id": N_("Node ID"),
    "votes": N_("The new node is a voter"),
    "nodes": N_("New node"),
    "proposal_key": N_("Proposal key"),
    "tls_key": N_("TLS key"),
    "publication_key": N_("Publication key"),
    "record_keys": N_("New record key"),
    "holder": N_("Key holder"),
    "key": N_("Key"),
    "recovery_key": N_("New recovery key"),
    "joining": N_("New voters"),
    "leaving": N_("No longer voters"),
    "name": N_("Setting"),
    "value": N_("Value"),
    "kind": N_("Document"),
    "publisher": N_("Publisher"),
    "dataset": N_("Dataset"),
    "document": N_("Digest"),
    "number": N_("Rules version"),
    "cancel": N_("Cancels the upgrade"),
    "portal": N_("Portal"),
    "url": N_("Identity provider"),
    "client_id": N_("Client ID"),
    "person_claim": N_("Claim that identifies the person"),
    "represented_claim": N_("Claim for a represented person"),
    "represented_until_claim": N_("Claim for the end of a representation"),
    "scope": N_("Requested scopes"),
    "spelling": N_("Spelling of the number"),
    "acr_values": N_("Accepted sign-in levels (acr)"),
    "provider_enforces_level": N_("The provider alone enforces the sign-in level"),
    "iat_is_auth_time": N_("A token’s issue time counts as the sign-in time"),
    "patterns": N_("Number patterns"),
}
"""The label of each field of any action."""


def format_setting(_: Language, name: str, value: int) -> str:
    """Format a setting's value, as a duration if its name ends in "-ms"."""
    return _.format_exact_duration(value) if name.endswith("-ms") else _.format_number(value)


def describe_retained_evidence(
    _: Language, department: str, *, until_ms: int, has_legal_hold: bool
) -> str:
    """Tell voters what retiring a department would cost (`contracts.retained_evidence`)."""
    values = {"who": department, "time": _.format_end(until_ms)}
    sentences = []
    if until_ms:
        sentences.append(
            _("%(who)s holds evidence of accesses that must be retained until %(time)s.")
        )
    if has_legal_hold:
        sentences.append(_("A legal hold keeps evidence of %(who)s until the hold is released."))
    sentences.append(
        _("After its retirement, neither residents nor auditors can get its access log.")
    )
    return " ".join(sentences) % values


def list_action_rows(
    _: Language, action: Mapping[str, Any], consortium: Mapping[str, Any] | None
) -> list[Row]:
    """Return every field of an action, with the values that it would replace or the rules it adds.

    Args:
        action: As the HTTP API returns it.
        consortium: The response of `GET /v1/consortium`, or None for a closed proposal.
    """
    formats: dict[str, Callable[[Any], str]] = {
        "title": _.quote,
        "holder": _.quote,
        "kind": _.format_label,
        "value": partial(format_setting, _, action.get("name", "")),
    }
    describe = JsonDescriber(_, LABELS, formats).describe
    fields = {name: value for name, value in action.items() if name != "action"}
    replaced = _find_replaced(action, consortium) if consortium else {}
    rows = compare(_, describe(fields), {_("Until now"): describe(fields | replaced)})
    if action["action"] == "upgrade-rules" and not action["cancel"]:
        rows += list_benefits(_, action["number"])
    return rows


def _find_replaced(action: Mapping[str, Any], consortium: Mapping[str, Any]) -> dict[str, Any]:
    match action:
        case {"action": "change-setting", "name": name}:
            return {"value": consortium["settings"].get(name)}
        case {"action": "rename-department", "department": name}:
            for member in consortium["departments"]:
                if member["department"] == name:
                    return {"title": member["title"], "translations": member["translations"]}
        case {"action": "set-resident-number"} if consortium["resident_number"]:
            return {"resident_number": consortium["resident_number"]}
        case {"action": "add-issuer", "issuer": {"url": url}}:
            for issuer in consortium["issuers"]:
                if issuer["url"] == url:
                    return {"portal": consortium["portal"], "issuer": issuer}
    return {}
