"""Authentication, replay protection and authorization of exchange requests at the provider."""

from typing import NamedTuple

from cachetools import FIFOCache

from contracts.catalogue import Dataset, get_dataset
from contracts.consortium import get_node, get_record_key, may_act_for
from contracts.exchanges import (
    ExchangeRequest,
    SignedRequest,
    derive_exchange_id,
    find_request_refusal,
    parse_request,
    parse_signed_request,
)
from contracts.external_exchanges import EXTERNAL_ID_SUFFIX
from contracts.grants import Grant, find_grant_refusal, get_grant
from contracts.refusals import Refusal
from contracts.request_signatures import RequestSignature, summarize_request
from ledger.errors import Malformed
from ledger.signatures import is_valid_signature
from ledger.timestamps import format_time
from ledger.types import NodeId, PublicKey
from node.gateway.exchange.provider.release_gate import REVOCATION_PENDING, PendingRevocations
from node.gateway.exchange.vault.entries import EntryStore
from node.replication.peers.rpc import RpcError
from node.replication.runtime.node import Node
from node.system import tracing

REQUEST_AGE_MS_MAX = 300_000
"""Maximum difference between a request's timestamp and this node's clock."""

IMMEDIATE_START_MS_MAX = 300_000
"""A grant that starts this close to the block of its request was meant to start at once."""

SEEN_IDS_MAX = 100_000
"""Maximum number of exchange ids that are kept in memory to detect replays."""

POSSIBLY_STALE_CODES = ("unknown-grant", "grant-not-active", "version-mismatch")
"""Refusals that may only mean that this node lags behind the consumer's."""

CATCH_UP_S = 1.0
"""Timeout of the read barrier with which the provider's node catches up."""


class AuthorizedRequest(NamedTuple):
    """A request with its grant and dataset, as they were when it was authorized."""

    request: ExchangeRequest
    grant: Grant
    dataset: Dataset


def check_refusal(refusal: Refusal | None) -> None:
    """Raise a contract's refusal as `RpcError`. Do nothing if there is none."""
    if refusal is not None:
        raise RpcError(refusal.code, refusal.detail)


