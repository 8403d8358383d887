"""Routes by which a portal shows people the uses of their data (`node.privacy.access_log`)."""

import asyncio
import base64
import heapq
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from anyio.to_thread import run_sync
from fastapi import APIRouter

from audit.proofs.build import Unprovable
from audit.usage_index import LedgerUse, ShownUses, UnderGrant, use_at
from contracts.calendars import DAY_MS
from contracts.catalogue import PEOPLES_USES, dataset, parse_dataset
from contracts.consortium import member, setting
from contracts.grants import Grant, grant, standing, tags_key
from contracts.refusals import REFUSALS, moment
from contracts.usage_index import index_of, newest_index
from ledger import store_keys
from ledger.codec import encode
from ledger.errors import LedgerError
from ledger.state_tree import StateProof
from ledger.store_keys import read_number
from node.credentials.tokens import Token
from node.exchange.consumer import DataRequest, DataResponse
from node.exchange.error_codes import FAILURES
from node.exchange.errors import ExchangeRefused, SignInRefused
from node.http.authorization import Portal, ServiceDep
from node.http.pagination import snapshot_of
from node.http.problems import Problem
from node.http.routes.proofs import newest_certified
from node.http.routing import StrictRoute
from node.http.schemas.my_data import (
    ENTRIES_MAX,
    AccessLogRequest,
    IndexView,
    ListedUseView,
    ListView,
    MissingView,
    OfficeView,
    PersonsListView,
    PersonsUsesView,
    PersonView,
    ReceiptView,
)
from node.peers.rpc import RpcError
from node.privacy.access_log import (
    SHOWN,
    SHOWN_BYTES_MAX,
    TOLD,
    TOLD_ANSWER,
    TOLD_MAX,
    UseDetails,
    UseDetailsRequest,
)
from node.privacy.id_token import VerifiedSubject, signed_in
from node.privacy.inquiries import ask_nodes
from node.privacy.portal_grants import newest_access
from node.runtime.prover import CertifiedSnapshot, NotCertified, prover_of
from node.storage.leveldb import StateView
from node.tasks.department import Department

router = APIRouter(prefix="/people", tags=["people"], route_class=StrictRoute)

ASK_S = 10.0
"""Longest wait for one department."""

ASKED_AT_ONCE = 8
"""Departments that one person's look asks at the same time."""

LATE_MS = 600_000
"""Time in which a department's nodes have to take over its newest index. Before, they show the one
before it."""

ANSWER_BYTES_MAX = SHOWN_BYTES_MAX * 3 // 2
"""Limit of one department's answer. Its rows have the list in Base64, which takes a third more."""

READ_MAX = 5_000
"""Limit of the uses that one answer looks up, before folded ones are joined."""


@router.post("/uses")
async def uses(service: ServiceDep, token: Portal, wanted: AccessLogRequest) -> PersonsUsesView:
    """Get all uses of a person's data, with proofs that none is missing. She has to sign in first.

    Each department checks her sign-in itself, and writes a receipt of this look. The list ends with
    each department's newest index, of the last night. Uses under a deferred grant are not in it.
    """
    person = person_of(service, wanted.sign_in)
    _count(service, person)
    providers = await run_sync(_providers, service)
    turns = asyncio.Semaphore(ASKED_AT_ONCE)

    async def ask(provider: str) -> _Office:
        async with turns:
            return await _ask(service, token, wanted.sign_in, person, provider)

    offices = await asyncio.gather(*map(ask, providers))
    found = await run_sync(_entries, service, offices, wanted)
    await _tell(service, wanted.sign_in, found.named)
    proof = await _proof(service, offices)
    return PersonsUsesView(
        person=PersonView(
            identifiers=list(person.identifiers), represented_until_ms=person.until_ms
        ),
        offices=[each.view(service) for each in offices],
        uses=found.entries,
        more=found.more,
        proof=proof,
    )


def person_of(service: Department, sign_in: str) -> VerifiedSubject:
    """Return the person of an ID token for this department's portal. Raises Problem."""
    now_ms, own = service.node.clock.now_ms(), service.author.department
    try:
        return signed_in(service.node.view(), sign_in, portal=own, now_ms=now_ms)
    except SignInRefused as error:
        raise Problem("sign-in-refused", error.detail, code=error.code) from None


