"""Sends an exchange request to the provider and spools the release, resuming it if necessary."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress

import msgspec

from contracts.consortium import get_member, get_serving_department, get_setting
from contracts.exchanges import (
    ExchangeRequest,
    SignedRequest,
)
from contracts.grants import Grant
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.statements import exchange_request_statement
from node.credentials.record_signer import RecordSigner
from node.exchange.errors import ExchangeRefused
from node.exchange.spool import (
    KEEP_ALIVE,
    RELEASE_HEADER,
    ReleaseHeader,
    Resume,
    SpooledResult,
)
from node.peers.rpc import PeerUnavailable, RpcError, first_chunk, method_name_at
from node.runtime.node import Node

RESUMPTIONS_MAX = 20
"""Maximum number of attempts to resume an interrupted release without receiving a chunk."""

RESUME_DELAY_S = 0.1

EXPORT_RESUME_DELAY_S_MAX = 3.0
"""For an export the delay doubles up to this limit, so that the attempts span most of a minute."""

CLOSE_TIMEOUT_S = 1.0

Progress = Callable[[int, int], None]
"""Receives the bytes received so far and the total. Called on the event loop."""


class Attempt(msgspec.Struct):
    """A started exchange, with everything needed to send the same request again.

    Attributes:
        case_blinding: Opens the commitment to the case.
        actor_blinding: Opens the commitment to the actor.
        since_height: Ledger height when the exchange started.
        node_id: The provider node that may have received the request; None until one is reached.
    """

    request: ExchangeRequest
    case_blinding: bytes
    actor_blinding: bytes
    since_height: int
    node_id: bytes | None = None


PersistAttempt = Callable[[Attempt], Awaitable[None]]
"""Persists an attempt before it is sent to the provider. May raise `Unavailable`."""


class IncomingTransfer:
    """A release that is being received, over one or more connections.

    Each chunk is checked against its hash in the header on arrival, so a missing, reordered or
    modified chunk aborts the exchange immediately.

    Attributes:
        is_export: Whether the content is a file, which is hashed and spooled in threads.
        header: The release header, once received.
        last_activity_s: Event loop time of the latest chunk or connection attempt.
        deadline_s: Event loop time by which the last chunk must arrive, or the header of an export.
    """

    def __init__(
        self, result: SpooledResult, *, is_export: bool = False, progress: Progress | None = None
    ) -> None:
        self.result = result
        self.is_export = is_export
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
                has_deadline = self.header is None or not self.is_export
                if has_deadline and self.last_activity_s > self.deadline_s:
                    raise ExchangeRefused("provider-unavailable", "the release took too long")
                if self.header is None and chunk == KEEP_ALIVE:
                    continue
                if is_header:
                    self._accept_header(chunk)
                    is_header = False
                elif self.is_export:
                    await asyncio.to_thread(self._accept_chunk, chunk)
                else:
                    self._accept_chunk(chunk)
                if self._progress is not None and self.header is not None:
                    self._progress(self.result.size_bytes, self.header.size_bytes)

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

    async def finish(self) -> ReleaseHeader:
        """Finish the result and return the header. Raise `ExchangeRefused` if it is incomplete."""
        if self.header is None:
            raise ExchangeRefused("malformed-response", "the provider sent nothing")
        if self.result.count != len(self.header.hashes):
            raise ExchangeRefused("receipt-mismatch", "the release ended early")
        if self.is_export:
            await asyncio.to_thread(self.result.finish)
        else:
            self.result.finish()
        return self.header


class ReleaseFetcher:
    """The client of the `exchange`, `resume` and `close` RPCs."""

    def __init__(self, *, node: Node, author: RecordSigner) -> None:
        self._node = node
        self._author = author

    async def fetch(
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
        provider = grant.request.provider
        view = self._node.executed_view()
        serving_member = get_member(view, get_serving_department(view, provider))
        assert serving_member is not None, "a grant's provider is a member"
        network = self._node.network
        assert network is not None
        failure: Exception | None = None
        nodes = serving_member.nodes if attempt.node_id is None else (attempt.node_id,)
        for node_id in nodes:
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
        network, request = self._node.network, attempt.request
        assert network is not None
        failure: Exception | None = None
        method, body = "exchange", self.sign(request)
        window_s = get_setting(self._node.executed_view(), "release-window-ms") / 1000
        # Allow for the provider's read of its source, the release window, and the network.
        transfer.deadline_s = self._now() + timeout_s + window_s + timeout_s
        if transfer.is_export:
            transfer.deadline_s += self._node.config.limits.export_timeout_ms / 1000
        delay_s_max = EXPORT_RESUME_DELAY_S_MAX if transfer.is_export else RESUME_DELAY_S
        attempts = 0
        while attempts < RESUMPTIONS_MAX:
            attempts += 1
            transfer.last_activity_s, received = self._now(), transfer.result.count
            try:
                name = method_name_at(self._node.executed_view(), node_id, method, provider)
                await transfer.receive(network.call(node_id, name, body, timeout_s=timeout_s))
                return await transfer.finish()
            except RpcError as error:
                if error.code == "unknown-method":
                    attempt.node_id = None
                    raise PeerUnavailable(
                        f"{node_id.hex()[:16]}… does not serve the provider"
                    ) from None
                if error.code != "unknown-exchange" or transfer.header is not None:
                    raise ExchangeRefused(error.code, error.detail) from None
                method, body = "exchange", self.sign(request)  # the request never arrived
            except PeerUnavailable as error:
                if self._now() - transfer.last_activity_s >= timeout_s:
                    raise ExchangeRefused("provider-unavailable", str(error)) from None
                failure = error
                method = "resume"
                body = encode(Resume(request.exchange_id, transfer.result.count))
                if transfer.result.count > received:
                    attempts = 0
                await asyncio.sleep(min(RESUME_DELAY_S * 2**attempts, delay_s_max))
        raise ExchangeRefused("release-interrupted", f"connection lost repeatedly: {failure}")

    async def close(self, attempt: Attempt, provider: str) -> None:
        """Let the provider discard an export, complete or not. If this fails, it expires."""
        network, node_id = self._node.network, attempt.node_id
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
