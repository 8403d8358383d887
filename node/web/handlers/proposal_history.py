"""Finds what the state does not store about a proposal: what it replaced, and how it ended.

The state has only the current titles and settings. Only proposals change them, so their earlier
values follow from the first genesis and the adopted proposals, in the order of their adoption.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import cached_property
from typing import Any

from contracts.calendars import DEFAULT_CALENDAR, parse_calendar
from contracts.consortium import SETTINGS
from contracts.governance import Proposal, is_open
from contracts.membership import (
    Action,
    AddIssuer,
    AdmitDepartment,
    AdoptDocument,
    ChangeSetting,
    RemoveIssuer,
    RenameDepartment,
    RetireDepartment,
    SetResidentNumber,
)
from contracts.vocabularies import DEFAULT_TERMS, Term, Vocabulary, parse_vocabulary
from ledger.genesis import EnrolledDepartment, GenesisFile, open_enrolment
from node.replication.storage.ledger_view import LedgerView
from node.web.handlers.serializers import to_jsonable

DEFAULT_DOCUMENTS = {
    "calendar": DEFAULT_CALENDAR,
    "vocabulary": Vocabulary(
        "W3C Data Privacy Vocabulary",
        tuple(Term(name, None, "") for name in DEFAULT_TERMS.purposes),
        tuple(Term(name, None, "") for name in DEFAULT_TERMS.legal_bases),
    ),
}
"""What applies until the consortium adopts a document."""

_Subject = tuple[str, str]
"""A value that proposals can replace, such as ("setting", "voters-min")."""

_Position = tuple[int, int]
"""A block's height, and a leaf index in it. The index is 0 where the order does not matter."""


def find_closing_record(view: LedgerView, proposal: Proposal) -> bytes | None:
    """Return the ID of the record that closed a proposal, or None if none has. Blocks."""
    block = None if proposal.status == "open" else view.find_block(proposal.decided_height)
    if block is None:
        return None
    # A closed proposal refuses all records about it, so the last one has closed it.
    kinds = ("consortium.ballot", "consortium.withdraw")
    for record in view.iter_records(
        block.record_leaves, kinds=kinds, containing=proposal.proposal_id, reverse=True
    ):
        if record.body.proposal_id == proposal.proposal_id:
            return record.record_id
    return proposal.proposal_id


def read_document(view: LedgerView, action: Action) -> dict[str, Any] | None:
    """Return the document that an action adopts as JSON, if this node has it. Blocks."""
    if not isinstance(action, AdoptDocument) or not (data := view.find_document(action.document)):
        return None
    parse = parse_calendar if action.kind == "calendar" else parse_vocabulary
    content: dict[str, Any] = to_jsonable(parse(data))
    return content


class ProposalHistory:
    """The values that proposals have replaced. It reads the proposals once, on demand. Blocks."""

    def __init__(self, view: LedgerView, genesis: GenesisFile) -> None:
        self._view = view
        self._genesis = genesis.lineage[0].genesis

    def find_previous(self, proposal: Proposal, *, time_ms: int) -> dict[str, Any]:
        """Return what a proposal replaces, as `ProposalView.previous` describes it."""
        subject = _get_subject(proposal.action)
        if subject is None:
            return {}
        changes = self._changes.get(subject, [])
        count = len(changes)
        if not is_open(proposal, time_ms=time_ms):
            count = bisect_left(changes, self._locate(proposal), key=lambda each: each[0])
        match changes[count - 1][1] if count else None:
            case RenameDepartment() | EnrolledDepartment() as titled:
                return {"title": titled.title, "translations": dict(titled.translations)}
            case ChangeSetting(value=value):
                return {"value": value}
            case SetResidentNumber() | AddIssuer() as action:
                fields: dict[str, Any] = to_jsonable(action)
                return fields
            case AdoptDocument() as action:
                content = read_document(self._view, action)
                return {"document": content} if content else {}
        if subject[0] == "document":
            return {"document": to_jsonable(DEFAULT_DOCUMENTS[subject[1]])}
        return {}

    @cached_property
    def _proposals(self) -> list[Proposal]:
        return list(self._view.proposals())

    @cached_property
    def _count_by_height(self) -> Counter[int]:
        return Counter(map(_get_height, self._proposals))

    def _locate(self, proposal: Proposal) -> _Position:
        height, is_adopted = _get_height(proposal), proposal.status == "decided"
        if self._count_by_height[height] == 1:
            return height, 0
        record_id = find_closing_record(self._view, proposal) if is_adopted else None
        record = self._view.find_record(record_id or proposal.proposal_id)
        return height, 0 if record is None else record.leaf_index

    @cached_property
    def _changes(self) -> dict[_Subject, list[tuple[_Position, object]]]:
        """Each subject's values in order: the action or enrolment that set it, or None."""
        changes = defaultdict[_Subject, list[tuple[_Position, object]]](list)
        for subject, value in self._iter_initial_values():
            changes[subject].append(((0, 0), value))
        adopted = (each for each in self._proposals if each.status == "decided")
        located = ((self._locate(each), each.action) for each in adopted)
        for position, action in sorted(located, key=lambda each: each[0]):
            if isinstance(action, AdmitDepartment):
                admitted = open_enrolment(action.enrolment).enrolment.department
                changes["title", admitted.department].append((position, admitted))
            elif isinstance(action, RetireDepartment):  # a portal's issuers end with it
                for values in changes.values():
                    if getattr(values[-1][1], "portal", None) == action.department:
                        values.append((position, None))
            elif changed := _get_subject(action):
                changes[changed].append((position, action))
        return changes

    def _iter_initial_values(self) -> Iterator[tuple[_Subject, object]]:
        genesis = self._genesis
        overrides = {each.name: each.value for each in genesis.settings}
        for name, rule in SETTINGS.items():
            yield ("setting", name), ChangeSetting(name, overrides.get(name, rule.default))
        for founder in genesis.departments:
            yield ("title", founder.department), founder
        if genesis.resident_number is not None:
            yield ("resident-number", ""), SetResidentNumber(genesis.resident_number)


def _get_height(proposal: Proposal) -> int:
    """Return where a proposal was adopted, or else where it was proposed."""
    return proposal.decided_height if proposal.status == "decided" else proposal.opened_height


def _get_subject(action: Action) -> _Subject | None:
    match action:
        case RenameDepartment():
            return "title", action.department
        case ChangeSetting():
            return "setting", action.name
        case AdoptDocument():
            return "document", action.kind
        case SetResidentNumber():
            return "resident-number", ""
        case AddIssuer():
            return "issuer", action.issuer.url
        case RemoveIssuer():
            return "issuer", action.url
    return None
