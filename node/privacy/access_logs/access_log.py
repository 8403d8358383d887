"""Serves data subjects their access log: who used their data, with proofs.

A person signs in at the portal, the department that governance has approved (`contracts.issuers`).
The portal's node requests the dataset `access-log` from each provider, with the person's ID
token. That is an ordinary exchange: it needs a grant, and leaves a receipt that appears in the
person's access log next time.

    portal ── ID token ──> provider    verifies it, and proves all accesses in one period
       └───── ID token ──> consumers   report the case, and whether an official acted

The response also lists the accesses since the latest index, without proof (`recent_accesses`).
Accesses under deferred grants are in no index, so nothing is computed about them for the person.
An auditor gets the same log, and also the deferred accesses (`access_history`).
"""

import asyncio
import base64
from collections import Counter
from collections.abc import AsyncIterator, Callable, Generator, Iterable, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import chain
from typing import Annotated, Any, cast

from msgspec import Meta
from msgspec.structs import replace

from contracts.catalogue import (
    ACCESS_LOG_DATASET,
    Description,
    Field,
    FieldType,
    Query,
    SourceField,
)
from contracts.coverage import is_searched
from contracts.exchanges import ID_TOKEN_LENGTH_MAX, ActorKind, ExchangeRequest
from contracts.external_exchanges import EXTERNAL_ID_SUFFIX
from contracts.grants import Grant, get_grant, get_subject_tag_key
from contracts.periods import get_period
from contracts.state import View
from contracts.usage_index import COVERED_GRANTS_KEY, is_disclosed, untagged_key
from contracts.usage_index_proofs import (
    ACCESS_LOG_BYTES_MAX,
    SubjectAccessProof,
    VerifiableAccessLog,
    parse_tag_keys,
)
from ledger.codec import Decoder, Format, encode_for_peer
from ledger.errors import Malformed
from ledger.store_keys import Get
from ledger.types import HASH_BYTES, Hash, Identifier
from ledger.vrf import VrfKey
from node.errors import Unavailable
from node.gateway.exchange.errors import SignInRefused
from node.gateway.exchange.openings import queried_subjects
from node.gateway.exchange.sealed_copies.protocol import RULES_MIN
from node.gateway.exchange.subject_tags import TagKeys, TagKeyUnavailable
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.entries import ConsumerEntry, Entry, ProviderEntry
from node.gateway.sources.base import Column, Row, Source, SourceUnavailable
from node.privacy.access_logs.lost_tags import (
    INTERRUPTED_MAX,
    InterruptionChecker,
    LostReceipt,
    list_lost_receipts,
)
from node.privacy.access_logs.recent_accesses import RecentAccesses, RecentAccessFinder
from node.privacy.oidc.id_token import VerifiedSubject, check_portal_node, verify_id_token
from node.privacy.oidc.issuer_keys import IssuerKeys
from node.privacy.usage_index.indexer import UsageIndexer
from node.privacy.usage_index.tree import (
    open_tree,
    prove_access_list,
    prove_subject_accesses,
    read_receipt,
    read_terms,
)
from node.replication.peers.rpc import ResponsePart, RpcError
from node.replication.runtime.department_rpc import list_siblings
from node.replication.runtime.node import Node
from node.system.lookup_rate_limiter import LOOKUPS_MAX, LookupRateLimiter
from node.system.threads import CancellationToken, in_thread

DESCRIPTION = Description(
    title="Access log for My data",
    description=(
        "Shows people who used their data in this department. It is served only to the signed-in "
        "person or their representative."
    ),
    fields=(
        Field(
            "part",
            "text",
            "a part of the access log with its proofs",
            translations=(("zh-Hans", "记录片段"),),
            meaning_translations=(("zh-Hans", "访问记录的一部分及其证明"),),
        ),
        Field(
            "person",
            "text",
            "the person's identifier",
            translations=(("zh-Hans", "本人"),),
            meaning_translations=(("zh-Hans", "本人的标识符"),),
        ),
    ),
    subject_field="person",
    subject_kinds=(("person", "resident"),),
    translations=(("zh-Hans", "个人信息访问记录"),),
    description_translations=(
        ("zh-Hans", "记录谁在本部门使用过个人信息。仅向已登录的本人或其代理人提供。"),
    ),
)
"""Description of the access log dataset that each department publishes."""

DETAILS_METHOD = "access-details"
"""Name of the RPC that returns a consumer's `AccessDetails` for an `AccessDetailsRequest`."""

