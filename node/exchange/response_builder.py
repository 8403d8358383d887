"""The provider's work before the receipt: read the granted data, spool its chunks.

Rows go one by one from the source into chunks of the spool, so neither the source's answer nor the
content is ever held whole. An exchange that ends without data follows one rule:

    before the source is read   refused        a denial on the ledger
    by what the source gave     refused        a denial, and a receipt that counts and is voided
    by neither                  not answered   nothing: the source is down or broken, the node is
                                               busy

So an answer that depends on data never leaves without a receipt, and the grant's limits count it.
The text of a refusal names the limit, and no amount that depends on data.
"""

import asyncio
import contextlib
import secrets
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Protocol

import structlog

from contracts.catalogue import (
    PEOPLES_USES,
    Dataset,
    Query,
    QueryRefused,
    SourceField,
    dataset,
    named_subjects,
    parse_query,
)
from contracts.exchanges import (
    ExchangeRequest,
    Receipt,
    commitment,
    request_commitment,
    subjects_root,
)
from contracts.grants import Grant
from contracts.limits import SMALLEST, Counts, stepped, stepped_bytes
from contracts.refusals import Refusal
from ledger.tree import root_of
from node.errors import Unavailable
from node.exchange.batcher import DISK_UNAVAILABLE, ReceiptTerms
from node.exchange.errors import SignInRefused
from node.exchange.source_pool import SourcePool
from node.exchange.spool import (
    CHUNK_BYTES_MAX,
    Row,
    ShownSubjects,
    Spool,
    SpooledResult,
    SpoolFull,
    chunks_of,
)
from node.exchange.subject_tags import TagKeys
from node.exchange.vault import (
    PendingEntry,
    ProviderEntry,
    SubjectsExhausted,
    SubjectTag,
    TagKey,
    Unfinished,
    Vault,
)
from node.peers.rpc import RpcError
from node.runtime.node import Node
from node.sources.base import (
    RowLimits,
    Source,
    SourceBroken,
    SourceMisbehaved,
    Sources,
    SourceUnavailable,
)

SHORT_MAX = 16
"""Limit of the people whom a short query names. A thousand take a thread for seconds."""

NO_SUBJECTS = bytes(32)

log = structlog.get_logger("concordat.exchange")


