"""Receives a service call at the provider, and checks it before the service sees any of it.

A small request body arrives with the signed request. The provider fetches a larger one from the
consumer's node once the call is authorized. So peers cannot make a node buffer large messages, and
the size and rate limits of peer requests apply to calls unchanged.
"""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from urllib.parse import unquote_plus

from contracts.catalogue import Dataset, get_dataset
from contracts.exchanges import ExchangeRequest
from contracts.resident_number import get_patterns
from contracts.services import Call, parse_call
from contracts.state import consumer_grants_list
from ledger.errors import Malformed
from ledger.quotas import FairQuota
from node.alarms import Alarm
from node.gateway.exchange.messages import (
    BODY_METHOD,
    INLINE_BODY_BYTES_MAX,
    CallEnvelope,
    needs_dedicated_connection,
)
from node.gateway.exchange.provider.authorizer import AuthorizedRequest
from node.gateway.exchange.provider.call_adapter import CallAdapter
from node.gateway.exchange.vault.alarms import AlarmStore
from node.gateway.protocols.bodies import split_query
from node.gateway.protocols.calls import parse_request
from node.gateway.protocols.headers import is_precondition
from node.gateway.protocols.messages import CallRefused, HttpRequest, ParsedRequest
from node.gateway.protocols.rest import fold_parameter
from node.gateway.protocols.urls import UrlRewriter, build_rewriter
from node.gateway.sources.base import SourceRegistry
from node.gateway.sources.service import ServiceSource
from node.replication.peers.rpc import (
    TRANSFER_BYTES_PER_S_MIN,
    PeerUnavailable,
    RpcError,
    method_name_at,
    read_response,
)
from node.replication.runtime.node import Node
from node.system.threads import in_thread

BODIES_MAX = 16
"""Quota for fetched bodies, in units of `limits.call_body_bytes_max`."""

BODY_TIMEOUT_S = 60.0
"""Maximum time without progress while fetching a request body."""


class CallReceiver:
    """Turns authorized requests into adapters, without trusting how the consumer parsed them."""

    def __init__(self, *, node: Node, sources: SourceRegistry, alarms: AlarmStore) -> None:
        self._node = node
        self._sources = sources
        self._alarms = alarms
        self._body_quota: FairQuota[tuple[str, str]] = FairQuota(0)
        self._stopping = threading.Event()

    def stop(self) -> None:
        """Interrupt long responses. Their calls fail with a receipt."""
        self._stopping.set()

    @asynccontextmanager
    async def receive(
        self, sender: bytes, envelope: CallEnvelope, authorized: AuthorizedRequest
    ) -> AsyncIterator[CallAdapter]:
        """Provide the adapter of a call. Its request body counts against the quota meanwhile.

        Args:
            sender: Id of the node that has the request body.

        Raises:
            RpcError: The call is malformed, ambiguous or not covered by the grant; there is no
                source; or the body exceeds the quota or did not arrive.
        """
        request, dataset = authorized.request, authorized.dataset
        name, limits = dataset.offer.name, self._node.config.limits
        call = _check_call(request, dataset, body_bytes_max=limits.call_body_bytes_max)
        source = self._sources.for_dataset(name)
        if not isinstance(source, ServiceSource):
            raise RpcError("no-source", f"{name} has no service at this node")
        fetched_bytes = call.body_bytes if call.body_bytes > INLINE_BODY_BYTES_MAX else 0
        self._body_quota.total = BODIES_MAX * limits.call_body_bytes_max
        owner = request.consumer, name  # a service that hangs leaves capacity for the others
        if fetched_bytes and not self._body_quota.acquire(owner, fetched_bytes):
            raise RpcError("source-overloaded", "too many large request bodies are in progress")
        try:
            patterns = get_patterns(self._node.executed_view())
            with source.lease():
                if fetched_bytes:
                    body = await self._fetch_body(sender, request, fetched_bytes)
                    parsed = await in_thread(_parse_and_verify, dataset, call, body, patterns)
                else:
                    parsed = _parse_and_verify(dataset, call, envelope.body, patterns)
                _check_xroad_client(parsed, source, request.consumer)
                _check_preconditions(parsed, source)
                _check_fixed_parameters(parsed, source)
                yield CallAdapter(
                    source,
                    request=request,
                    parsed=parsed,
                    dataset=dataset,
                    patterns=patterns,
                    traceparent=envelope.traceparent,
                    rewriter=self._build_rewriter(dataset, source, request.consumer, call),
                    limits=limits,
                    stopping=self._stopping,
                    on_unreadable=partial(self._raise_alarm, dataset, call.operation),
                )
        finally:
            if fetched_bytes:
                self._body_quota.release(owner, fetched_bytes)

    def _raise_alarm(self, dataset: Dataset, operation: str) -> None:
        detail = f"{dataset.publisher}/{dataset.offer.name}, operation {operation}"
        alarm = Alarm("unreadable-number", detail, dataset.publisher)
        self._alarms.record(alarm, now_ms=self._node.clock.now_ms())

    def _build_rewriter(
        self, dataset: Dataset, source: ServiceSource, consumer: str, call: Call
    ) -> UrlRewriter | None:
        """Translate links to this service, and to those for which the consumer requested a grant.

        Links to any other service would not work through the nodes, so they stay unchanged.
        """
        if not source.link_base or not call.base_url:
            return None
        view, provider = self._node.executed_view(), dataset.publisher
        services = [(dataset, source.link_base)]
        for name, other in self._sources:
            if other is source or not isinstance(other, ServiceSource) or not other.link_base:
                continue
            if view.get(consumer_grants_list(consumer, provider, name)) is None:
                continue
            linked = get_dataset(view, provider, name)
            assert linked is not None, "the dataset of a grant exists"
            if linked.status == "offered" and linked.service and linked.service.protocol == "rest":
                services.append((linked, other.link_base))
        return build_rewriter(call.base_url, services)

    async def _fetch_body(self, sender: bytes, request: ExchangeRequest, size_bytes: int) -> bytes:
        network = self._node.network
        assert network is not None
        name = method_name_at(self._node.executed_view(), sender, BODY_METHOD, request.consumer)
        try:
            async with asyncio.timeout(BODY_TIMEOUT_S + size_bytes / TRANSFER_BYTES_PER_S_MIN):
                chunks = network.call(
                    sender,
                    name,
                    request.exchange_id,
                    timeout_s=BODY_TIMEOUT_S,
                    dedicated=needs_dedicated_connection(size_bytes),
                )
                return await read_response(chunks, size_bytes)
        except RpcError, PeerUnavailable, TimeoutError:
            detail = "the provider could not fetch the request body from the consumer's node"
            raise RpcError("release-interrupted", detail) from None