DETAILS_EXCHANGES_MAX = 1_000
"""Maximum number of exchanges in one `AccessDetailsRequest`."""

DETAILS_REQUESTS_MAX = 13 * LOOKUPS_MAX
"""Rate limit of these requests per person. Each page needs one, and three years have 13 pages."""

DETAILS_BYTES_MAX = 1024 * 1024
"""Maximum size of its response."""

DETAILED_ACCESSES_MAX = 2_000
"""Number of accesses per response that can be marked as `named`: the newest of each grant."""

PART_CHARACTERS = 48 * 1024
"""Characters of the encoded access log per row.

The last part is padded with spaces, because the receipt makes the response size public. So most
people's responses fall into the same size step of 50,000 bytes.
"""

_NOT_READY = "the provider's node is running, but its usage index or a tag key is not available yet"


class AccessDetailsRequest(Format, frozen=True):
    """Body of the `access-details` RPC.

    Attributes:
        portal: The requesting department.
        id_token: The data subject's ID token.
    """

    portal: Identifier
    id_token: Annotated[str, Meta(max_length=ID_TOKEN_LENGTH_MAX)]
    exchange_ids: Annotated[tuple[Hash, ...], Meta(max_length=DETAILS_EXCHANGES_MAX)]


class AccessDetails(Format, frozen=True):
    """What a consumer reports about an exchange that it requested.

    Attributes:
        actor_kind: Whether the node authenticated an official, an application named one, or an
            application named nobody.
        failed: Whether the consumer received no data.
    """

    case: str
    actor_kind: ActorKind
    failed: bool


class AccessLogResponse(Format, frozen=True):
    """The content of an exchange of the dataset `access-log`.

    Attributes:
        log: None if the period has no usage index yet.
        named: The ids of proven accesses whose query named the person, so that the consumer knows
            her identity. The portal asks consumers only about these. It is not proven or shown.
        unopened_grants: The disclosed grants with receipts after the log's cutoff that the provider
            cannot open. The next index proves them.
        recent: May repeat accesses in `log`, if an index was published during the request.
        lost: Unopened receipts that may be interrupted exchanges. They count neither for
            `unopened_grants` nor against `recent.is_whole`.
        recovering_grants: The disclosed grants with unopened receipts whose tags may still arrive,
            or await the next index.
    """

    log: VerifiableAccessLog | None
    named: tuple[bytes, ...]
    unopened_grants: tuple[Hash, ...] = ()
    recent: RecentAccesses = RecentAccesses()
    lost: Annotated[tuple[LostReceipt, ...], Meta(max_length=INTERRUPTED_MAX)] = ()
    recovering_grants: tuple[Hash, ...] = ()
    later = (2, 2)


DETAILS_REQUEST: Decoder[AccessDetailsRequest] = Decoder(
    AccessDetailsRequest, what="request", bytes_max=64 * 1024
)
DETAILS_RESPONSE: Decoder[tuple[AccessDetails | None, ...]] = Decoder(
    tuple[AccessDetails | None, ...], what="response", bytes_max=DETAILS_BYTES_MAX
)
ACCESS_LOG_RESPONSE: Decoder[AccessLogResponse] = Decoder(
    AccessLogResponse, what="access log", bytes_max=ACCESS_LOG_BYTES_MAX
)


