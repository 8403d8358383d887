"""Sends an exchange request to the provider and spools the release, resuming it if necessary."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from typing import Literal, NamedTuple

import msgspec

from contracts.consortium import get_member, get_serving_department, get_setting
from contracts.exchanges import ExchangeRequest, SignedRequest
from contracts.grants import Grant
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.statements import exchange_request_statement
from node.credentials.record_signer import RecordSigner
from node.exchange.errors import ExchangeRefused
from node.exchange.messages import (
    CALL_METHOD,
    FILE_CHUNK_BYTES,
    INLINE_BODY_BYTES_MAX,
    RELEASE_HEADER,
    CallEnvelope,
    ReleaseHeader,
    Resume,
    is_large,
)
from node.exchange.spool import SpooledResult, is_long_transfer
from node.peers.rpc import PeerUnavailable, RpcError, first_chunk, method_name_at
from node.runtime.node import Node
from node.system import tracing
from node.system.threads import in_thread

RESUMPTIONS_MAX = 20
"""Maximum number of attempts to resume an interrupted release without receiving a chunk."""

RESUME_DELAY_S = 0.1

LONG_RESUME_DELAY_S_MAX = 3.0
"""The delay of an export or a long transfer doubles up to this, for most of a minute in total."""

LONG_IDLE_S = 90.0
"""An export or a long transfer fails if the provider sends nothing for this long."""

CLOSE_TIMEOUT_S = 1.0

Progress = Callable[[int, int], None]
"""Receives the bytes received so far and the total. Called on the event loop."""


class Attempt(msgspec.Struct):
    """A started exchange, with everything needed to send the same request again.

    Attributes:
        case_blinding: Opens the commitment to the case.
        actor_blinding: Opens the commitment to the actor.
        since_height: Ledger height when the exchange started.
        period: The retention period in which it started.
        node_id: The provider node that may have received the request; None until one is reached.
    """

    request: ExchangeRequest
    case_blinding: bytes
    actor_blinding: bytes
    since_height: int
    period: int
    node_id: bytes | None = None


class OutgoingCall(NamedTuple):
    """The parts of a service call that travel beside the signed request.

    Attributes:
        may_resend: Whether it may be sent again although the service may have executed it.
    """

    body: bytes
    traceparent: str
    may_resend: bool


PersistAttempt = Callable[[Attempt], Awaitable[None]]
"""Persists an attempt before it is sent to the provider. May raise `Unavailable`."""


class IncomingTransfer:
    """A release that is being received, over one or more connections.

    Each chunk is checked against its hash in the header on arrival, so a missing, reordered or
    modified chunk aborts the exchange immediately.

    Attributes:
        kind: What was requested.
        is_long: Whether the header announces a long transfer (`is_long_transfer`).
        header: The release header, once received.
        last_activity_s: Event loop time of the latest chunk or connection attempt.
        deadline_s: Event loop time by which the last chunk must arrive, or the header of a long
            transfer.
    """

    def __init__(
        self,
        result: SpooledResult,
        kind: Literal["query", "export", "call"] = "query",
        *,
        progress: Progress | None = None,
    ) -> None:
        self.result = result
        self.kind = kind
        self.is_long = False
        self._progress = progress
        self.header: ReleaseHeader | None = None
        self._header_bytes = b""
        self.last_activity_s = 0.0
        self.deadline_s = 0.0

    async def receive(self, chunks: AsyncGenerator[bytes, None]) -> None:
        """Receive chunks over one connection.

        Raises:
            ExchangeRefused: A chunk is invalid, or the deadline has passed.
            RpcError: The provider returned an error.
            PeerUnavailable: The connection was lost.
        """
        is_header = True
        async with aclosing(chunks):  # otherwise an error leaves the connection blocked
            async for chunk in chunks:
                self.last_activity_s = asyncio.get_running_loop().time()
                if not self.is_long and self.last_activity_s > self.deadline_s:
                    detail = "the release took too long"
                    if self.kind != "query":
                        detail += "; this node's operator can raise `limits.export_timeout_ms`"
                    raise ExchangeRefused("provider-unavailable", detail)
                if is_header:
                    self._accept_header(chunk)
                    is_header = False
                elif self.is_long:
                    await in_thread(self._accept_chunk, chunk)
                else:
                    self._accept_chunk(chunk)
                if self._progress is not None and self.header is not None:
                    self._progress(self.result.size_bytes, self.header.size_bytes)

    def build_idle_error(self, idle_s: float) -> ExchangeRefused:
        """Return the error for a provider that has sent nothing for this long."""
        detail = f"the provider's node did not respond within {round(1000 * idle_s)} ms"
        if self.kind == "query" and self.header is None:  # only other reads have keep-alives
            detail += (
                "; if its source is slow, raise the request's `timeout_ms` or this node's "
                "`http.wait_timeout_ms`"
            )
        return ExchangeRefused("provider-unavailable", detail)

    def _accept_chunk(self, chunk: bytes) -> None:
        assert self.header is not None, "the header arrives first"
        number = self.result.count
        self.result.add(chunk)
        if self.header.hashes[number : number + 1] != (self.result.hashes[number],):
            raise ExchangeRefused("receipt-mismatch", "a chunk does not match its hash")

    def _accept_header(self, header: bytes) -> None:
        if self.header is not None:
            if header != self._header_bytes:
                raise ExchangeRefused("receipt-mismatch", "the resumed release has another header")
            return
        try:
            self.header = RELEASE_HEADER.decode(header)
        except Malformed as error:
            raise ExchangeRefused("malformed-response", str(error)) from None
        self._header_bytes = header
        if self.kind != "query":  # a provider cannot lift the deadline of a query
            self.is_long = is_long_transfer(self.header.media_type, self.header.size_bytes)

    async def finish(self) -> ReleaseHeader:
        """Finish the result and return the header. Raise `ExchangeRefused` if it is incomplete."""
        if self.header is None:
            raise ExchangeRefused("malformed-response", "the provider sent nothing")
        if self.result.count != len(self.header.hashes):
            raise ExchangeRefused("receipt-mismatch", "the release ended early")
        if self.is_long:
            await in_thread(self.result.finish)
        else:
            self.result.finish()
        return self.header


class ReleaseFetcher:
    """The client of the `exchange`, `call`, `resume` and `close` RPCs."""

    def __init__(self, *, node: Node, author: RecordSigner) -> None:
        self._node = node
        self._author = author
        self._calls: dict[bytes, tuple[Attempt, OutgoingCall]] = {}

    async def fetch(
        self,
        attempt: Attempt,
        grant: Grant,
        transfer: IncomingTransfer,
        timeout_s: float,
        persist: PersistAttempt | None,
        call: OutgoingCall | None = None,
    ) -> ReleaseHeader:
        """Receive a release, and return its header. Raises `ExchangeRefused`.

        Afterwards, the provider is told to discard what it would keep for a resumption.
        """
        exchange_id = attempt.request.exchange_id
        if call is not None:
            self._calls[exchange_id] = attempt, call
        try:
            return await self._fetch_from_any(attempt, grant, transfer, timeout_s, persist)
        finally:
            self._calls.pop(exchange_id, None)
            if transfer.is_long or (transfer.kind == "export" and transfer.header is None):
                await self._close(attempt, grant.request.provider)

    async def serve_body(self, sender: bytes, exchange_id: bytes) -> AsyncIterator[bytes]:
        """Handle the `call-body` RPC: yield a request body to the node that received its call."""
        attempt, call = self._calls.get(exchange_id, (None, None))
        if attempt is None or call is None or attempt.node_id != sender:
            raise RpcError("unknown-exchange", "no such call to your node is in progress")
        for start in range(0, len(call.body), FILE_CHUNK_BYTES):
            yield call.body[start : start + FILE_CHUNK_BYTES]

    async def _fetch_from_any(
        self,
        attempt: Attempt,
        grant: Grant,
        transfer: IncomingTransfer,
        timeout_s: float,
        persist: PersistAttempt | None,
    ) -> ReleaseHeader:
        """Receive the release from the first reachable provider node, and return its header.

        Once a node may have received the request there is no failover, because another node would
        issue a second receipt. After a lost connection, the release resumes at the next chunk.
        """
        await self._author.identity.wait_for_record_key()
        provider = grant.request.provider
        view = self._node.executed_view()
        serving_member = get_member(view, get_serving_department(view, provider))
        assert serving_member is not None, "a grant's provider is a member"
        network = self._node.network
        assert network is not None
        failure: Exception | None = None
        nodes = serving_member.nodes if attempt.node_id is None else (attempt.node_id,)
        for node_id in sorted(nodes, key=self._node.peer_monitor.is_on_hold):
            try:
                if node_id != self._node.identity.node_id:
                    await network.get_rpc_client(node_id, timeout_s=timeout_s)
                if attempt.node_id is None:
                    attempt.node_id = node_id
                    if persist is not None:
                        await persist(attempt)
                return await self._fetch_from(node_id, attempt, provider, transfer, timeout_s)
            except PeerUnavailable as error:
                failure = error
        detail = f"no node of {provider} can be reached: {failure}"
        raise ExchangeRefused("provider-unavailable", detail)

    async def _fetch_from(
        self,
        node_id: bytes,
        attempt: Attempt,
        provider: str,
        transfer: IncomingTransfer,
        timeout_s: float,
    ) -> ReleaseHeader:
        """Receive the release from one node.

        Raises:
            PeerUnavailable: The node does not serve the provider.
            ExchangeRefused: The exchange was refused or failed.
        """
        network = self._node.network
        request = attempt.request
        assert network is not None
        failure: Exception | None = None
        method, body = self._build_rpc(request)
        window_s = get_setting(self._node.executed_view(), "release-window-ms") / 1000
        # Allow for the provider's read of its source, the release window, and the network.
        transfer.deadline_s = self._now() + timeout_s + window_s + timeout_s
        if transfer.kind != "query":
            transfer.deadline_s += self._node.config.limits.export_timeout_ms / 1000
        attempts = 0
        while attempts < RESUMPTIONS_MAX:
            attempts += 1
            transfer.last_activity_s = self._now()
            received = transfer.result.count
            try:
                name = method_name_at(self._node.executed_view(), node_id, method, provider)
                with tracing.span("request release", kind="CLIENT"):
                    traceparent = self._get_traceparent(request)
                    await transfer.receive(
                        network.call(
                            node_id, name, body, timeout_s=timeout_s, traceparent=traceparent
                        )
                    )
                header = transfer.header
                if method != "resume" and header is not None and is_large(header.size_bytes):
                    method, body = "resume", encode(Resume(request.exchange_id, 0))
                    continue
                return await transfer.finish()
            except RpcError as error:
                if method == "resume" and error.code in ("unknown-method", "unknown-exchange"):
                    self._check_may_resend(request)
                if error.code == "unknown-method":
                    attempt.node_id = None
                    raise PeerUnavailable(
                        f"{node_id.hex()[:16]}… does not serve the provider"
                    ) from None
                if error.code != "unknown-exchange" or transfer.header is not None:
                    raise ExchangeRefused(error.code, error.detail) from None
                method, body = self._build_rpc(request)  # it never arrived, or the node restarted
            except PeerUnavailable as error:
                idle_s_max = timeout_s
                delay_s_max = RESUME_DELAY_S
                if transfer.is_long or transfer.kind == "export":
                    idle_s_max = LONG_IDLE_S
                    delay_s_max = LONG_RESUME_DELAY_S_MAX
                if self._now() - transfer.last_activity_s >= idle_s_max:
                    raise transfer.build_idle_error(idle_s_max) from None
                failure = error
                method = "resume"
                body = encode(Resume(request.exchange_id, transfer.result.count))
                if transfer.result.count > received:
                    attempts = 0
                await asyncio.sleep(min(RESUME_DELAY_S * 2**attempts, delay_s_max))
        raise ExchangeRefused("release-interrupted", f"connection lost repeatedly: {failure}")

    def _check_may_resend(self, request: ExchangeRequest) -> None:
        _, call = self._calls.get(request.exchange_id, (None, None))
        if call is not None and not call.may_resend:
            raise ExchangeRefused(
                "unknown-exchange",
                "the connection to the provider was lost; the service may have executed the "
                "request, so it was not sent again",
            )

    def _get_traceparent(self, request: ExchangeRequest) -> str:
        """Return this node's trace context. If it does not trace, a call has the application's."""
        _, call = self._calls.get(request.exchange_id, (None, None))
        traceparent = tracing.get_traceparent()
        if traceparent:
            return traceparent
        return "" if call is None else call.traceparent

    def _build_rpc(self, request: ExchangeRequest) -> tuple[str, bytes]:
        """Return the method and the body of the RPC that starts an exchange."""
        if request.exchange_id not in self._calls:
            return "exchange", self.sign(request)
        _, call = self._calls[request.exchange_id]
        inline = call.body if len(call.body) <= INLINE_BODY_BYTES_MAX else b""
        return CALL_METHOD, encode(CallEnvelope(self.sign(request), inline, call.traceparent))

    async def _close(self, attempt: Attempt, provider: str) -> None:
        """Let the provider discard a transfer, complete or not. If this fails, it expires."""
        network = self._node.network
        node_id = attempt.node_id
        if network is None or node_id is None:
            return
        name = method_name_at(self._node.executed_view(), node_id, "close", provider)
        body = attempt.request.exchange_id
        with suppress(RpcError, PeerUnavailable):
            await first_chunk(network.call(node_id, name, body, timeout_s=CLOSE_TIMEOUT_S))

    def sign(self, request: ExchangeRequest) -> bytes:
        """Sign the request with the current time."""
        encoded = encode(msgspec.structs.replace(request, created_ms=self._node.clock.now_ms()))
        statement = exchange_request_statement(self._node.ledger_id, encoded)
        identity = self._author.identity
        return encode(SignedRequest(encoded, identity.record_key, identity.sign_record(statement)))

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()
