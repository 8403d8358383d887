"""The page of one request: what it asks, what follows from a yes, and the decision."""

import re
from collections.abc import Sequence
from itertools import chain, islice
from typing import Any, NamedTuple

from anyio.to_thread import run_sync
from msgspec.structs import replace

from contracts.catalogue import dataset, parse_description
from contracts.consortium import share_a_signer
from contracts.emergencies import EmergencyConfirm, EmergencyReview
from contracts.exchanges import parse_item
from contracts.grants import (
    Grant,
    GrantAccept,
    GrantAmend,
    GrantDecision,
    GrantReply,
    GrantRequest,
    ended,
    grant,
    own_standing,
    turn,
)
from contracts.state import held_list, receipts_list
from ledger import store_keys
from ledger.attachments import parse_items
from ledger.codec import Format
from ledger.store_keys import find_record, place_of, read_document
from node.console.i18n import N_, Translator
from node.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
    check_texts,
    end_typed,
    faulty,
)
from node.console.views.grant_history import newest_acts, title_of
from node.console.views.partial_approval import NAMES, amounts, part_typed
from node.exchange.auto_approval import ACTOR as POLICY_ENGINE
from node.exchange.batcher import ACTOR as GATEWAY
from node.http.authorization import whole_id
from node.http.pagination import snapshot_of
from node.http.problems import Problem
from node.http.routes.grants import approve_grant
from node.http.submit import WriteOptions, write
from node.storage.leveldb import StateView
from node.tasks.department import Department

MACHINES = (POLICY_ENGINE, GATEWAY)
"""Actors of a node that are no people."""

SAID_MAX = 500
"""Letters of a reason, a question or an answer."""

ACTS_SHOWN = 20
"""Limit of the acts that the page lists."""

ASKED_BEFORE_MAX = 200
"""Newest exchanges of an earlier grant that are searched for fields that were never asked."""

EARLIER_MAX = 5
"""Newest earlier grants among which the last used one is looked for."""


ROWS_SHOWN = 60
"""Limit of the dataset's fields on the page. If more are open or asked for, it has all of those:
each needs its box, because an approval closes a field without a tick."""


class Row(NamedTuple):
    """A field of the dataset. now: whether the consumer reads it already. then: whether it could
    after a yes."""

    name: str
    meaning: str
    now: bool
    then: bool


class Before(NamedTuple):
    """The use of an earlier grant. unasked: granted fields that none of the newest exchanges asked
    for. seen: number of these exchanges."""

    grant: Grant
    unasked: tuple[str, ...]
    seen: int


async def _request(visit: PageContext) -> PageResponse:
    """Show a request, or sign the decision that was sent."""
    grant_id = bytes.fromhex(whole_id(visit.service, visit.named["grant_id"], what="grant"))
    refused = None
    if visit.sent:
        try:
            await _sign(visit, grant_id)
        except Problem as problem:
            refused = problem
            if problem.code and _has_changed(visit, grant_id):
                refused = Problem("already-changed", "")
        else:
            return visit.go(f"/console/requests/{grant_id.hex()}")
    return await run_sync(_shown, visit, grant_id, refused)


def _has_changed(visit: PageContext, grant_id: bytes) -> bool:
    """Return True if somebody else has acted since the person saw the request."""
    known = grant(visit.service.node.view(), grant_id)
    return known is not None and visit.typed.get("seen") != str(known.acts.count)


async def _sign(visit: PageContext, grant_id: bytes) -> None:
    """Write a decision to the ledger. Raises Problem.

    The form names the version and the number of acts that the person saw. If there are more by now,
    nothing is written, and the page shows what has changed. A grant ends whatever has changed.
    """
    typed = {name: str(value).strip() for name, value in visit.typed.items()}
    known = grant(visit.service.node.view(), grant_id)
    if known is None:
        raise Problem("not-found", f"there is no grant {grant_id.hex()}")
    options = WriteOptions(wait="certified", dry_run=False, key=typed.get("once") or None)
    first = options.key and visit.service.author.first_try(visit.token.name, options.key)
    decision = typed.get("decision", "")
    if not first and decision != "revoke" and typed.get("seen") != str(known.acts.count):
        raise Problem("already-changed", "")
    named = re.fullmatch("[0-9]{1,9}", typed.get("version", ""))
    version = int(named[0]) if named else 1
    if decision == "approve":
        asked = known.asked if known.pending is not None else known.wanted or known.request
        now_ms = visit.service.node.ledger_clock.now_ms()
        part = part_typed(visit.typed, asked, _so_far(known), visit.words, now_ms=now_ms)
        await approve_grant(visit.service, visit.token, grant_id.hex(), options, part, version)
        return
    if decision == "renew":
        wanted = _renewed(visit, known)

        def completed(first: GrantAmend | None) -> GrantAmend:
            if first is None:
                return wanted
            from_ms = first.request.valid_from_ms
            return replace(wanted, request=replace(wanted.request, valid_from_ms=from_ms))

        await write(visit.service, visit.token, options, kind="grant.amend", body=completed)
        return
    check_texts([typed.get(decision, "")])
    if too_long := visit.too_long(**{decision: SAID_MAX}):
        raise faulty(too_long)
    kind, body = _record(decision, grant_id, version, typed.get(decision, ""), visit.words)
    await write(visit.service, visit.token, options, kind=kind, body=body)