class AccessLogService:
    """Serves one department's access logs and access details to data subjects.

    Attributes:
        portal_rate_limiter: Limits lookups through this department's own portal.
        proof_lock: Lets its portal build only one proof at a time.
        interruptions: Checks the providers' lost receipts for its portal.
    """

    def __init__(
        self,
        *,
        node: Node,
        vault: Vault,
        indexer: UsageIndexer,
        tag_keys: TagKeys,
        issuer_keys: IssuerKeys,
    ) -> None:
        self._issuer_keys = issuer_keys
        self._node = node
        self._vault = vault
        self._indexer = indexer
        self._tag_keys = tag_keys
        self._log_rate_limiter = LookupRateLimiter()
        self._details_rate_limiter = LookupRateLimiter(DETAILS_REQUESTS_MAX)
        self.portal_rate_limiter = LookupRateLimiter()
        self.proof_lock = asyncio.Lock()
        self.interruptions = InterruptionChecker()

    async def source(self, request: ExchangeRequest, named: frozenset[str]) -> Source:
        """Return a source that serves only this request.

        Args:
            named: The data subjects that the request's query names.

        Raises:
            SignInRefused: The ID token is invalid or for another person, or the rate limit is hit.
        """
        view, number = self._node.executed_view(), request.access_log_period
        grant, period = get_grant(view, request.grant_id), None
        if grant and number is not None and get_period(view, grant.request.provider, number):
            period = number
        person = await self._authenticate(
            request.id_token, request.consumer, self._log_rate_limiter, period
        )
        if named != frozenset(person.identifiers):
            raise SignInRefused("sign-in-refused", "the query names another person")
        if number is None:
            raise SignInRefused("query-refused", "the request names no period")
        return _SingleAccessLogSource(
            self, person.identifiers, number, asyncio.get_running_loop(), self._node.rules
        )

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `access-details` RPC."""
        try:
            request = DETAILS_REQUEST.decode(body)
            check_portal_node(self._node.view(), sender, request.portal)
            person = await self._authenticate(
                request.id_token, request.portal, self._details_rate_limiter
            )
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        except SignInRefused as error:
            raise RpcError(error.code, error.detail) from None
        identifiers = frozenset(person.identifiers)
        details = await in_thread(self._get_details, request.exchange_ids, identifiers)
        yield encode_for_peer(tuple(details), self._node.rules)

    async def _authenticate(
        self, token: str, portal: str, rate_limiter: LookupRateLimiter, period: int | None = None
    ) -> VerifiedSubject:
        now_ms = self._node.clock.now_ms()
        person = await verify_id_token(
            self._node.view(), token, self._issuer_keys, portal=portal, now_ms=now_ms
        )
        wait_ms = rate_limiter.acquire(person.principal, now_ms, period)
        if wait_ms:
            minutes = 1 + wait_ms // 60_000
            raise SignInRefused("lookup-rate-limited", f"too many lookups; retry in {minutes} min")
        return person

    def _get_details(
        self, exchange_ids: Sequence[bytes], identifiers: frozenset[str]
    ) -> list[AccessDetails | None]:
        """Return the details of this department's requests about a data subject. Blocking.

        Exchange ids are public. So a request about someone else, or under a grant that is still
        deferred, yields None just like an unknown one. Deferral is evaluated by the local clock,
        because a leader may postdate blocks.
        """
        view, now_ms = self._node.view(), self._node.clock.now_ms()
        details: list[AccessDetails | None] = []
        for exchange_id in exchange_ids:
            entry = self._vault.entries.get(exchange_id)
            details.append(None)
            if not isinstance(entry, ConsumerEntry):
                continue
            grant = get_grant(view, entry.grant_id)
            if grant is None or not is_disclosed(grant, now_ms):
                continue
            if _names_person(view, entry, identifiers):
                details[-1] = AccessDetails(entry.case, entry.actor_kind, entry.failed is not None)
        return details

    def build_response(
        self,
        identifiers: Sequence[str],
        number: int,
        loop: asyncio.AbstractEventLoop,
        check_cancelled: Callable[[], None],
    ) -> AccessLogResponse:
        """Return a period's proven and recent accesses. Blocking. Raises SourceUnavailable."""

        def is_named(access: bytes, tags: set[bytes]) -> bool:
            return self._is_named(self._node.store.get, access, identifiers, tags)

        updater = self._indexer.unindexed
        finder = RecentAccessFinder(
            node=self._node,
            vault=self._vault,
            updater=updater,
            identifiers=identifiers,
            load_tag_key=partial(self.load_tag_key, loop=loop),
            is_named=is_named,
        )
        period = get_period(self._node.view(), updater.department, number)
        is_unproven = bool(period and period.indexed_until_ms) and self._awaits_publication(number)
        try:
            recent = finder.find(number, loop, check_cancelled, with_indexed=is_unproven)
        except Unavailable:
            recent = RecentAccesses()
        # The log is built last, so that a new index causes an overlap and not a gap.
        period = get_period(self._node.view(), updater.department, number)
        response = AccessLogResponse(log=None, named=(), recent=recent)
        if is_unproven:
            return replace(response, recent=replace(recent, is_whole=False))
        unopened: dict[bytes, int] = {}
        if period is not None and period.indexed_until_ms:
            unopened = self._count_unopened(number)
            log = self.build_access_log(identifiers, number, loop, check_cancelled)
            response = replace(response, log=log, named=self.list_named_accesses(log))
        return self._state_losses(response, number, unopened, finder.lost)

    def _awaits_publication(self, period: int) -> bool:
        """Return True if a department's only node has rebuilt an index that differs. Blocking."""
        publisher = self._indexer.publisher
        with suppress(Unavailable), publisher.open_published(period):
            return False
        with suppress(Unavailable), publisher.open_searchable(period):
            return not list_siblings(self._node, self._indexer.unindexed.department)
        return False

    def _state_losses(
        self,
        response: AccessLogResponse,
        period: int,
        unopened: dict[bytes, int],
        unsearched: dict[bytes, int],
    ) -> AccessLogResponse:
        """Add the receipts that cannot be opened to a response. Blocking.

        Args:
            unopened: The number of those after the log's cutoff, by grant id.
            unsearched: The same for the search of recent accesses.
        """
        recovery, log = self._indexer.recovery, response.log
        lost: list[LostReceipt] = []
        gaps = set(unopened)
        if self._node.rules >= RULES_MIN:
            now_ms = self._node.clock.now_ms()
            lost = list_lost_receipts(self._node.view(), recovery, period, now_ms=now_ms)
        if log is not None and log.unopened_grant_ids:
            lost = self._prove_lost(log, lost)
            gaps.update(log.unopened_grant_ids)
        recovering = (each for each in gaps if self._indexer.is_recovering(period, each))
        listed = Counter(each.grant_id for each in lost)
        is_whole = response.recent.is_whole and not Counter(unsearched) - listed
        return replace(
            response,
            unopened_grants=tuple(sorted(Counter(unopened) - listed)),
            recent=replace(response.recent, is_whole=is_whole),
            lost=tuple(lost),
            recovering_grants=tuple(sorted(recovering)),
        )

    def _prove_lost(self, log: VerifiableAccessLog, lost: list[LostReceipt]) -> list[LostReceipt]:
        """Add proofs to the receipts that a log's index has. Blocking. Raises SourceUnavailable."""
        with suppress(Unavailable), self._indexer.publisher.open_published(log.period) as index:
            if index.until_ms == log.until_ms:
                tree, keys = (
                    open_tree(index.get),
                    (untagged_key(x.grant_id, x.access) for x in lost),
                )
                proofs = (prove_access_list(index.get, key, tree) for key in keys)
                pairs = zip(lost, proofs, strict=True)
                return [replace(x, proof=proof) if proof.accesses else x for x, proof in pairs]
        raise SourceUnavailable("the usage index has just changed", public_detail=_NOT_READY)

    def build_access_log(
        self,
        identifiers: Sequence[str],
        period: int,
        loop: asyncio.AbstractEventLoop,
        check_cancelled: Callable[[], None] = lambda: None,
        *,
        dataset: str | None = None,
    ) -> VerifiableAccessLog:
        """Prove all accesses to a person's data in a period's latest usage index. Blocking.

        Args:
            check_cancelled: Called before each grant. It stops the work by raising an exception.
            dataset: For local numbers, the "publisher/name" of their dataset.

        Raises:
            SourceUnavailable: The index or a tag key is not available at the moment.
        """
        accesses: list[list[SubjectAccessProof]] = [[] for _ in identifiers]
        try:
            with self._indexer.publisher.open_published(period) as (until_ms, get):
                tree = open_tree(get)
                covered = prove_access_list(get, COVERED_GRANTS_KEY, tree)
                for grant_id, epoch in parse_tag_keys(covered):
                    check_cancelled()
                    grant = self._get_grant(grant_id)
                    if not is_searched(grant, dataset):
                        continue
                    try:
                        key = self.load_tag_key(grant_id, epoch, loop)
                    except TagKeyUnavailable:
                        if epoch >= grant.subjects_epoch:
                            raise  # a log without the current key is invalid
                        continue  # verifiers state this gap
                    if key is None:
                        continue
                    for identifier, proofs in zip(identifiers, accesses, strict=True):
                        proof = prove_subject_accesses(get, key, grant_id, epoch, identifier, tree)
                        proofs.append(proof)
                terms = read_terms(get, chain(*accesses))
        except (RpcError, Unavailable) as error:
            raise SourceUnavailable(str(error), public_detail=_NOT_READY) from None
        return VerifiableAccessLog(
            period, until_ms, covered, tuple(identifiers), tuple(map(tuple, accesses)), terms
        )

    def load_tag_key(
        self, grant_id: bytes, epoch: int, loop: asyncio.AbstractEventLoop
    ) -> VrfKey | None:
        """Return an epoch's private key, or None if it is lost, expired or absent. Blocking.

        Raises the same as `TagKeys.fetch_seed`.
        """
        public_key = get_subject_tag_key(self._node.view(), grant_id, epoch)
        if public_key is None or self._get_grant(grant_id).get_tag_epoch(epoch) is None:
            return None
        if (key := self._tag_keys.load_stored(public_key)) is not None:
            return key
        fetch = self._tag_keys.fetch_seed(grant_id, epoch, public_key)
        seed = asyncio.run_coroutine_threadsafe(fetch, loop).result()
        return None if seed is None else VrfKey(seed)

    def _get_grant(self, grant_id: bytes) -> Grant:
        grant = get_grant(self._node.view(), grant_id)
        assert grant is not None, "an indexed grant is in the state"
        return grant

    def _count_unopened(self, period: int) -> dict[bytes, int]:
        """Count the disclosed grants' unopened receipts that no index covers. Blocking."""
        try:
            counts = self._indexer.unindexed.count_unopened(period)
        except Unavailable as error:
            raise SourceUnavailable(str(error), public_detail=_NOT_READY) from None
        now_ms = self._node.clock.now_ms()
        return {key: n for key, n in counts.items() if is_disclosed(self._get_grant(key), now_ms)}

    def list_named_accesses(self, log: VerifiableAccessLog) -> tuple[bytes, ...]:
        """Return the ids of the newest accesses whose query named the person. Blocking."""
        lists = [(grant_id, accesses) for grant_id, accesses in log.list_accesses() if accesses]
        count = 1 + DETAILED_ACCESSES_MAX // (1 + len(lists))
        tags = {proof.access_list.key[HASH_BYTES:] for proof in chain(*log.accesses)}
        with closing(self._node.store.snapshot()) as ledger:
            return tuple(
                each.access
                for grant_id, accesses in lists
                for each in accesses[-count:]
                if self._is_named(ledger.get, each.access, log.identifiers, tags)
            )

    def _is_named(
        self,
        ledger: Get,
        access: bytes,
        identifiers: Sequence[str],
        tags: set[bytes],
    ) -> bool:
        """Return True if an exchange's query named the person with these identifiers and tags."""
        try:
            receipt = read_receipt(ledger, access)
        except Malformed:
            return False
        if receipt.exchange_id.endswith(EXTERNAL_ID_SUFFIX):
            return False  # the consumer's node knows nothing about it
        entry = self._vault.entries.get(receipt.exchange_id)
        if isinstance(entry, ProviderEntry):
            return _names_person(self._node.view(), entry, identifiers)
        copy = self._vault.exchange_tags.get(receipt.exchange_id)
        return copy is not None and not tags.isdisjoint(copy.named or ())