class Denied(Exception):
    """The exchange is refused, and the refusal has to be recorded. code, detail: for the
    consumer."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(code)
        self.code = code
        self.detail = detail


_KNOWN = (
    Denied,
    QueryRefused,
    SpoolFull,
    SubjectsExhausted,
    SourceUnavailable,
    SourceMisbehaved,
    Unavailable,
)


@dataclass(slots=True)
class PreparedResponse:
    """Data that is ready to leave, with the content of its receipt. known: the grant as it was when
    the source was read. subjects: None if the dataset names none. begun: data that is kept before
    the receipt leaves. Both are None once that is certified. shown: the tags of the people whom the
    query names, if it names any. next_offset: start of the next window, None if no rows are left.
    denied: the refusal that the data caused; then the result is empty, and does not leave."""

    asked: ExchangeRequest
    known: Grant
    right: ReceiptTerms
    result: SpooledResult
    blinding: bytes
    receipt: Receipt
    subjects: "_Subjects | None"
    begun: PendingEntry | None
    shown: ShownSubjects | None = None
    next_offset: int | None = None
    denied: Denied | None = None

    @property
    def counts(self) -> Counts:
        """The amounts that the receipt counts."""
        return Counts(1, self.receipt.rows, self.receipt.size_bytes)

    @property
    def held_bytes(self) -> int:
        """The bytes that it takes to keep the answer: a tiny one can have long proofs."""
        proofs = 0 if self.shown is None else len(self.shown.proofs)
        return self.result.size_bytes + len(self.asked.query) + proofs


@dataclass(slots=True)
class _Reading:
    """A query that is ready to be read. named: the subjects that it names one by one, if it
    does. subjects: None until they are tagged. decided: taken once, by the read before it counts
    subjects, or by the caller that gives up. So no subject counts for an exchange that was given up
    before. began_s, ended_s: when a thread began to read, and when the source had given all rows,
    by the monotonic clock."""

    source: Source
    fields: tuple[SourceField, ...]
    query: Query
    named: frozenset[str] | None
    subjects: "_Subjects | None" = None
    decided: threading.Lock = field(default_factory=threading.Lock)
    began_s: float | None = None
    ended_s: float | None = None


@dataclass(frozen=True, slots=True)
class _Subjects:
    """The data subjects of an answer. epoch: of their tags' key. named: whether the query names
    them; then there are proofs."""

    epoch: int
    tagged: Sequence[SubjectTag] = ()
    named: bool = False


class _People:
    """The identifiers of the people whom an answer is about.

    If the query names people, these are all of them, found or not: the answer says something about
    each. Else they are those of the rows, in that order.
    """

    def __init__(self, offered: Dataset, reading: _Reading) -> None:
        self._named = reading.named
        self._place: int | None = None
        if offered.subject_field is not None:
            names = [field.name for field in reading.fields]
            self._place = names.index(offered.subject_field)
        self.identifiers = dict.fromkeys(sorted(reading.named or ()))

    def of(self, rows: Iterator[Row], *, width: int) -> Iterator[Row]:
        """Yield the rows, cut to `width` values, and note whom they are about."""
        for row in rows:
            if self._place is not None and row[self._place] is not None:
                identifier = str(row[self._place])
                if self._named is None:
                    self.identifiers[identifier] = None
                elif identifier not in self._named:
                    raise SourceMisbehaved("the source answered about others than asked")
            yield row[:width]


class AccessLogSource(Protocol):
    """Supplies the built-in dataset that holds each data subject's access log."""

    def source(self, asked: ExchangeRequest, named: frozenset[str] | None) -> Source:
        """Return a source for this request alone. Raises SignInRefused."""