def _count(service: Department, person: VerifiedSubject) -> None:
    """Count a person's look. Raises Problem if she has looked too often."""
    wait_ms = service.access_log.looks.take(person.by, service.node.clock.now_ms())
    if wait_ms:
        detail = f"this person may look again in {1 + wait_ms // 60_000} min"
        raise Problem("looked-too-often", detail, retry_after_ms=wait_ms)


def _providers(service: Department) -> list[str]:
    """Return all departments that have, or had, data about people. Blocks."""
    prefix = store_keys.state_key(b"dataset/")
    with snapshot_of(service) as view:
        every = map(
            parse_dataset, (value for _, value in view.reader.scan(prefix, prefix[:-1] + b"0"))
        )
        names = {each.publisher for each in every if each.subject_field is not None}
    return sorted(names)


@dataclass(slots=True)
class _Office:
    """The answer of one department. shown: None if it has no index, or did not answer. missing:
    also if its index is old."""

    department: str
    shown: ShownUses | None = None
    missing: MissingView | None = None

    def view(self, service: Department) -> OfficeView:
        state, shown = service.node.view(), self.shown
        known = None if shown is None else index_of(state, self.department, shown.until_ms)
        index = None
        if shown is not None and known is not None:
            index = IndexView(
                until_ms=shown.until_ms,
                unopened=known.index.unopened,
                confirmed_by=list(known.confirmed),
                disputed_by=list(known.differing),
                covered=ListView(**_path(shown.covered.uses, shown.covered.proof)),
                people=[
                    PersonsListView(
                        identifier=identifier,
                        grant_id=each.proven.grant_id.hex(),
                        epoch=each.proven.epoch,
                        tag_proof=_base64(each.proven.tag_proof),
                        **_path(each.proven.shown.uses, each.proven.shown.proof),
                    )
                    for identifier, under in zip(shown.identifiers, shown.uses, strict=True)
                    for each in under
                ],
            )
        return OfficeView(
            department=self.department,
            title=_title(state, self.department),
            index=index,
            missing=self.missing,
        )


def _path(items: Sequence[bytes], proof: StateProof) -> dict[str, Any]:
    other = proof.other
    return {
        "items": _base64(b"".join(items)),
        "siblings": _base64(b"".join(proof.siblings)),
        "other": other and {"place": _base64(other.place), "value_hash": _base64(other.value_hash)},
    }


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _title(view: StateView, department: str) -> str:
    known = member(view, department)
    return department if known is None else known.title or department


async def _ask(
    service: Department, token: Token, sign_in: str, person: VerifiedSubject, provider: str
) -> _Office:
    """Ask one department, by an exchange under the portal's grant."""
    view, own = service.node.view(), service.author.department
    newest = newest_index(view, provider)
    # An index has to have all uses before this moment by now.
    due_ms = service.indexing.settled_ms() - 2 * setting(view, "index-every-ms") - LATE_MS
    if newest is None:
        if due_ms > 0 and await run_sync(service.indexing.has_uses, provider, due_ms):
            return _Office(provider, missing=_late(f"{provider} has published no index of uses"))
        return _Office(provider)
    access = newest_access(service.node, own, provider)
    known = member(view, provider)
    if known is not None and known.status == "retired":
        return _missing(provider, "department-retired", f"{provider} has left the consortium")
    if access is None:
        return _missing(provider, "grant-not-active", f"{provider} has not opened it to {own} yet")
    wanted = DataRequest(
        grant_id=access.grant_id,
        purpose=access.request.purpose,
        case="",
        query={"where": {"person": {"in": sorted(person.identifiers)}}},
        fields=None,
        actor=token.name,
        sign_in=sign_in,
    )
    try:
        refusal = standing(view, access, time_ms=service.node.ledger_clock.now_ms())
        if refusal is not None:
            raise ExchangeRefused(refusal.code, refusal.detail)
        async with asyncio.timeout(ASK_S):
            received = await service.consumer.exchange(wanted, timeout_s=ASK_S)
        try:
            text = await run_sync(_text, received)
        finally:
            received.close()
        shown = await run_sync(_checked, service, provider, person, text)
    except ExchangeRefused as error:
        return _missing(provider, error.code, error.detail)
    except TimeoutError:
        return _missing(provider, "provider-unavailable", f"{provider} does not answer in time")
    except (ArithmeticError, LedgerError, LookupError, ValueError) as error:
        return _missing(provider, "malformed-answer", str(error))
    if newest.index.until_ms < due_ms:
        since = moment(newest.index.until_ms)
        late = _late(f"{provider} has published no index of uses since {since}")
        return _Office(provider, shown, late)
    return _Office(provider, shown)


