"""The registry that maps each record kind to its contract and body format.

All versions of a contract remain registered. Each applies from the rules version that introduced it
(`contracts.consortium`) until the next version of the same contract.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from contracts import (
    admin_events,
    catalogue,
    consents,
    consortium,
    dataset_lifecycle,
    emergencies,
    exchanges,
    governance,
    grant_lifecycle,
    grants,
    keys,
    policies,
    retention,
    shared_documents,
    subjects,
    usage_index,
    writes,
)
from contracts.refusals import Refusal
from contracts.state import Context, View
from ledger.codec import Decoder, Format
from ledger.errors import InvalidText, Malformed
from ledger.records import HEADER_BYTES_MAX, RecordHeader


@dataclass(frozen=True, slots=True)
class Contract:
    """The validation rules for one record kind.

    Attributes:
        body: Decoder for the record body. The latest format also decodes the bodies of earlier
            versions (`ledger.codec.Format`). A body that uses newer fields is refused under earlier
            rules.
        execute: Validates the body and updates the state, or returns a refusal.
        attachment_type: The required attachment: "document", "items" or None.
        while_suspended: Whether a suspended department may submit this kind, because it only ends
            something or settles an earlier exchange.
        for_access_log: Returns whether a body is needed to serve My data. A suspended department
            whose access log stays in service may submit such a record too.
        by_host: Whether the key held by a department's host may sign this kind.
        attempts_max: Maximum number of such records that one block evaluates per department, or
            None for kinds that are cheap to refuse.
        since: The rules version that introduced this version of the contract.
        previous: The version of the contract before that, or None.
    """

    body: Decoder[Any]
    execute: Callable[[Context, Any], Refusal | None]
    attachment_type: str | None
    while_suspended: bool = False
    by_host: bool = True
    attempts_max: int | None = None
    since: int = 1
    previous: Contract | None = None
    for_access_log: Callable[[View, Any], bool] | None = None


def _contract(
    body_type: type,
    execute: Callable[[Context, Any], Refusal | None],
    attachment_type: str | None = None,
    *,
    while_suspended: bool = False,
    for_access_log: Callable[[View, Any], bool] | None = None,
    by_host: bool = True,
    attempts_max: int | None = None,
) -> Contract:
    body: Decoder[Any] = Decoder(body_type, what=body_type.__name__, bytes_max=HEADER_BYTES_MAX)
    return Contract(
        body,
        execute,
        attachment_type,
        while_suspended,
        by_host,
        attempts_max,
        for_access_log=for_access_log,
    )


def _is_host_key(_view: View, body: keys.KeyAdd) -> bool:
    return body.host is not None


def _is_access_log_offer(_view: View, body: catalogue.DatasetOffer) -> bool:
    return body.name == catalogue.ACCESS_LOG_DATASET


def _has_only_portal_grants(view: View, body: Format) -> bool:
    for grant_id in list_grant_ids(body):
        grant = grants.get_grant(view, grant_id)
        if grant is None or not grants.is_portal_request(view, grant.consumer, grant.request):
            return False
    return True


def _approves_portal_request(view: View, body: grants.GrantApprove) -> bool:
    grant = grants.get_grant(view, body.grant_id)
    if grant is None:
        return False
    return grants.is_portal_request(view, grant.consumer, grant.latest_request)


CONTRACTS: Mapping[str, Contract] = {
    "consortium.propose": _contract(
        governance.Propose, governance.propose, by_host=False, attempts_max=governance.ATTEMPTS_MAX
    ),
    "consortium.ballot": _contract(
        governance.Ballot,
        governance.cast_ballot,
        by_host=False,
        attempts_max=governance.ATTEMPTS_MAX,
    ),
    "consortium.withdraw": _contract(governance.Withdraw, governance.withdraw, by_host=False),
    "key.add": _contract(keys.KeyAdd, keys.add, for_access_log=_is_host_key, by_host=False),
    "key.recover": _contract(keys.KeyRecover, keys.recover, while_suspended=True),
    "key.revoke": _contract(keys.KeyRevoke, keys.revoke, while_suspended=True, by_host=False),
    "node.supports": _contract(
        consortium.NodeSupports, consortium.announce_support, while_suspended=True, by_host=False
    ),
    "node.move": _contract(keys.NodeMove, keys.move_node, while_suspended=True, by_host=False),
    "node.admin-event": _contract(
        admin_events.AdminEvent, admin_events.record_event, while_suspended=True
    ),
    "document.publish": _contract(
        shared_documents.DocumentPublish, shared_documents.publish, "document"
    ),
    "dataset.publish": _contract(
        catalogue.DatasetOffer,
        dataset_lifecycle.publish,
        "document",
        for_access_log=_is_access_log_offer,
    ),
    "dataset.change": _contract(catalogue.DatasetOffer, dataset_lifecycle.change, "document"),
    "dataset.withdraw": _contract(
        catalogue.DatasetWithdraw, dataset_lifecycle.withdraw, while_suspended=True
    ),
    "grant.request": _contract(grants.GrantRequest, grant_lifecycle.request),
    "grant.amend": _contract(grants.GrantAmend, grant_lifecycle.amend),
    "grant.accept": _contract(grants.GrantAccept, grant_lifecycle.accept),
    "grant.ask": _contract(grants.GrantReply, grant_lifecycle.ask),
    "grant.answer": _contract(grants.GrantReply, grant_lifecycle.answer),
    "grant.approve": _contract(
        grants.GrantApprove, grant_lifecycle.approve, for_access_log=_approves_portal_request
    ),
    "grant.refuse": _contract(grants.GrantReply, grant_lifecycle.refuse, while_suspended=True),
    "grant.retract": _contract(grants.GrantReply, grant_lifecycle.retract, while_suspended=True),
    "grant.suspend": _contract(grants.GrantDecision, grant_lifecycle.suspend, while_suspended=True),
    "grant.resume": _contract(
        grants.GrantDecision, grant_lifecycle.resume, for_access_log=_has_only_portal_grants
    ),
    "grant.revoke": _contract(grants.GrantDecision, grant_lifecycle.revoke, while_suspended=True),
    "grant.withdraw": _contract(
        grants.GrantDecision, grant_lifecycle.withdraw, while_suspended=True
    ),
    "grant.defer": _contract(grants.GrantDefer, grant_lifecycle.defer),
    "grant.permit": _contract(policies.GrantPermit, policies.permit),
    "grant.forbid": _contract(policies.GrantForbid, policies.forbid),
    "consent.give": _contract(consents.ConsentGive, consents.give),
    "consent.withdraw": _contract(
        consents.ConsentWithdraw, consents.withdraw, while_suspended=True
    ),
    "policy.publish": _contract(policies.PolicyPublish, policies.publish, "document"),
    "policy.withdraw": _contract(policies.PolicyWithdraw, policies.withdraw),
    "emergency.start": _contract(emergencies.EmergencyStart, emergencies.start),
    "emergency.confirm": _contract(emergencies.EmergencyConfirm, emergencies.confirm),
    "emergency.review": _contract(emergencies.EmergencyReview, emergencies.review),
    "subjects.key": _contract(
        subjects.SubjectsKey, subjects.begin_epoch, for_access_log=_has_only_portal_grants
    ),
    "subjects.index": _contract(
        usage_index.SubjectsIndex, usage_index.publish, while_suspended=True
    ),
    "subjects.recount": _contract(usage_index.SubjectsRecount, usage_index.recount),
    "retention.expire": _contract(
        retention.RetentionExpire, retention.expire, while_suspended=True
    ),
    "retention.hold": _contract(grants.GrantDecision, retention.hold, while_suspended=True),
    "retention.release": _contract(grants.GrantDecision, retention.release, while_suspended=True),
    "retention.destroyed": _contract(
        retention.RetentionDestroyed, retention.record_destruction, while_suspended=True
    ),
    "exchange.receipts": _contract(
        exchanges.Receipts,
        exchanges.record_receipts,
        "items",
        for_access_log=_has_only_portal_grants,
    ),
    "exchange.acknowledgements": _contract(
        exchanges.Acknowledgements, exchanges.record_acknowledgements, "items", while_suspended=True
    ),
    "exchange.denials": _contract(
        exchanges.Denials, exchanges.record_denials, "items", while_suspended=True
    ),
    "exchange.voids": _contract(
        exchanges.Voids, exchanges.record_voids, "items", while_suspended=True
    ),
    "write.request": _contract(writes.WriteRequest, writes.record_request),
    "write.outcome": _contract(writes.WriteOutcome, writes.record_outcome, while_suspended=True),
}
"""The latest contract for each record kind."""


def decode_body(header: RecordHeader) -> Any:
    """Decode a record's body in the format of its kind.

    Raises:
        KeyError: The kind is unknown.
        Malformed: The body is not in that format. Neither happens for a record on the ledger.
    """
    return CONTRACTS[header.kind].body.decode(bytes(header.body))


def find_body_text_error(header: RecordHeader) -> str | None:
    """Name the field of a new record's body that violates the string rules, or return None."""
    try:
        decode_body(header)
    except Malformed as error:  # other faults are left to the state machine
        return error.why if isinstance(error, InvalidText) else None
    return None


def list_grant_ids(body: Format) -> list[bytes]:
    """List the grants that a record body refers to, directly or in its lines."""
    if isinstance(body, writes.WriteOutcome):
        return [body.request.grant_id]
    parts = getattr(body, "lines", (body,))
    grant_ids = (getattr(part, "grant_id", None) for part in parts)
    return [grant_id for grant_id in grant_ids if grant_id is not None]