class ResponseBuilder:
    """The part of a provider that reads sources."""

    def __init__(
        self,
        *,
        node: Node,
        sources: Sources,
        vault: Vault,
        spool: Spool,
        tag_keys: TagKeys,
        access_log: AccessLogSource,
    ) -> None:
        self._node = node
        self._access_log = access_log
        self._tag_keys = tag_keys
        self._sources = sources
        self._vault = vault
        self._spool = spool
        self._limits = node.config.limits
        self._short, self._long = SourcePool(), SourcePool()
        self._silent: set[str] = set()  # datasets whose latest read failed or took too long

    async def prepare(self, asked: ExchangeRequest, known: Grant) -> PreparedResponse:
        """Read the data of an admissible request. Raises Denied, RpcError."""
        offered = dataset(self._node.executed_view(), known.request.provider, known.request.dataset)
        assert offered is not None, "an approved grant has its dataset"
        reading = self._reading(asked, known, offered)
        key = await self._tag_keys.of(known) if offered.needs_tags else None
        result = self._spool.begin(owner=(asked.consumer,))
        timeout_s = self._limits.source_timeout_ms / 1000 + 1.0
        measures, name, began_s = self._node.measures, offered.offer.name, time.monotonic()
        is_short = reading.named is not None and len(reading.named) <= SHORT_MAX
        working = (self._short if is_short else self._long).read(
            partial(self._pack, asked, known, offered, reading, key, result),
            consumer=asked.consumer,
            source=name,
            timeout_s=timeout_s,
        )
        prepared = None
        try:
            await asyncio.wait([working], timeout=timeout_s)
            if not working.done() and not reading.decided.acquire(blocking=False):
                await asyncio.wait([working])  # it tags its subjects, who count already
            if not working.done():
                raise TimeoutError
            prepared = working.result()
            return prepared
        except (*_KNOWN, TimeoutError) as error:
            is_late = isinstance(error, TimeoutError)
            if isinstance(error, SourceUnavailable) or (is_late and self._had_time(reading)):
                self._silent.add(name)
            elif is_late and name not in self._silent:
                raise RpcError("busy", "too many queries are under way") from None
            if isinstance(error, SourceUnavailable | SourceMisbehaved | TimeoutError):
                measures.source_errors.labels(name).inc()
            failure = _translated(error, name)
            if not isinstance(failure, Denied) or (reading.named and reading.subjects is None):
                raise failure from None
            nobody = None if key is None else _Subjects(key.epoch)
            return self.refused(asked, known, failure, reading.subjects or nobody)
        finally:
            ended_s = reading.ended_s or time.monotonic()
            measures.source_read.labels(name).observe(ended_s - began_s)
            if prepared is None:
                working.add_done_callback(lambda done: _thrown_away(done, result))

    def _had_time(self, reading: _Reading) -> bool:
        """Return True if a source had all of its time. If not, its query waited for others."""
        timeout_s = self._limits.source_timeout_ms / 1000
        return reading.began_s is not None and time.monotonic() >= reading.began_s + timeout_s

    def refused(
        self, asked: ExchangeRequest, known: Grant, denied: Denied, subjects: "_Subjects | None"
    ) -> PreparedResponse:
        """Prepare an empty answer in place of a refusal that the data caused. Raises RpcError.

        Its receipt counts like any other, so that nobody can probe the data by refused requests. It
        has the tags of those whom the query names: the refusal says something about them. subjects:
        of the answer.
        """
        offered = dataset(self._node.executed_view(), known.request.provider, known.request.dataset)
        assert offered is not None, "an approved grant has its dataset"
        result = self._spool.begin(owner=(asked.consumer,))
        try:
            for chunk in chunks_of(asked.fields, ()):
                result.add(chunk)
            result.finish()
        except (SpoolFull, Unavailable) as error:
            result.discard()
            raise _translated(error, offered.offer.name) from None
        if subjects is not None and not subjects.named:
            subjects = _Subjects(subjects.epoch)
        prepared = self._prepared(asked, known, result, SMALLEST, subjects)
        prepared.denied = denied
        return prepared

    def replace_with_refusal(
        self, prepared: PreparedResponse, refusal: Refusal
    ) -> PreparedResponse:
        """Discard a response that exceeds its grant's limits, and prepare a refusal that counts.

        Raises:
            RpcError: The spool is full or its disk is unavailable.
        """
        prepared.result.discard()
        denied = Denied(refusal.code, refusal.detail)
        return self.refused(prepared.asked, prepared.known, denied, prepared.subjects)

    def _reading(self, asked: ExchangeRequest, known: Grant, offered: Dataset) -> _Reading:
        """Choose the granted columns of the department's source, and the subject's column."""
        name = offered.offer.name
        source = self._sources.for_dataset(name)
        if source is None and name != PEOPLES_USES:
            raise RpcError("no-source", f"{name} has no source at this node")
        types = dict(offered.fields)
        names = list(asked.fields)
        if offered.subject_field is not None and offered.subject_field not in names:
            names.append(offered.subject_field)
        try:
            query = query_of(asked, known, offered)
        except QueryRefused as error:
            raise Denied("query-refused", str(error)) from None
        refusal = unnamed(query, known, offered)
        if refusal is not None:
            raise Denied(refusal.code, refusal.detail)
        named = named_subjects(query, offered.subject_field)
        if name == PEOPLES_USES:
            try:
                source = self._access_log.source(asked, named)
            except SignInRefused as error:
                raise Denied(error.code, error.detail) from None
        assert source is not None, "any other dataset has one"
        return _Reading(
            source,
            tuple(SourceField(name, types[name], name == offered.subject_field) for name in names),
            query,
            named,
        )

    def _pack(
        self,
        asked: ExchangeRequest,
        known: Grant,
        offered: Dataset,
        reading: _Reading,
        key: TagKey | None,
        result: SpooledResult,
    ) -> PreparedResponse:
        """Read the content, and prepare its receipt. Blocks. key: of the subject tags, if any.

        Raises SubjectsExhausted if the answer is about more people than the grant allows, and the
        errors of sources and spool. The caller compares the other limits. If the query names too
        many people, they are refused whatever the data says, and mostly without a look at it.
        """
        reading.began_s = time.monotonic()
        if key is not None and reading.named is not None:
            self._vault.check_room(key, reading.named, known.request.limits.subjects_max)
        people = _People(offered, reading)
        try:
            cut = self._read(asked, reading, people, result)
        except (QueryRefused, SourceMisbehaved) as error:
            self._silent.discard(offered.offer.name)
            if reading.named and not isinstance(error, SourceBroken):
                self._tag(known, key, reading, people)
            raise
        self._silent.discard(offered.offer.name)
        self._tag(known, key, reading, people)
        more = Counts(1, stepped(cut.count), stepped_bytes(result.size_bytes))
        prepared = self._prepared(asked, known, result, more, reading.subjects)
        if cut.more:
            prepared.next_offset = (reading.query.offset or 0) + cut.count
        return prepared

    def _read(
        self, asked: ExchangeRequest, reading: _Reading, people: _People, result: SpooledResult
    ) -> RowLimits:
        """Read the rows into the result, and note whom they are about. Blocks."""
        limits, query, rows_max = self._limits, reading.query, self._limits.result_rows_max
        if query.offset is not None and query.limit is not None:  # a row more says if some are left
            rows_max = min(rows_max, query.limit)
            query = replace(query, limit=query.limit + 1)
        found = reading.source.stream(
            fields=reading.fields,
            query=query,
            rows_max=rows_max,
            bytes_max=limits.result_bytes_max,
            timeout_s=limits.source_timeout_ms / 1000,
        )
        cut = RowLimits(found, query, rows_max=rows_max, bytes_max=limits.result_bytes_max)
        with contextlib.closing(found):  # an error's traceback would keep it open
            for chunk in chunks_of(asked.fields, people.of(iter(cut), width=len(asked.fields))):
                if len(chunk) > CHUNK_BYTES_MAX:
                    raise QueryRefused(f"a row has more than {CHUNK_BYTES_MAX} bytes")
                result.add(chunk)
        result.finish()
        reading.ended_s = time.monotonic()
        return cut

    def _tag(self, known: Grant, key: TagKey | None, reading: _Reading, people: _People) -> None:
        """Tag the people whom an answer is about, and count them. Blocks.

        Raises SubjectsExhausted, and TimeoutError if the caller has given up.
        """
        if not reading.decided.acquire(blocking=False):
            raise TimeoutError
        if key is None:
            return
        named = reading.named is not None
        tagged = self._vault.tags(
            key,
            tuple(people.identifiers),
            proofs=named,
            subjects_max=known.request.limits.subjects_max,
        )
        reading.subjects = _Subjects(key.epoch, tagged, named)

    def _prepared(
        self,
        asked: ExchangeRequest,
        known: Grant,
        result: SpooledResult,
        more: Counts,
        subjects: _Subjects | None,
    ) -> PreparedResponse:
        """Make the commitments to a finished result, and keep the data that opens them.

        more: the amounts that the exchange counts. subjects: None if the dataset names none.
        """
        blinding, subjects_blinding = secrets.token_bytes(32), secrets.token_bytes(32)
        tagged, epoch = ((), 0) if subjects is None else (subjects.tagged, subjects.epoch)
        tags = [each.tag for each in tagged]
        named = None if subjects is None else (subjects_blinding, tags)
        receipt = self._receipt(asked, result, more, named, blinding)
        begun = PendingEntry(
            asked.exchange_id,
            Unfinished(asked.grant_id, self._node.events.height),
            ProviderEntry(
                asked.grant_id,
                asked.request_blinding,
                blinding,
                asked.query,
                asked.fields,
                tuple(tags),
                subjects_blinding,
                epoch,
            ),
            asked.created_ms,
        )
        asked_for = known.request
        terms = (known.version, asked_for.purpose, asked_for.legal_basis)
        shown = None
        if subjects is not None and subjects.named:
            proofs = b"".join([each.proof for each in tagged])
            shown = ShownSubjects(subjects_blinding, proofs)
        right = ReceiptTerms(*terms, epoch)
        return PreparedResponse(
            asked, known, right, result, blinding, receipt, subjects, begun, shown
        )

    def _receipt(
        self,
        asked: ExchangeRequest,
        result: SpooledResult,
        more: Counts,
        named: tuple[bytes, Sequence[bytes]] | None,
        blinding: bytes,
    ) -> Receipt:
        """Make the receipt that the provider signs.

        more: the amounts that the exchange counts. named: for a dataset that names its subjects,
        the blinding of their tags, and the tags. blinding: of the content.
        """
        ledger_id = self._node.ledger_id
        subjects, root = 0, NO_SUBJECTS
        if named is not None:
            subjects = stepped(len(named[1]))
            root = subjects_root(ledger_id, *named, count=subjects)
        return Receipt(
            exchange_id=asked.exchange_id,
            request=request_commitment(ledger_id, asked),
            response=commitment(
                ledger_id,
                role="response",
                blinding=blinding,
                content=root_of(result.hashes),
            ),
            case=asked.case,
            rows=more.rows,
            size_bytes=more.size_bytes,
            subjects=subjects,
            subjects_root=root,
            actor=asked.actor,
        )