def _missing(provider: str, code: str, detail: str) -> _Office:
    explained = FAILURES.get(code) or REFUSALS.get(code)
    remedy = "Try again later." if explained is None else explained.remedy
    return _Office(provider, missing=MissingView(code=code, detail=detail, remedy=remedy))


def _late(detail: str) -> MissingView:
    remedy = "Ask the provider's operator: the node's log says what its index waits for."
    return MissingView(code="index-late", detail=detail, remedy=remedy)


def _text(received: DataResponse) -> str:
    """Join the parts of a department's answer. Blocks. Raises ValueError if it is too long."""
    size_bytes = received.result.size_bytes
    if size_bytes > ANSWER_BYTES_MAX:
        raise ValueError(f"it has {size_bytes} bytes, at most {ANSWER_BYTES_MAX} allowed")
    parts = []
    for answer in map(received.answer, range(received.chunks)):
        place = answer.fields.index("part")
        parts.append("".join(str(row[place]) for row in answer.rows))
    return "".join(parts)


def _checked(service: Department, provider: str, person: VerifiedSubject, text: str) -> ShownUses:
    """Return a department's answer, if it is complete by the ledger. Raises LedgerError."""
    shown = SHOWN.decode(base64.b64decode(text))
    view = service.node.view()
    newest = newest_index(view, provider)
    if newest is not None:
        late_ms = newest.index.until_ms - shown.until_ms
        if late_ms > setting(view, "index-every-ms") + LATE_MS:
            raise ValueError(f"it shows an index that is {late_ms // 1_000} s old")
    lost = shown.check(person.identifiers, index_of(view, provider, shown.until_ms))
    for item in shown.covered.uses:
        known = grant(view, item[:32])
        if known is None or known.request.provider != provider:
            raise ValueError(f"grant {item[:32].hex()} is none on data of {provider}")
        if tags_key(view, item[:32], read_number(item[32:40])) != item[40:]:
            raise ValueError(f"grant {item[:32].hex()} has another key for its tags")
    for grant_id, epoch in lost:
        if tags_key(view, grant_id, epoch + 1) is None:
            raise ValueError(f"nothing is shown under grant {grant_id.hex()}")
    return shown


# The entries of the list, from this node's own ledger.


@dataclass(slots=True)
class _Found:
    """named: the entries of exchanges whose query named the person."""

    entries: list[ListedUseView] = field(default_factory=list)
    named: list[ListedUseView] = field(default_factory=list)
    more: bool = False