def _names_person(view: View, entry: Entry, identifiers: Iterable[str]) -> bool:
    return not queried_subjects(view, entry).isdisjoint(identifiers)


class _SingleAccessLogSource(Source):
    """A single-use source whose rows are the consecutive parts of one encoded access log."""

    def __init__(
        self,
        service: AccessLogService,
        identifiers: Sequence[str],
        period: int,
        loop: asyncio.AbstractEventLoop,
        rules: int,
    ) -> None:
        self.name = ACCESS_LOG_DATASET
        self._rules = rules
        self._service = service
        self._identifiers = identifiers
        self._period = period
        self._cancellation = CancellationToken()
        self._loop = loop

    def stream(
        self, *, fields: Sequence[SourceField], query: Query, **limits: Any
    ) -> Generator[Row]:
        """Yield the parts of the access log."""
        del query, limits
        response = self._service.build_response(
            self._identifiers,
            self._period,
            self._loop,
            self._cancellation.check,
        )
        text = base64.b64encode(encode_for_peer(response, self._rules)).decode()
        for start in range(0, len(text), PART_CHARACTERS):
            part = text[start : start + PART_CHARACTERS].ljust(PART_CHARACTERS)
            row = {"part": part, "person": self._identifiers[0]}
            yield tuple(row[field.name] for field in fields)

    def describe(self) -> tuple[Column, ...]:
        """List the columns."""
        return tuple(Column(f.name, cast("FieldType", f.type), f.type) for f in DESCRIPTION.fields)

    def check_access(self) -> None:
        """Do nothing: there is no connection to check."""

    def close(self) -> None:
        """Stop computing proofs. Thread-safe."""
        self._cancellation.close()
