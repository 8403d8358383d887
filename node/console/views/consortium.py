"""The consortium: its members, its proposals, and this department's vote on them."""

from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import Any

from anyio.to_thread import run_sync

from contracts.consortium import SETTINGS
from contracts.governance import Proposal, is_open, open_proposals, proposal
from contracts.state import PROPOSALS_LIST
from ledger import store_keys
from node.console.i18n import N_, Translator
from node.console.page_context import PageContext, PageResponse, WebPage
from node.errors import LocalizedText
from node.http.authorization import whole_id
from node.http.pagination import snapshot_of
from node.http.problems import Problem
from node.http.routes.consortium import cast_ballot, consortium, proposal_view
from node.http.schemas.consortium import MemberView, ProposalView, VoteBody
from node.http.submit import WriteOptions
from node.storage.leveldb import StateView

DECIDED_MAX = 10
"""Proposals that are shown after their decision, the newest first."""

ACTIONS = {
    "admit-department": N_("Admit %(what)s"),
    "suspend-department": N_("Suspend %(what)s"),
    "resume-department": N_("End the suspension of %(what)s"),
    "retire-department": N_("Retire %(what)s for good"),
    "admit-node": N_("Admit another node of %(what)s"),
    "retire-node": N_("Retire a node for good: %(what)s"),
    "replace-node": N_("Replace a node of %(what)s"),
    "change-voters": N_("Change who votes: %(what)s"),
    "revoke-key": N_("Revoke a record key: %(what)s"),
    "change-setting": N_("%(what)s: %(value)s from now on"),
    "adopt-document": N_("Adopt the %(what)s"),
    "raise-rules": N_("Use version %(what)s of the ledger’s rules"),
    "name-issuer": N_("Let people sign in with %(what)s to see the uses of their data"),
    "end-issuer": N_("Let nobody sign in with %(what)s any more"),
}
"""Sentences for the actions of proposals."""

DOCUMENTS = {
    "calendar": N_("working days of %(who)s"),
    "vocabulary": N_("purposes and legal bases of %(who)s"),
}
"""Documents that proposals adopt."""

STATUSES = {
    "decided": N_("decided"),
    "rejected": N_("rejected"),
    "withdrawn": N_("withdrawn"),
    "expired": N_("expired"),
    "active": N_("active"),
    "suspended": N_("suspended"),
    "retired": N_("retired"),
}

ROLES = {
    "voter": N_("votes"),
    "joining": N_("will vote"),
    "leaving": N_("votes until the change is done"),
    "learner": N_("has no vote"),
}
"""Roles of nodes."""


def amount(words: Translator, name: str, value: int) -> str:
    """Write the value of a setting. Those whose name ends so are in milliseconds."""
    return words.span(value) if name.endswith("-ms") else words.number(value)


class Titles:
    """Titles of departments, also by a node or a record key of theirs."""

    def __init__(self, departments: Iterable[MemberView]) -> None:
        self._titles: dict[str, str] = {}
        for each in departments:
            names = (each.department, *each.record_keys, *(node.node_id for node in each.nodes))
            self._titles |= dict.fromkeys(names, each.title or each.department)

    def of(self, name: str) -> str:
        """Return the title for a department, a node or a record key, with the id's beginning."""
        title = self._titles.get(name, name[:16])
        return f"{title} ({name[:8]}…)" if len(name) == 64 else title

    def about(self, action: Mapping[str, Any]) -> str:
        """Return what a proposal's action is about."""
        match action:
            case {"enrolment": {"title": title, "department": name}}:
                return str(title or self.of(name))
            case {"joining": joining, "leaving": leaving}:
                joined = [f"+ {self.of(each)}" for each in joining]
                return ", ".join([*joined, *(f"− {self.of(each)}" for each in leaving)])
            case {"holders": holders}:
                return ", ".join(map(self.of, holders))
            case {"issuer": {"url": url}} | {"url": url}:
                return str(url)
        name = next(
            action[each] for each in ("department", "node_id", "key", "number") if each in action
        )
        return self.of(str(name))

    def deed(self, words: Translator, action: Mapping[str, Any]) -> str:
        """Return what a proposal wants to be done, in a sentence."""
        sentence = ACTIONS[action["action"]]
        match action:
            case {"calls_off": True, "number": number}:
                return words(N_("Call off version %(what)s of the ledger’s rules"), what=number)
            case {"name": name, "value": value}:
                what = words(SETTINGS[name].meaning) if name in SETTINGS else name
                return words(sentence, what=what, value=amount(words, name, value))
            case {"kind": kind, "publisher": publisher}:
                return words(sentence, what=words(DOCUMENTS[kind], who=self.of(publisher)))
        return words(sentence, what=self.about(action))


def _page(visit: PageContext, refused: Problem | None = None) -> PageResponse:
    known = consortium(visit.service, visit.token)
    titles = Titles(known.departments)
    now_ms = visit.service.node.ledger_clock.now_ms()
    with snapshot_of(visit.service) as view:
        to_decide = [
            proposal_view(view, each, time_ms=now_ms)
            for member in known.departments
            for each in open_proposals(view, member.department, time_ms=now_ms)
        ]
        past = [
            proposal_view(view, each, time_ms=now_ms)
            for each in islice(_past(view, now_ms), DECIDED_MAX)
        ]
    to_decide.sort(key=lambda each: -each.opened_height)

    def deed(proposal: ProposalView) -> str:
        return titles.deed(visit.words, proposal.action)

    return visit.show(
        "consortium.html",
        status=200 if refused is None else 409,
        refused=refused,
        known=known,
        open=to_decide,
        past=past,
        own=visit.service.author.department,
        deed=deed,
        amount=partial(amount, visit.words),
        statuses=STATUSES,
        roles=ROLES,
    )


def _past(view: StateView, now_ms: int) -> Iterator[Proposal]:
    """Yield the proposals that take no more ballots, the newest first."""
    prefix = store_keys.LIST_ITEM + store_keys.place_of(PROPOSALS_LIST)
    for _, proposal_id in view.reader.scan(prefix, prefix + b"\xff" * 8, reverse=True):
        known = proposal(view, proposal_id)
        if known is not None and not is_open(known, time_ms=now_ms):
            yield known


async def _vote(visit: PageContext) -> PageResponse:
    """Cast this department's ballot, and return to the proposal."""
    if visit.sent:
        proposal_id = str(visit.typed.get("proposal", ""))
        choice = visit.typed.get("approves")
        if choice not in ("yes", "no"):
            raise Problem(
                "invalid-request", LocalizedText("a ballot is for a proposal or against it")
            )
        options = WriteOptions(wait="certified", dry_run=False, key=None)
        wanted = VoteBody(approves=choice == "yes")
        try:
            whole = await run_sync(lambda: whole_id(visit.service, proposal_id, what="proposal"))
            await cast_ballot(visit.service, visit.token, whole, wanted, options)
        except Problem as problem:
            if problem.code != "already-voted":  # as after a double click
                return await run_sync(_page, visit, problem)
    return visit.go("/console/consortium")


PAGES = (
    WebPage("/console/consortium", _page, menu=N_("Consortium")),
    WebPage("/console/consortium/vote", _vote, roles=("delegate",)),
)