def _check_call(request: ExchangeRequest, dataset: Dataset, *, body_bytes_max: int) -> Call:
    """Return the call that a request claims to be, or raise `RpcError` if that is not allowed."""
    if dataset.service is None:
        raise RpcError("invalid-call", f"{dataset.offer.name} is a table, not a service")
    try:
        call = parse_call(request.query)
    except Malformed:
        raise RpcError("invalid-call", "the query is not a service call") from None
    if request.fields != (call.operation,):
        raise RpcError("invalid-call", "the requested field is not the call's operation")
    if call.body_bytes > body_bytes_max:
        raise RpcError(
            "body-too-large",
            f"the provider accepts bodies of up to {body_bytes_max} bytes; its operator can raise "
            "limits.call_body_bytes_max",
        )
    return call


def _check_xroad_client(parsed: ParsedRequest, source: ServiceSource, consumer: str) -> None:
    """Prevent impersonation: services trust this header, because X-Road's servers verify it."""
    if parsed.xroad and parsed.xroad.client not in source.xroad_clients.get(consumer, ()):
        detail = f"the provider's xroad_clients does not list this X-Road client for {consumer}"
        raise RpcError("xroad-client-not-allowed", detail)


def _check_preconditions(parsed: ParsedRequest, source: ServiceSource) -> None:
    """Refuse a write whose precondition would not reach the service, and so lose an update."""
    if parsed.operation.effect != "write":
        return
    for name in filter(is_precondition, source.list_replaced_headers(parsed.call)):
        detail = f"the provider's source replaces the header {name}; its operator can change that"
        raise RpcError("invalid-call", detail)


def _check_fixed_parameters(parsed: ParsedRequest, source: ServiceSource) -> None:
    """Refuse a parameter that would override the source's own, such as its tenant or API key."""
    fixed = {fold_parameter(name) for name in source.fixed_parameters}
    for name, value in split_query(parsed.call.query):
        if fold_parameter(name) in fixed and source.fixed_parameters.get(name) != unquote_plus(
            value
        ):
            raise RpcError("invalid-call", f"the provider sets the parameter {name}; remove it")


def _parse_and_verify(
    dataset: Dataset, call: Call, body: bytes, patterns: tuple[str, ...]
) -> ParsedRequest:
    """Parse the request. Raises `RpcError` unless it is the call that the consumer signed."""
    request = HttpRequest(
        method=call.method,
        path=call.path,
        query=call.query,
        headers=call.headers,
        body=body,
        base_url=call.base_url,
    )
    try:
        parsed = parse_request(dataset, request, patterns)
    except CallRefused as error:
        raise RpcError(error.code, error.detail) from None
    if parsed.call != call:
        raise RpcError("invalid-call", "the provider reads the request differently")
    return parsed
