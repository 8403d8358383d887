"""The terms of a governance proposal.

A proposal is given as the HTTP API returns it. Of its members, only `action` is required.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from common.i18n import N_, Language
from common.terms.rows import JsonDescriber, Row, compare
from common.terms.rules_versions import list_benefits
from common.terms.shared_documents import list_document_rows
from contracts.consortium import SETTINGS
from ledger.translations import to_translations

TitleLookup = Callable[[str], str]
"""Returns the title of a department or a "publisher/dataset", or else the name itself."""

ACTIONS = {
    "admit-department": N_("Admit %(what)s"),
    "suspend-department": N_("Suspend %(what)s"),
    "resume-department": N_("Reinstate %(what)s"),
    "retire-department": N_("Retire %(what)s permanently"),
    "rename-department": N_("Rename %(what)s to %(title)s"),
    "admit-node": N_("Admit another node of %(what)s"),
    "retire-node": N_("Retire a node permanently: %(what)s"),
    "replace-node": N_("Replace a node of %(what)s"),
    "change-voters": N_("Change the voters: %(what)s"),
    "revoke-key": N_("Revoke a record key: %(what)s"),
    "change-setting": N_("%(what)s: change to %(value)s"),
    "adopt-document": N_("Adopt the %(what)s"),
    "upgrade-rules": N_("Upgrade to rules version %(what)s"),
    "add-issuer": N_("Allow sign-in to My data at %(who)s with %(what)s"),
    "remove-issuer": N_("Disable sign-in with %(what)s"),
    "remove-co-approver": N_("Remove %(what)s as a co-approver of %(dataset)s"),
    "set-resident-number": N_("Declare the resident number: %(what)s"),
}
"""Descriptions of proposal actions."""

DOCUMENTS = {
    "calendar": N_("working-day calendar of %(who)s"),
    "vocabulary": N_("purposes and legal bases of %(who)s"),
}
"""Descriptions of the documents that proposals can adopt."""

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
    """Format a setting's value, with the unit in which its name ends."""
    if name.endswith("-ms"):
        return _.format_exact_duration(value)
    return _.format_number(value) + ("%" if name.endswith("-percent") else "")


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


def summarize_action(_: Language, proposal: Mapping[str, Any], title: TitleLookup = str) -> str:
    """Describe a proposal's action in one sentence, without a full stop."""
    action, previous = proposal["action"], proposal.get("previous")
    sentence = ACTIONS.get(action["action"])
    if sentence is None:  # a newer node's
        return str(action["action"])

    def localize(titled: Mapping[str, Any]) -> str:
        return _.select(to_translations(titled.get("translations", {})), titled["title"])

    def name_owner(key: str) -> str:
        owner = proposal.get("owners", {}).get(key)
        return f"{title(owner['department'])} ({key[:8]}…)" if owner else f"{key[:16]}…"

    match action:
        case {"cancel": True, "number": number}:
            return _("Cancel the upgrade to rules version %(what)s", what=number)
        case {"keep_access_log": True}:
            sentence = N_("Suspend %(what)s, but keep its access log in service")
        case {"abandon_evidence": True}:
            sentence = N_("Retire %(what)s permanently, and abandon its evidence")
    match action:
        case {"action": "rename-department", "department": name}:
            # Once it is closed, the current title may be this proposal's, or a later one's.
            known = title(name) if proposal.get("status") == "open" else name
            old_title = localize(previous) if previous else known
            return _(sentence, what=old_title, title=_.quote(localize(action)))
        case {"name": name, "value": value}:
            values = {"what": _describe_setting(_, name), "value": format_setting(_, name, value)}
            if previous and proposal["status"] != "open":
                old = format_setting(_, name, previous["value"])
                return _("%(what)s: change from %(old)s to %(value)s", old=old, **values)
            return _(sentence, **values)
        case {"dataset": name, "publisher": publisher, "department": department}:
            return _(sentence, what=title(department), dataset=title(f"{publisher}/{name}"))
        case {"portal": portal, "issuer": {"url": url}}:
            return _(sentence, who=title(portal), what=url)
        case {"kind": kind, "publisher": publisher}:
            what = _(DOCUMENTS[kind], who=title(publisher))
            if document := proposal.get("document"):
                what += _(": ") + _.quote(document["title"])
        case {"action": "admit-node" | "replace-node", "enrolment": enrolment}:
            what = title(enrolment["department"])
        case {"enrolment": titled} | {"resident_number": titled}:
            what = localize(titled)
        case {"joining": joining, "leaving": leaving}:
            joined = [f"+ {name_owner(key)}" for key in joining]
            what = ", ".join([*joined, *(f"− {name_owner(key)}" for key in leaving)])
        case {"node_id": key} | {"key": key}:
            what = name_owner(key)
        case {"department": name}:
            what = title(name)
        case _:
            what = action.get("url") or action["number"]
    return _(sentence, what=what)


def list_action_rows(
    _: Language, proposal: Mapping[str, Any], title: TitleLookup = str
) -> list[Row]:
    """Return every field of an action, with the values that it replaces or the rules it adds."""
    action, previous = proposal["action"], dict(proposal.get("previous", {}))
    captions = {"open": _("Until now"), "decided": _("Before")}
    caption = captions.get(proposal.get("status", "open"), _("When it was proposed"))

    def name_department(name: str) -> str:
        return name if title(name) == name else f"{title(name)} ({name})"

    def name_owner(key: str) -> str:
        owner = proposal.get("owners", {}).get(key)
        if owner is None:
            return key
        return f"{title(owner['department'])}{_(', ')}{_.quote(owner['label'])}{_(': ')}{key}"

    formats: dict[str, Callable[[Any], str]] = {
        "title": _.quote,
        "holder": _.quote,
        "kind": _.format_label,
        "name": lambda name: f"{_describe_setting(_, name)} ({name})",
        "value": partial(format_setting, _, action.get("name", "")),
        **dict.fromkeys(("publisher", "portal"), name_department),
        **dict.fromkeys(("node_id", "key", "joining", "leaving"), name_owner),
    }
    if action["action"] not in ("admit-department", "rename-department"):  # they give the title
        formats["department"] = name_department
    fields = {name: value for name, value in action.items() if name != "action"}
    old_document, added = previous.pop("document", None), []
    if document := proposal.get("document"):
        del fields["document"]
        added = list_document_rows(_, document, old_document, caption)
    elif action["action"] == "upgrade-rules" and not action["cancel"]:
        added = list_benefits(_, action["number"])
    describe = JsonDescriber(_, LABELS, formats).describe
    return compare(_, describe(fields), {caption: describe(fields | previous)}) + added


def _describe_setting(_: Language, name: str) -> str:
    return _(SETTINGS[name].meaning) if name in SETTINGS else name