class RequestAuthorizer:
    """Decides whether a provider may serve a request."""

    def __init__(
        self, *, node: Node, department: str, entries: EntryStore, revocations: PendingRevocations
    ) -> None:
        self._node = node
        self._department = department
        self._entries = entries
        self._revocations = revocations
        self._seen_ids: FIFOCache[bytes, None] = FIFOCache(SEEN_IDS_MAX)

    def speaks_for(self, sender: bytes, consumer: str) -> bool:
        """Return True if the node `sender` belongs to the department `consumer` or hosts it."""
        return may_act_for(self._node.executed_view(), NodeId(sender), consumer)

    def parse(self, sender: bytes, body: bytes) -> tuple[SignedRequest, ExchangeRequest]:
        """Parse the body of the `exchange` RPC, without verifying its signature.

        Raises:
            RpcError: The body is malformed, or `sender` does not speak for its consumer.
        """
        try:
            signed = parse_signed_request(body)
            request = parse_request(signed.request)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        if not self.speaks_for(sender, request.consumer):
            raise RpcError(
                "bad-signature", "the request was not sent by the consumer that it specifies"
            )
        return signed, request

    def authenticate(
        self, sender: bytes, signed: SignedRequest, request: ExchangeRequest
    ) -> RequestSignature:
        """Verify that the consumer signed the request recently, for this ledger and this node.

        Returns:
            The evidence of the request, to be kept with its receipt.

        Raises:
            RpcError: The signature or the exchange id is invalid, or the request is stale.
        """
        summary = summarize_request(self._node.first_ledger_id, request, signed.request)
        if (
            request.ledger_id != self._node.ledger_id
            or not self._may_use_key(sender, signed.key, request.consumer)
            or not is_valid_signature(
                signed.key, summary.statement(self._node.ledger_id), signed.signature
            )
        ):
            raise RpcError(
                "bad-signature", "the request is not signed by its consumer for this ledger"
            )
        if abs(self._node.clock.now_ms() - request.created_ms) > REQUEST_AGE_MS_MAX:
            raise RpcError("stale-request", "the consumer's and the provider's clocks differ")
        derived_id = derive_exchange_id(
            grant_id=request.grant_id,
            node_id=self._node.identity.node_id,
            created_ms=request.created_ms,
            nonce=request.nonce,
        )
        if request.exchange_id != derived_id:
            detail = "the exchange id is not derived from the grant, this node, the time and nonce"
            raise RpcError("malformed-request", detail)
        return RequestSignature(summary.created_ms, summary.digest, signed.key, signed.signature)

    def _may_use_key(self, sender: bytes, key: PublicKey, consumer: str) -> bool:
        view = self._node.executed_view()
        state = get_record_key(view, key)
        if state is None or state.revoked_height is not None or state.department != consumer:
            return False
        if state.host is None:
            return True
        # A department names its host without asking it. If it could use that key itself, the
        # evidence of its requests would point to the host.
        node = get_node(view, NodeId(sender))
        return node is not None and node.department == state.host

    def claim_id(self, exchange_id: bytes) -> bool:
        """Mark an exchange id as used. Return False if it was used before.

        The vault remembers every id that may have a receipt, even after a restart. The suffix of
        external exchanges is reserved, because a consumer could search for a nonce that yields it.

        Raises:
            Unavailable: The vault cannot be read.
        """
        if exchange_id.endswith(EXTERNAL_ID_SUFFIX):
            return False
        if exchange_id in self._seen_ids or self._entries.is_known(exchange_id):
            return False
        self._seen_ids[exchange_id] = None
        return True

    def release_id(self, exchange_id: bytes) -> None:
        """Let a request that was dropped before it started be sent again."""
        self._seen_ids.pop(exchange_id, None)

    @tracing.traced("authorize")
    async def authorize(self, request: ExchangeRequest) -> AuthorizedRequest:
        """Resolve the grant that allows the request, and its dataset, for all later steps.

        If a refusal may be due to replication lag, the node catches up and evaluates it again.

        Raises:
            RpcError: The grant does not allow the request, or this node cannot tell.
        """
        decision = self._evaluate(request)
        if isinstance(decision, Refusal) and decision.code in POSSIBLY_STALE_CODES:
            if await self._node.read_barrier(timeout_s=CATCH_UP_S) is None:
                raise RpcError("not-ready", "the provider's node may be behind the ledger")
            decision = self._evaluate(request)
        if isinstance(decision, Refusal):
            raise RpcError(decision.code, decision.detail)
        dataset = get_dataset(
            self._node.executed_view(), self._department, decision.request.dataset
        )
        assert dataset is not None, "the dataset of an approved grant exists"
        return AuthorizedRequest(request, decision, dataset)

    def find_grant_change_refusal(self, request: ExchangeRequest) -> Refusal | None:
        """Return a refusal if the grant of an authorized request has ended or was amended since."""
        view = self._node.executed_view()
        grant = get_grant(view, request.grant_id)
        assert grant is not None, "the grant of an authorized request exists"
        if self._revocations.is_pending(request.grant_id):
            return REVOCATION_PENDING
        if grant.version != request.grant_version:
            return Refusal("version-mismatch", "the grant has a newer version")
        return find_grant_refusal(view, grant, time_ms=self._node.ledger_clock.now_ms())

    def _evaluate(self, request: ExchangeRequest) -> Grant | Refusal:
        view = self._node.executed_view()
        grant = get_grant(view, request.grant_id)
        if grant is None:
            return Refusal("unknown-grant", request.grant_id.hex())
        if self._revocations.is_pending(request.grant_id):
            return REVOCATION_PENDING
        ledger_clock = self._node.ledger_clock
        refusal = find_request_refusal(
            view, grant, request, provider=self._department, time_ms=ledger_clock.now_ms()
        )
        if refusal is None and ledger_clock.ahead_ms:
            refusal = find_local_clock_refusal(grant, now_ms=self._node.clock.now_ms())
        return refusal or grant


def find_local_clock_refusal(grant: Grant, *, now_ms: int) -> Refusal | None:
    """Return a refusal if only a postdated block has brought a grant's scheduled start or hours.

    A grant that was requested to start at once is dated by the ledger, and so is every amendment.
    Those are valid from their approval, whatever the local clock `now_ms` says.
    """
    start_ms, hours = grant.request.valid_from_ms, grant.request.limits.hours
    name = f"grant {grant.grant_id.hex()[:16]}…"
    is_immediate = abs(start_ms - grant.requested.time_ms) <= IMMEDIATE_START_MS_MAX
    if now_ms < start_ms and grant.version == 1 and not is_immediate:
        return Refusal("grant-not-started", f"{name} starts at {format_time(start_ms)}")
    if hours is not None and not hours.contains(now_ms):
        return Refusal("outside-hours", f"{name} allows exchanges {hours}")
    return None
