"""Sends an exchange request to one node of the provider, and spools the release.

A small result follows its header at once. A large one is fetched with the `resume` RPC on a
connection of its own, so that it does not delay lookups. After a lost connection the release
resumes at the next chunk, unless another node can take the request.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial

import msgspec

from common.error_codes import get_error_code
from contracts.consortium import get_setting
from contracts.exchanges import ROWS_MEDIA_TYPE, ExchangeRequest, SignedRequest
from contracts.request_signatures import summarize_request
from ledger.codec import encode_for_peer
from ledger.errors import Malformed
from ledger.types import NodeId
from node.gateway.exchange.consumer.balancer import Failover
from node.gateway.exchange.consumer.deadlines import Deadline
from node.gateway.exchange.consumer.kinds import ExchangeKind
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.messages import (
    FILE_CHUNK_BYTES,
    RELEASE_HEADER,
    ReleaseHeader,
    Resume,
    needs_dedicated_connection,
)
from node.gateway.exchange.spool import SpooledResult, is_long_transfer
from node.replication.credentials.record_signer import RecordSigner
from node.replication.peers.network import PeerNetwork
from node.replication.peers.rpc import PeerUnavailable, RpcError, first_chunk, method_name_at
from node.replication.runtime.node import Node
from node.system import tracing
from node.system.threads import in_thread

IDLE_TIMEOUT_S = 1.5
"""How long a node may leave pings unanswered while another node could take the request."""

RESUMPTIONS_MAX = 20
"""Maximum number of attempts to resume an interrupted release without receiving a chunk."""

RESUME_DELAY_S = 0.1
"""The first delay before a resumption. It doubles, but all of them fit into the timeout."""

LONG_IDLE_S = 90.0
"""A long transfer fails if no chunk arrives for this long."""

CLOSE_TIMEOUT_S = 1.0

ProgressCallback = Callable[[int, int], None]
"""Receives the bytes received so far and the total. Called on the event loop."""


class IncomingTransfer:
    """A release that is being received, over one or more connections.

    Each chunk is checked against its hash in the header on arrival, so a missing, reordered or
    modified chunk aborts the exchange immediately.

    Args:
        media_type: The expected media type.

    Attributes:
        header: The release header, once received.
        renews_window: Whether the header announces a long transfer (`is_long_transfer`).
    """

    def __init__(
        self,
        result: SpooledResult,
        media_type: str = ROWS_MEDIA_TYPE,
        progress: ProgressCallback | None = None,
    ) -> None:
        self.result = result
        self.header: ReleaseHeader | None = None
        self.renews_window = False
        self._media_type = media_type
        self._progress = progress
        self._header_bytes = b""

    async def receive(self, chunks: AsyncGenerator[bytes], on_progress: Callable[[], None]) -> None:
        """Receive the header and any chunks over one connection.

        Args:
            on_progress: Called for the first header, and for each chunk of a long transfer.

        Raises:
            ExchangeRefused: The header or a chunk is invalid.
            RpcError: The provider returned an error.
            PeerUnavailable: The connection was lost.
        """
        async with aclosing(chunks):  # otherwise an error leaves the connection blocked
            header = await anext(chunks, None)
            if header is None:
                raise ExchangeRefused("malformed-response", "the provider sent nothing")
            if self.header is None:
                self._accept_header(header)
                on_progress()
            elif header != self._header_bytes:
                raise ExchangeRefused("receipt-mismatch", "the resumed release has another header")
            async for chunk in chunks:
                if self.renews_window:
                    await in_thread(self._accept_chunk, chunk)
                    on_progress()
                else:
                    self._accept_chunk(chunk)
                self._report_progress()

    async def finish(self) -> ReleaseHeader:
        """Finish the result and return the header. Raise `ExchangeRefused` if it is incomplete."""
        if self.header is None or self.result.count != len(self.header.hashes):
            raise ExchangeRefused("receipt-mismatch", "the release ended early")
        if self.renews_window:
            await in_thread(self.result.finish)
        else:
            self.result.finish()
        return self.header

    def _accept_header(self, header: bytes) -> None:
        try:
            self.header = RELEASE_HEADER.decode(header)
        except Malformed as error:
            raise ExchangeRefused("malformed-response", str(error)) from None
        self._header_bytes = header
        # Not the header's media type: a provider must not lift the deadline of a query.
        self.renews_window = is_long_transfer(self._media_type, self.header.size_bytes)
        self._report_progress()

    def _accept_chunk(self, chunk: bytes) -> None:
        assert self.header is not None, "the header arrives first"
        number = self.result.count
        self.result.add(chunk)
        if self.header.hashes[number : number + 1] != (self.result.hashes[number],):
            raise ExchangeRefused("receipt-mismatch", "a chunk does not match its hash")

    def _report_progress(self) -> None:
        if self._progress is not None and self.header is not None:
            self._progress(self.result.size_bytes, self.header.size_bytes)


@dataclass(slots=True, kw_only=True)
class Attempt:
    """One exchange with one of the provider's nodes.

    Attributes:
        is_sent: Whether the node may have received the request.
    """

    kind: ExchangeKind
    request: ExchangeRequest
    node_id: NodeId
    transfer: IncomingTransfer
    failover: Failover
    deadline: Deadline
    is_sent: bool = False

    @property
    def idle_timeout_s(self) -> float:
        """How long the node may be silent before it is given up."""
        if self.transfer.renews_window:
            return LONG_IDLE_S
        return (
            IDLE_TIMEOUT_S if self.failover.can_repeat else max(IDLE_TIMEOUT_S, self.kind.timeout_s)
        )


class ReleaseFetcher:
    """The client of the `exchange`, `call`, `resume` and `close` RPCs."""

    def __init__(self, *, node: Node, author: RecordSigner) -> None:
        self._node = node
        self._author = author
        self._attempts: dict[bytes, Attempt] = {}

    async def fetch(self, attempt: Attempt) -> ReleaseHeader:
        """Receive a release into `attempt.transfer`, and return its header.

        Raises:
            ExchangeRefused: The provider refused, its node failed, or the deadline has passed.
        """
        transfer = attempt.transfer
        await self._connect(attempt)
        self._attempts[attempt.request.exchange_id] = attempt
        attempt.is_sent = True
        try:
            await self._receive_in_time(attempt)
            return await transfer.finish()
        finally:
            del self._attempts[attempt.request.exchange_id]
            if transfer.renews_window:
                await self._close(attempt)
            elif transfer.header is None:
                await attempt.kind.abandon(partial(self._close, attempt))

    async def serve_body(self, sender: bytes, exchange_id: bytes) -> AsyncIterator[bytes]:
        """Handle the `call-body` RPC: yield a request body to the node that received its call."""
        attempt = self._attempts.get(exchange_id)
        if attempt is None or attempt.node_id != sender:
            raise RpcError("unknown-exchange", "no such call to your node is in progress")
        body = attempt.kind.body
        for start in range(0, len(body), FILE_CHUNK_BYTES):
            yield body[start : start + FILE_CHUNK_BYTES]

    def sign(self, request: ExchangeRequest, *, timeout_ms: int = 0) -> bytes:
        """Sign the request with the time left until its deadline."""
        rules = self._node.rules
        encoded = encode_for_peer(msgspec.structs.replace(request, timeout_ms=timeout_ms), rules)
        summary = summarize_request(self._node.first_ledger_id, request, encoded)
        statement = summary.statement(self._node.ledger_id)
        identity = self._author.identity
        signed = SignedRequest(encoded, identity.record_key, identity.sign_record(statement))
        return encode_for_peer(signed, rules)

    @property
    def _network(self) -> PeerNetwork:
        assert self._node.network is not None, "the node is running"
        return self._node.network

    async def _connect(self, attempt: Attempt) -> None:
        """Connect before anything is sent, so that even a write can still go to another node."""
        if attempt.node_id == self._node.identity.node_id:
            return
        try:
            await self._network.get_rpc_client(
                attempt.node_id,
                timeout_s=max(IDLE_TIMEOUT_S, attempt.deadline.node_due_s - _now_s()),
                idle_timeout_s=IDLE_TIMEOUT_S if attempt.failover.has_other_node else None,
            )
        except PeerUnavailable as error:
            detail = f"no node of {attempt.kind.grant.request.provider} can be reached: {error}"
            raise ExchangeRefused("provider-unavailable", detail) from None

    async def _receive_in_time(self, attempt: Attempt) -> None:
        """Wait for the header until the deadline. After it, the release has its own timeouts."""
        kind, transfer = attempt.kind, attempt.transfer
        window_s = get_setting(self._node.executed_view(), "release-window-ms") / 1000

        def extend() -> None:
            allowed_s = LONG_IDLE_S if transfer.renews_window else window_s + kind.timeout_s
            timeout.reschedule(_now_s() + allowed_s)

        try:
            async with asyncio.timeout_at(attempt.deadline.response_due_s) as timeout:
                await self._receive(attempt, extend)
        except TimeoutError:
            raise self._explain_timeout(attempt) from None

    async def _receive(self, attempt: Attempt, on_progress: Callable[[], None]) -> None:
        """Send the request, and resume its release until the provider has sent everything."""
        transfer = attempt.transfer
        is_resumption = False
        failures = 0
        while True:
            received, started_s = transfer.result.count, _now_s()
            try:
                with tracing.span("request release", kind="CLIENT"):
                    await transfer.receive(self._call(attempt, is_resumption), on_progress)
                assert transfer.header is not None, "a response starts with the header"
                if is_resumption or not needs_dedicated_connection(transfer.header.size_bytes):
                    return
                is_resumption = True
            except RpcError as error:
                _check_may_resend(attempt, error, is_resumption=is_resumption, failures=failures)
                is_resumption = False
            except PeerUnavailable as error:
                failures = 1 if transfer.result.count > received else failures + 1
                self._check_may_resume(attempt, error, failures, waited_s=_now_s() - started_s)
                is_resumption = True
                delay_s_max = attempt.idle_timeout_s / (1.5 * RESUMPTIONS_MAX)
                await asyncio.sleep(min(RESUME_DELAY_S * 2 ** (failures - 1), delay_s_max))

    def _call(self, attempt: Attempt, is_resumption: bool) -> AsyncGenerator[bytes]:
        kind, request, transfer = attempt.kind, attempt.request, attempt.transfer
        if is_resumption:
            resume = Resume(request.exchange_id, transfer.result.count)
            method, body = "resume", encode_for_peer(resume, self._node.rules)
        else:
            signed = self.sign(request, timeout_ms=attempt.deadline.get_provider_timeout_ms())
            method, body = kind.build_rpc(signed, self._node.rules)
        return self._network.call(
            attempt.node_id,
            self._get_method_name(attempt, method),
            body,
            timeout_s=_NO_TIMEOUT_S,
            traceparent=tracing.get_traceparent() or kind.traceparent,
            dedicated=is_resumption,
            idle_timeout_s=attempt.idle_timeout_s,
        )

    def _check_may_resume(
        self, attempt: Attempt, error: PeerUnavailable, failures: int, *, waited_s: float
    ) -> None:
        """Give a node up if it stays away, or if another can answer sooner."""
        is_silent = waited_s >= attempt.idle_timeout_s and not self._is_responsive(attempt)
        if is_silent or (attempt.failover.can_repeat and not attempt.transfer.renews_window):
            detail = f"the provider's node stopped responding: {error}"
            raise ExchangeRefused("provider-unavailable", detail) from None
        if failures >= RESUMPTIONS_MAX:
            detail = f"the connection to the provider's node was lost, and stayed down: {error}"
            raise ExchangeRefused("release-interrupted", detail) from None

    def _explain_timeout(self, attempt: Attempt) -> ExchangeRefused:
        if not self._is_responsive(attempt):
            detail = "the provider's node does not respond: it or the link to it is down"
            return ExchangeRefused("provider-unavailable", detail)
        if attempt.transfer.header is not None:
            return ExchangeRefused("release-interrupted", "the response arrived too slowly")
        if (reason := self._node.cut_off_reason) is not None:  # the quorum may be lost
            detail = f"the request was sent, but no receipt arrived in time; {reason}"
            return ExchangeRefused("no-leader", detail)
        remedy = attempt.deadline.remedy
        detail = f"the provider's node is connected, but had no response in time; {remedy}"
        return ExchangeRefused("deadline-exceeded", detail)

    def _is_responsive(self, attempt: Attempt) -> bool:
        return self._network.is_responsive(attempt.node_id)

    def _get_method_name(self, attempt: Attempt, method: str) -> str:
        provider = attempt.kind.grant.request.provider
        return method_name_at(self._node.executed_view(), attempt.node_id, method, provider)

    async def _close(self, attempt: Attempt) -> None:
        """Let the provider discard a transfer, complete or not. If this fails, it expires."""
        name, body = self._get_method_name(attempt, "close"), attempt.request.exchange_id
        with suppress(RpcError, PeerUnavailable, TimeoutError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await first_chunk(
                    self._network.call(attempt.node_id, name, body, timeout_s=CLOSE_TIMEOUT_S)
                )


_NO_TIMEOUT_S = 365 * 86_400.0
"""The RPC's own timeout, which `_receive_in_time` replaces."""


def _check_may_resend(
    attempt: Attempt, error: RpcError, *, is_resumption: bool, failures: int
) -> None:
    """Raise a provider's error, unless it only says that the request must be sent again.

    That is so if the request never arrived, or the node has restarted.
    """
    code, detail = error.code, error.detail
    is_forgotten = is_resumption and code == "unknown-exchange"
    if is_forgotten and attempt.transfer.header is None and attempt.kind.may_resend():
        return
    is_first_response = not is_resumption and not failures
    is_lost = code in ("repeated-exchange", "unknown-exchange")
    if not is_first_response and (is_lost or not get_error_code(code).may_have_run):
        # These say nothing about what happened to the request before.
        detail = f"the provider's node may have executed the request, but lost it ({code})"
        code = "unknown-exchange"
    raise ExchangeRefused(code, detail, retry_after_s=error.retry_after_s) from None


def _now_s() -> float:
    return asyncio.get_running_loop().time()
