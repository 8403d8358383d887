"""Describes records: as one plain sentence for people, and as JSON for the API.

A sentence claims no more than its record. A receipt, for example, does not show that data was
released, and is only the provider's statement that the consumer asked. Departments and datasets
appear under their current titles, which are not signed.
"""

from collections.abc import Callable
from typing import Any

from common.i18n import N_, Language
from contracts.catalogue import get_dataset
from contracts.exchanges import DenialLine, ReceiptLine, SummaryLine
from contracts.governance import Propose, get_proposal
from contracts.grants import Grant, get_grant
from node.replication.storage.ledger_view import LedgerView, StoredRecord
from node.web.handlers.consortium import action_to_json, summarize_proposal
from node.web.handlers.grant_descriptions import get_department_title
from node.web.handlers.proposal_history import find_closing_record
from node.web.handlers.schemas.sharing import RecordView
from node.web.handlers.scope import list_datasets, may_see_grant
from node.web.handlers.serializers import to_jsonable
from node.web.tokens import Token

SENTENCES = {
    "consortium.propose": N_("%(by)s proposed: %(proposal)s."),
    "consortium.ballot": N_("%(by)s voted for the proposal: %(proposal)s."),
    "consortium.ballot/against": N_("%(by)s voted against the proposal: %(proposal)s."),
    "consortium.withdraw": N_("%(by)s withdrew its proposal: %(proposal)s."),
    "key.add": N_("%(by)s added a signing key."),
    "key.recover": N_("%(by)s submitted a key recovery for %(other)s."),
    "key.revoke": N_("%(by)s revoked a signing key."),
    "node.supports": N_("%(by)s announced the rules version that its node supports."),
    "node.move": N_("%(by)s changed the address of a node."),
    "node.admin-event": N_("%(by)s logged an administrative event."),
    "node.admin-event/signed-in": N_("A user of %(by)s signed in to the console."),
    "node.admin-event/node-changed": N_("%(by)s logged a change at its node."),
    "node.admin-event/token-ended": N_("%(by)s revoked or rotated a token."),
    "node.admin-event/exchanges-shown": N_("A user of %(by)s viewed details of exchanges."),
    "node.admin-event/exchanges-searched": N_("A user of %(by)s searched its exchanges."),
    "node.admin-event/openings-shown": N_("A user of %(by)s opened receipts."),
    "node.admin-event/queries-shown": N_("A user of %(by)s viewed whom receipts are about."),
    "node.admin-event/subject-shown": N_("A user of %(by)s viewed one person’s access log."),
    "node.admin-event/consents-shown": N_("A user of %(by)s viewed one person’s consents."),
    "document.publish": N_("%(by)s submitted a vocabulary for adoption."),
    "document.publish/calendar": N_("%(by)s submitted a calendar for adoption."),
    "dataset.publish": N_("%(by)s published the dataset %(what)s."),
    "dataset.change": N_("%(by)s changed the dataset %(what)s."),
    "dataset.withdraw": N_("%(by)s withdrew the dataset %(what)s."),
    "grant.request": N_("%(by)s requested access to %(what)s."),
    "grant.amend": N_("%(by)s requested an amendment of its grant for %(what)s."),
    "grant.accept": N_("%(by)s started the review of the request by %(who)s for %(what)s."),
    "grant.ask": N_("%(by)s asked a question about the request by %(who)s for %(what)s."),
    "grant.answer": N_("%(by)s replied to a question about its request for %(what)s."),
    "grant.approve": N_("%(by)s approved the request by %(who)s for %(what)s."),
    "grant.approve/amendment": N_("%(by)s approved an amendment by %(who)s for %(what)s."),
    "grant.approve/part": N_("%(by)s approved part of the request by %(who)s for %(what)s."),
    "grant.approve/part-amendment": N_(
        "%(by)s approved part of an amendment by %(who)s for %(what)s."
    ),
    "grant.refuse": N_("%(by)s refused the request by %(who)s for %(what)s."),
    "grant.refuse/amendment": N_("%(by)s refused an amendment by %(who)s for %(what)s."),
    "grant.retract": N_("%(by)s withdrew its request for %(what)s."),
    "grant.retract/amendment": N_("%(by)s withdrew its amendment for %(what)s."),
    "grant.suspend": N_("%(by)s suspended the grant to %(who)s for %(what)s."),
    "grant.resume": N_("%(by)s resumed the grant to %(who)s for %(what)s."),
    "grant.revoke": N_("%(by)s revoked the grant to %(who)s for %(what)s."),
    "grant.withdraw": N_("%(by)s withdrew from its grant for %(what)s."),
    "grant.defer": N_(
        "%(by)s changed the date of disclosure for the grant to %(who)s for %(what)s."
    ),
    "grant.permit": N_("%(by)s’s policy approved the request by %(who)s for %(what)s."),
    "grant.permit/amendment": N_("%(by)s’s policy approved an amendment by %(who)s for %(what)s."),
    "grant.forbid": N_("%(by)s’s policy refused the request by %(who)s for %(what)s."),
    "grant.forbid/amendment": N_("%(by)s’s policy refused an amendment by %(who)s for %(what)s."),
    "consent.give": N_("%(by)s states that a person consented to lookups by %(who)s in %(what)s."),
    "consent.withdraw": N_("%(by)s states that a consent was withdrawn."),
    "policy.publish": N_("%(by)s published an approval policy for %(what)s."),
    "policy.withdraw": N_("%(by)s withdrew its approval policy for %(what)s."),
    "emergency.start": N_("%(by)s declared an emergency and requested access to %(what)s."),
    "emergency.confirm": N_("%(by)s confirmed the emergency access by %(who)s to %(what)s."),
    "emergency.review": N_("%(by)s ruled the emergency access by %(who)s to %(what)s justified."),
    "emergency.review/unjustified": N_(
        "%(by)s ruled the emergency access by %(who)s to %(what)s unjustified."
    ),
    "subjects.key": N_(
        "%(by)s registered a pseudonymization key for the grant to %(who)s for %(what)s."
    ),
    "subjects.index": N_("%(by)s published the index for residents’ access logs."),
    "subjects.recount": N_("%(by)s recorded its recount of the access log index of %(other)s."),
    "retention.expire": N_("%(by)s ended the retention of old receipts of %(who)s for %(what)s."),
    "retention.hold": N_("%(by)s placed a legal hold on the receipts of %(who)s for %(what)s."),
    "retention.release": N_(
        "%(by)s released its legal hold on the receipts of %(who)s for %(what)s."
    ),
    "retention.destroyed": N_(
        "%(by)s stated that a node has destroyed its expired details of exchanges."
    ),
    "exchange.receipts": N_("%(by)s states that it accepted %(requests)s %(grants)s."),
    "exchange.acknowledgements": N_("%(by)s acknowledged %(requests)s %(grants)s."),
    "exchange.denials": N_(
        "%(by)s states that it denied or could not serve %(requests)s %(grants)s."
    ),
    "exchange.voids": N_("%(by)s states that delivery failed for %(requests)s %(grants)s."),
    "write.request": N_("%(by)s states that %(who)s requested a write to %(what)s."),
    "write.outcome": N_(
        "%(by)s states that a write by %(who)s to %(what)s has an unknown outcome."
    ),
    "write.outcome/completed": N_(
        "%(by)s states that a write by %(who)s to %(what)s was completed."
    ),
    "write.outcome/rejected": N_("%(by)s states that a write by %(who)s to %(what)s was rejected."),
}
"""The sentence for each record kind. A key "kind/variant" takes precedence (see `VARIANTS`).

Placeholders: `by` is the author, `who` the grant's consumer, `what` the dataset, and `other` the
department that the body names. A batch has its number of `requests`, and its `grants`.
"""