def _translated(error: Exception, name: str) -> Exception:
    """Convert an error to the one that the consumer gets. The details stay in the log."""
    match error:
        case QueryRefused():
            return Denied("query-refused", str(error))
        case SpoolFull():
            return RpcError("busy", str(error))
        case Unavailable():
            log.error("an answer cannot be kept", error=str(error), remedy=error.remedy)
            return RpcError("disk-unavailable", DISK_UNAVAILABLE)
        case SubjectsExhausted():
            return Denied("subjects-exhausted", str(error))
        case TimeoutError():
            log.warning("source does not answer in time", dataset=name)
            return RpcError("source-unavailable", "the source does not answer in time")
        case SourceUnavailable():
            log.warning("source unavailable", dataset=name, error=str(error))
            return RpcError("source-unavailable", "the department's source is down")
        case SourceBroken():
            log.error("source broken", dataset=name, error=str(error))
            return RpcError("source-misbehaved", error.told)
        case SourceMisbehaved():
            log.error("source misbehaved", dataset=name, error=str(error))
            return Denied("source-misbehaved", error.told)
    return error


def _thrown_away(done: "asyncio.Future[PreparedResponse]", result: SpooledResult) -> None:
    """Discard a result that nobody waits for."""
    if not done.cancelled():
        done.exception()
    result.discard()