def _renewed(visit: PageContext, known: Grant) -> GrantAmend:
    """Ask for the same data until the day that was typed. Raises Problem."""
    faults: dict[str, str] = {}
    until_ms = end_typed(visit, faults)
    if not faults and until_ms <= known.request.valid_until_ms:
        day = visit.words.last_day(known.request.valid_until_ms)
        faults["until"] = visit._(N_("It lasts until %(day)s already."), day=day)
    if faults:
        raise faulty(faults)
    now_ms = visit.service.node.ledger_clock.now_ms()
    request = replace(known.request, valid_from_ms=now_ms, valid_until_ms=until_ms)
    return GrantAmend(known.grant_id, request)


def _record(
    decision: str, grant_id: bytes, version: int, said: str, words: Translator
) -> tuple[str, Format]:
    """Return kind and body of the record of a decision. Raises Problem.

    said: what was typed with it.
    """
    match decision:
        case "accept":
            return "grant.accept", GrantAccept(grant_id, version)
        case "confirm":
            return "emergency.confirm", EmergencyConfirm(grant_id)
        case "ask" | "answer" | "refuse" | "retract" | "justified" | "unjustified" | "revoke":
            if not said:
                raise faulty({decision: words(N_("Fill this in."))})
    if decision in ("ask", "answer", "refuse", "retract"):
        return f"grant.{decision}", GrantReply(grant_id, said, version)
    if decision in ("justified", "unjustified"):
        return "emergency.review", EmergencyReview(grant_id, decision, said)  # type: ignore[arg-type]
    if decision == "revoke":
        return "grant.revoke", GrantDecision(grant_id, said)
    raise faulty({"decision": words(N_("Choose one of these."))})


def _shown(visit: PageContext, grant_id: bytes, refused: Problem | None) -> PageResponse:
    """Show the request as it stands now. refused: why a decision was not signed."""
    service = visit.service
    own = service.author.department
    now_ms = service.node.ledger_clock.now_ms()
    with snapshot_of(service) as view:
        known = grant(view, grant_id)
        if known is None:
            raise Problem("not-found", f"there is no grant {grant_id.hex()}")
        waits = turn(view, known, time_ms=now_ms)
        late = waits is not None and waits.action == "review" and now_ms >= (waits.due_ms or 0)
        mine = waits is not None and own in waits.departments
        mine = mine or (late and not share_a_signer(view, own, known.consumer))
        parties = known.consumer, known.request.provider
        in_force = [
            each
            for each in visit.open_grants.between(view, *parties, now_ms=now_ms)
            if ended(view, each, time_ms=now_ms) is None
        ]
        provides = known.request.provider == own
        offered = dataset(view, known.asked.provider, known.asked.dataset)
        has_subjects = offered is not None and offered.subject_field is not None
        stands = own_standing(known, time_ms=now_ms) is None
        rows = _rows(view, known, in_force)
        drawn = max(ROWS_SHOWN, sum(row.now or row.then for row in rows))
        values: dict[str, Any] = {
            "known": known,
            "asked": known.asked,
            "title": title_of(view, known),
            "turn": waits,
            "less": _less(known),
            "amounts": amounts(known.asked, _so_far(known), visit.words, has_subjects=has_subjects),
            "has_subjects": has_subjects,
            "co_approvers": () if offered is None else offered.offer.co_approvers,
            "shown_from_ms": known.disclosed_from_ms,
            "narrowed": any(visit.typed.get(name) for name in NAMES),
            "unsent": "" if mine else _unsent(visit, ends=stands and provides),
            "mine": mine,
            "provides": provides,
            "own": own,
            "now_ms": now_ms,
            "rows": rows[:drawn],
            "rows_left": len(rows[drawn:]),
            "also": [
                (each, title_of(view, each)) for each in in_force if each.grant_id != known.grant_id
            ],
            "before": _before(service, view, known) if provides else None,
            "acts": newest_acts(view, known, ACTS_SHOWN),
            "name_of": visit.name_of,
            "machines": MACHINES,
            "refused": refused,
            "once": visit.once(refused),
            "standing": stands,
            "reads": ended(view, known, time_ms=now_ms) is None,
        }
    return visit.show("request.html", status=200 if refused is None else 409, **values)