BALLOT_EFFECTS = {
    "decided": N_("%(sentence)s With this vote, it was adopted."),
    "rejected": N_("%(sentence)s With this vote, it was rejected."),
    "open": N_("%(sentence)s This vote did not decide it."),
}
"""What follows a ballot's sentence, by the status that it left the proposal in."""


def _classify_decision(body: Any) -> str:
    is_partial = getattr(body, "part", None) is not None
    if body.version > 1:
        return "part-amendment" if is_partial else "amendment"
    return "part" if is_partial else ""


def _classify_event(body: Any) -> str:
    is_search = body.act == "exchanges-shown" and not body.about  # it may have found nothing
    return "exchanges-searched" if is_search else str(body.act)


VARIANTS: dict[str, Callable[[Any], str]] = {
    "consortium.ballot": lambda body: "" if body.approves else "against",
    "node.admin-event": _classify_event,
    "document.publish": lambda body: body.kind,
    **dict.fromkeys(
        ("grant.approve", "grant.refuse", "grant.retract", "grant.permit", "grant.forbid"),
        _classify_decision,
    ),
    "emergency.review": lambda body: body.verdict,
    "write.outcome": lambda body: body.outcome,
}
"""Selects a variant of the sentence, for the kinds whose meaning depends on their body."""


class RecordDescriber:
    """Describes the records that a token may see, without naming grants that it may not. Blocks."""

    def __init__(
        self, view: LedgerView, token: Token, department: str, language: Language | None = None
    ) -> None:
        """Describe records for a token of `department`, by default in English."""
        self._view = view
        self._token = token
        self._department = department
        self._language = language or Language("en")

    def summarize(self, record: StoredRecord) -> str:
        """Return a record's sentence, with the current titles of departments and datasets."""
        _, kind, body = self._language, record.header.kind, record.body
        values = {"by": self._title(record.header.department)}
        if other := getattr(body, "department", None) or getattr(body, "provider", None):
            values["other"] = self._title(other)
        proposal = None
        if kind.startswith("consortium."):
            proposal = get_proposal(self._view, getattr(body, "proposal_id", record.record_id))
            action = getattr(body, "action", proposal and proposal.action)
            values["proposal"] = summarize_proposal(self._view, _, action) if action else "?"
        elif hasattr(body, "lines"):
            values |= self._describe_batch(record)
        elif record.grant_ids:
            grant = get_grant(self._view, record.grant_ids[0])
            # Only an edited store lacks the grant. The page must open, so that its seal can fail.
            values |= self._describe_grant(grant) if grant else {"who": "?", "what": "?"}
        elif datasets := list_datasets(self._view, record.header.department, body):
            values["what"] = self._dataset_title(datasets[0])
        variant = VARIANTS[kind](body) if kind in VARIANTS else ""
        sentence = _(SENTENCES.get(f"{kind}/{variant}", SENTENCES[kind]), **values)
        if proposal is None or kind == "consortium.withdraw":
            return sentence
        is_in_block = proposal.decided_height == record.height
        if is_in_block and find_closing_record(self._view, proposal) == record.record_id:
            return _(BALLOT_EFFECTS[proposal.status], sentence=sentence)
        is_ballot = kind == "consortium.ballot"
        return _(BALLOT_EFFECTS["open"], sentence=sentence) if is_ballot else sentence

    def serialize(self, record: StoredRecord) -> RecordView:
        """Convert a record to its response schema, without `raw`."""
        header, body = record.header, to_jsonable(record.body)
        if isinstance(record.body, Propose):
            body["action"] = action_to_json(record.body.action)  # adds the action's name
        return RecordView(
            record_id=record.record_id.hex(),
            leaf_index=record.leaf_index,
            height=record.height,
            kind=header.kind,
            summary=self.summarize(record),
            department=header.department,
            actor=header.actor,
            key=header.key.hex(),
            signature=record.signed.signature.hex(),
            created_ms=header.created_ms,
            valid_until_ms=header.valid_until_ms,
            body=body,
            attached=to_jsonable(header.attached),
        )

    def find_grant(self, record: StoredRecord, grant_id: bytes) -> Grant | None:
        """Return a grant that a record names, or None if it is unknown or hidden from the token.

        Any member can record a denial under any grant ID. Like the contracts, this attributes only
        the provider's denials to the grant.
        """
        grant = get_grant(self._view, grant_id)
        if grant is None or not may_see_grant(self._token, self._department, grant):
            return None
        is_by_provider = record.header.department == grant.request.provider
        return grant if is_by_provider or record.header.kind != "exchange.denials" else None

    def list_visible_lines(self, record: StoredRecord) -> list[ReceiptLine | SummaryLine]:
        """Return the lines of a batch, such as `exchange.receipts`, that the token may see."""
        if not self._token.is_restricted:
            return list(record.body.lines)
        return [line for line in record.body.lines if self.find_grant(record, line.grant_id)]

    def _describe_batch(self, record: StoredRecord) -> dict[str, str]:
        _, ngettext = self._language, self._language.translations.ngettext
        lines = self.list_visible_lines(record)
        count = sum(line.requests if isinstance(line, DenialLine) else line.count for line in lines)
        if len(lines) != 1:
            grants = _("under %(count)s grants", count=len(lines))
        elif grant := self.find_grant(record, lines[0].grant_id):
            is_own = grant.consumer == record.header.department
            pattern = N_("for %(what)s") if is_own else N_("by %(who)s for %(what)s")
            grants = _(pattern, **self._describe_grant(grant))
        else:
            grants = _("under an unknown grant")
        requests = ngettext("%(count)s data request", "%(count)s data requests", count)
        return {"requests": requests % {"count": f"{count:,}"}, "grants": grants}

    def _describe_grant(self, grant: Grant) -> dict[str, str]:
        what = self._dataset_title(grant.request.dataset_name)
        return {"who": self._title(grant.consumer), "what": what}

    def _title(self, department: str) -> str:
        return get_department_title(self._view, department, self._language)

    def _dataset_title(self, name: str) -> str:
        dataset = get_dataset(self._view, *name.split("/"))
        title = name if dataset is None else self._language.localize(dataset)
        return self._language.quote(title)
