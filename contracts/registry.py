"""The contract for each kind of record, and the format of the kind's body.

Every version of a contract stays here. Each is in force since a number of the rules
(`contracts.consortium`), until the next version of the same contract.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from contracts import (
    admin_events,
    catalogue,
    consortium,
    dataset_lifecycle,
    emergencies,
    exchanges,
    governance,
    grant_lifecycle,
    grants,
    inquiries,
    keys,
    policies,
    shared_documents,
    subjects,
    usage_index,
)
from contracts.refusals import Refusal
from contracts.state import Context
from ledger.codec import Decoder
from ledger.records import HEADER_BYTES_MAX


@dataclass(frozen=True, slots=True)
class Contract:
    """The rules of one kind of record.

    attaches: the attachment that its record must have: "document", "items" or None.
    while_suspended: True if a suspended department may use it, because it ends something or settles
    an earlier exchange. by_host: True if the key of a department's host may sign it. tries_max:
    limit of the records that a block judges for a department, None for kinds that cost little to
    refuse. since: the rules that brought this version. before: the version until then, None if
    there is none. The newest format also reads the bodies of earlier versions
    (`ledger.codec.Format`). Under earlier rules, a body with newer parts is refused.
    """

    body: Decoder[Any]
    judge: Callable[[Context, Any], Refusal | None]
    attaches: str | None
    while_suspended: bool = False
    by_host: bool = True
    tries_max: int | None = None
    since: int = 1
    before: "Contract | None" = None


def _contract(
    form: type,
    judge: Callable[[Context, Any], Refusal | None],
    attaches: str | None = None,
    *,
    while_suspended: bool = False,
    by_host: bool = True,
    tries_max: int | None = None,
) -> Contract:
    body: Decoder[Any] = Decoder(form, what=form.__name__, bytes_max=HEADER_BYTES_MAX)
    return Contract(body, judge, attaches, while_suspended, by_host, tries_max)


CONTRACTS: Mapping[str, Contract] = {
    "consortium.propose": _contract(
        governance.Propose, governance.propose, by_host=False, tries_max=governance.TRIES_MAX
    ),
    "consortium.ballot": _contract(
        governance.Ballot, governance.ballot, by_host=False, tries_max=governance.TRIES_MAX
    ),
    "consortium.withdraw": _contract(governance.Withdraw, governance.withdraw, by_host=False),
    "key.add": _contract(keys.KeyAdd, keys.add, by_host=False),
    "key.recover": _contract(keys.KeyRecover, keys.recover, while_suspended=True),
    "key.revoke": _contract(keys.KeyRevoke, keys.revoke, while_suspended=True, by_host=False),
    "node.supports": _contract(
        consortium.NodeSupports, consortium.supports, while_suspended=True, by_host=False
    ),
    "node.move": _contract(keys.NodeMove, keys.move, while_suspended=True, by_host=False),
    "node.act": _contract(admin_events.AdminEvent, admin_events.note, while_suspended=True),
    "document.publish": _contract(
        shared_documents.DocumentPublish, shared_documents.publish, "document"
    ),
    "dataset.publish": _contract(catalogue.DatasetOffer, dataset_lifecycle.publish, "document"),
    "dataset.change": _contract(catalogue.DatasetOffer, dataset_lifecycle.change, "document"),
    "dataset.withdraw": _contract(
        catalogue.DatasetWithdraw, dataset_lifecycle.withdraw, while_suspended=True
    ),
    "grant.request": _contract(grants.GrantRequest, grant_lifecycle.request),
    "grant.amend": _contract(grants.GrantAmend, grant_lifecycle.amend),
    "grant.accept": _contract(grants.GrantAccept, grant_lifecycle.accept),
    "grant.ask": _contract(grants.GrantReply, grant_lifecycle.ask),
    "grant.answer": _contract(grants.GrantReply, grant_lifecycle.answer),
    "grant.approve": _contract(grants.GrantApprove, grant_lifecycle.approve),
    "grant.refuse": _contract(grants.GrantReply, grant_lifecycle.refuse, while_suspended=True),
    "grant.retract": _contract(grants.GrantReply, grant_lifecycle.retract, while_suspended=True),
    "grant.suspend": _contract(grants.GrantDecision, grant_lifecycle.suspend, while_suspended=True),
    "grant.resume": _contract(grants.GrantDecision, grant_lifecycle.resume),
    "grant.revoke": _contract(grants.GrantDecision, grant_lifecycle.revoke, while_suspended=True),
    "grant.withdraw": _contract(
        grants.GrantDecision, grant_lifecycle.withdraw, while_suspended=True
    ),
    "grant.defer": _contract(grants.GrantDefer, grant_lifecycle.defer),
    "grant.permit": _contract(policies.GrantPermit, policies.permit),
    "grant.forbid": _contract(policies.GrantForbid, policies.forbid),
    "policy.publish": _contract(policies.PolicyPublish, policies.publish, "document"),
    "policy.withdraw": _contract(policies.PolicyWithdraw, policies.withdraw),
    "emergency.start": _contract(emergencies.EmergencyStart, emergencies.start),
    "emergency.confirm": _contract(emergencies.EmergencyConfirm, emergencies.confirm),
    "emergency.review": _contract(emergencies.EmergencyReview, emergencies.review),
    "question.ask": _contract(inquiries.QuestionAsk, inquiries.ask),
    "question.answer": _contract(inquiries.QuestionAnswer, inquiries.answer, while_suspended=True),
    "subjects.key": _contract(subjects.SubjectsKey, subjects.begin_epoch),
    "subjects.index": _contract(
        usage_index.SubjectsIndex, usage_index.publish, while_suspended=True
    ),
    "subjects.recount": _contract(usage_index.SubjectsRecount, usage_index.recount),
    "exchange.receipts": _contract(exchanges.Receipts, exchanges.receipts, "items"),
    "exchange.acknowledgements": _contract(
        exchanges.Acknowledgements, exchanges.acknowledgements, "items", while_suspended=True
    ),
    "exchange.denials": _contract(
        exchanges.Denials, exchanges.denials, "items", while_suspended=True
    ),
    "exchange.voids": _contract(exchanges.Voids, exchanges.voids, "items", while_suspended=True),
}
"""The newest contract of each kind."""