def _less(known: Grant) -> tuple[GrantRequest, GrantRequest] | None:
    """Return what was asked for, and what all approvals so far allow of it.

    Returns None if that is all.
    """
    allowed, wanted = _so_far(known), known.wanted if known.pending is None else known.asked
    return None if wanted in (None, allowed) else (wanted, allowed)


def _so_far(known: Grant) -> GrantRequest:
    """Return what all approvals so far allow, also if nobody else has to decide any more."""
    if known.pending is None:
        return known.request
    return known.pending.allowed or known.asked


def _unsent(visit: PageContext, *, ends: bool) -> str:
    """Return the text that a person typed for a decision that the page does not offer any more.

    ends: whether it offers to end the grant.
    """
    decision = str(visit.typed.get("decision", ""))
    return "" if ends and decision == "revoke" else str(visit.typed.get(decision, "")).strip()


def _rows(view: StateView, known: Grant, in_force: Sequence[Grant]) -> list[Row]:
    """Return the dataset's fields: those that the consumer reads now, or would read, first."""
    asked = known.asked
    offered = dataset(view, asked.provider, asked.dataset)
    meanings: dict[str, str] = {}
    if offered is not None:
        described = parse_description(read_document(view.reader.get, offered.document))
        meanings = {field.name: field.meaning for field in described.fields}
    read = {
        name
        for each in in_force
        if each.request.dataset == asked.dataset
        for name in each.request.fields
    }
    # An approved amendment replaces the fields of its own grant.
    others = {
        name
        for each in in_force
        if each.request.dataset == asked.dataset and each.grant_id != known.grant_id
        for name in each.request.fields
    }
    rows = [
        Row(name, meaning, name in read, name in asked.fields or name in others)
        for name, meaning in meanings.items()
    ]
    return sorted(rows, key=lambda row: not (row.now or row.then))


def _before(service: Department, view: StateView, known: Grant) -> Before | None:
    """Return the use of the newest grant of the same data that the consumer has used, or None."""
    candidates = [known] if known.exchanges else []
    place = place_of(held_list(known.consumer, known.request.provider, known.request.dataset))
    prefix = store_keys.LIST_ITEM + place
    for number, (_, grant_id) in enumerate(
        view.reader.scan(prefix, prefix + b"\xff" * 8, reverse=True)
    ):
        if candidates or number == EARLIER_MAX + 1:
            break
        earlier = grant(view, grant_id)
        if earlier is not None and earlier.exchanges:
            candidates.append(earlier)
    if not candidates:
        return None
    used = candidates[0]
    asked, seen = _fields_asked(service, view, used)
    unasked = tuple(name for name in used.request.fields if name not in asked) if seen else ()
    return Before(used, unasked, seen)


def _fields_asked(service: Department, view: StateView, known: Grant) -> tuple[set[str], int]:
    """Return the fields that the newest exchanges under a grant asked for, and their number.

    The vault of the provider's node has them. The ledger has only commitments.
    """
    asked: set[str] = set()
    seen = 0
    prefix = store_keys.LIST_ITEM + place_of(receipts_list(known.grant_id))
    lines = view.reader.scan(prefix, prefix + b"\xff" * 8, reverse=True)
    items = chain.from_iterable(_items(view, line) for _, line in lines)
    for item in islice(items, ASKED_BEFORE_MAX):
        entry = service.vault.get(parse_item(item).exchange_id)
        if entry is not None and entry.grant_id == known.grant_id:
            asked.update(entry.fields)
            seen += 1
    return asked, seen


def _items(view: StateView, line: bytes) -> Sequence[bytes]:
    """Return the items of the record that an entry of a grant's list names, or none if they left
    this node."""
    place = find_record(view.reader.get, line[:32])
    attached = place and view.reader.get(store_keys.attached_key(place.leaf_index))
    return parse_items(attached) if attached else ()


PAGES = (WebPage("/console/requests/{grant_id}", _request, roles=("steward",)),)