def query_of(asked: ExchangeRequest, known: Grant, offered: Dataset) -> Query:
    """Parse the query of a request. Raises QueryRefused, also if the request repeats a field.

    It may filter by granted fields and by the subject's: any other would reveal it. A query without
    conditions has to say that it means all rows, so that nobody gets a register by accident. For a
    dataset that is about no persons, an empty `where` says so too.
    """
    if len(set(asked.fields)) < len(asked.fields):
        raise QueryRefused("the request names a field twice")
    may_filter = {*known.request.fields, offered.subject_field}
    fields = [SourceField(name, kind) for name, kind in offered.fields]
    filterable = [field for field in fields if field.name in may_filter]
    query = parse_query(asked.query, filterable, published=fields)
    says_all = query.everything or (query.has_where and offered.subject_field is None)
    if not query.conditions and not says_all:
        raise QueryRefused(
            'the query has no conditions: say which rows, as {"where": {field: value}}, or '
            '{"all": true} for the whole dataset'
        )
    return query


def unnamed(query: Query, known: Grant, offered: Dataset) -> Refusal | None:
    """Return the refusal of a query that has to name its subjects and does not, else None."""
    subject = offered.subject_field
    if not known.request.limits.subjects_named or named_subjects(query, subject) is not None:
        return None
    return Refusal("subjects-not-named", f"a condition = or in on {subject}")