def _entries(service: Department, offices: Sequence[_Office], wanted: AccessLogRequest) -> _Found:
    """Make the entries of a time, the newest first. Blocks."""
    found = _Found()
    days: dict[tuple[object, ...], ListedUseView] = {}
    with snapshot_of(service) as view:
        lists = [
            _under(view, each, wanted.until_ms)
            for office in offices
            if office.shown is not None
            for shown in office.shown.uses
            for each in shown
        ]
        newest = heapq.merge(*lists, key=lambda each: -each[1].time_ms)
        for number, (known, use, record_id, fields, named) in enumerate(newest):
            if use.time_ms < wanted.since_ms:
                break
            if number >= READ_MAX or len(found.entries) >= ENTRIES_MAX:
                found.more = True
                break
            entry = _entry(view, known, use, record_id, fields)
            if known.request.disclosure == "folded":
                day = (use.time_ms // DAY_MS, known.consumer, entry.provider, entry.purpose)
                if day in days:
                    days[day].count += 1
                    days[day].receipts += entry.receipts
                    continue
                days[day] = entry
            found.entries.append(entry)
            if named:
                found.named.append(entry)
    return found


_Read = tuple[Grant, LedgerUse, bytes, Sequence[str], bool]


def _under(view: StateView, shown: UnderGrant, until_ms: int | None) -> Iterator[_Read]:
    """Yield the uses under one grant before a moment, the newest first."""
    known = grant(view, shown.proven.grant_id)
    assert known is not None, "it was checked"
    uses = shown.proven.shown.uses

    def time_ms(item: bytes) -> int:
        try:
            return use_at(view.reader.get, known.grant_id, item).time_ms
        except LedgerError:
            return 0

    end = len(uses) if until_ms is None else bisect_left(uses, until_ms, key=time_ms)
    of_each = (each[:end] for each in (uses, shown.fields, shown.named))
    for item, fields, named in zip(*map(reversed, of_each), strict=True):
        try:
            found = use_at(view.reader.get, known.grant_id, item)
        except LedgerError:
            continue  # the provider has invented it; the person's browser misses it in the list
        yield known, found, item[:32], fields, named


def _entry(
    view: StateView, known: Grant, use: LedgerUse, record_id: bytes, fields: Sequence[str]
) -> ListedUseView:
    asked, line, receipt = known.request, use.line, use.receipt
    offered = dataset(view, asked.provider, asked.dataset)
    is_look = asked.dataset == PEOPLES_USES
    return ListedUseView(
        time_ms=use.time_ms,
        count=1,
        kind="look" if is_look else "use",
        consumer=known.consumer,
        consumer_title=_title(view, known.consumer),
        provider=asked.provider,
        provider_title=_title(view, asked.provider),
        dataset=asked.dataset,
        dataset_title=asked.dataset if offered is None else offered.title,
        fields=list(fields) or None,
        purpose=line.purpose,
        description=asked.description,
        legal_basis=line.legal_basis,
        legal_reference=asked.legal_reference,
        by=None,
        case=None,
        outcome=None,
        grant_id=known.grant_id.hex(),
        receipts=[
            ReceiptView(
                record_id=record_id.hex(),
                exchange_id=None if receipt is None else receipt.exchange_id.hex(),
            )
        ],
    )


async def _tell(service: Department, sign_in: str, entries: Sequence[ListedUseView]) -> None:
    """Add what the consumers know of single uses: case, who acted, and the outcome.

    entries: of exchanges whose query named the person. The question names her, too. So about any
    other exchange it would tell the consumer whose row it got without a name.
    """
    by_consumer: dict[str, dict[bytes, ListedUseView]] = {}
    for each in entries:
        exchange_id = each.receipts[0].exchange_id
        if each.kind == "use" and each.count == 1 and exchange_id is not None:
            wanted = by_consumer.setdefault(each.consumer, {})
            if len(wanted) < TOLD_MAX:
                wanted[bytes.fromhex(exchange_id)] = each
    told = await asyncio.gather(
        *(_told(service, sign_in, name, list(wanted)) for name, wanted in by_consumer.items())
    )
    for found, asked in zip(told, by_consumer.values(), strict=True):
        for known_id, said in found.items():
            entry = asked[known_id]
            entry.case, entry.by = said.case, "official" if said.by_official else "program"
            entry.outcome = "failed" if said.failed else "received"


async def _told(
    service: Department, sign_in: str, consumer: str, wanted: Sequence[bytes]
) -> dict[bytes, UseDetails]:
    """Ask a consumer about exchanges. Returns those that one of its nodes knows."""
    body = encode(UseDetailsRequest(service.author.department, sign_in, tuple(wanted)))
    found: dict[bytes, UseDetails] = {}
    with suppress(RpcError):  # then the entries lack what only the consumer knows
        for answer in await ask_nodes(service.node, consumer, TOLD, body):
            with suppress(LedgerError):
                known = zip(wanted, TOLD_ANSWER.decode(answer), strict=False)
                found |= {exchange_id: each for exchange_id, each in known if each is not None}
    return found


async def _proof(service: Department, offices: Sequence[_Office]) -> str | None:
    """Prove the roots of the indexes. Returns None if that is not possible in time."""
    until_ms = {each.department: each.shown.until_ms for each in offices if each.shown is not None}
    certified = CertifiedSnapshot(service.node)

    def make() -> str:
        with certified as reader:
            prover = prover_of(service.node, reader, certified.certificate)
            return prover.indexes(until_ms).decode()

    try:
        await newest_certified(service.node)
        return await run_sync(make, limiter=service.access_log.proofs)
    except (NotCertified, Problem, Unprovable):
        return None
