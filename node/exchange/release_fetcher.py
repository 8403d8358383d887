"""Sends an exchange request to the provider and spools the release, resuming it if necessary."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing

import msgspec

from contracts.consortium import member, serving, setting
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
    RELEASE_HEAD,
    ReleaseHead,
    Resume,
    SpooledResult,
    fits,
)
from node.peers.rpc import PeerUnavailable, RpcError, method_at
from node.runtime.node import Node

RESUMPTIONS_MAX = 20
"""Limit of the attempts to continue one broken release."""

RESUME_PAUSE_S = 0.1


class Attempt(msgspec.Struct):
    """A begun exchange, with everything that is needed to request the same one again.

    case_blinding, actor_blinding: open the commitments to the case and to the actor. since_height:
    the ledger's height at the beginning. node_id: the provider's node that may have the request,
    None before one was reached.
    """

    asked: ExchangeRequest
    case_blinding: bytes
    actor_blinding: bytes
    since_height: int
    node_id: bytes | None = None


Remember = Callable[[Attempt], Awaitable[None]]
"""Writes an attempt to disk before the provider's node receives it. Raises Unavailable."""


class IncomingTransfer:
    """A release that is arriving over one or more connections. head: its first chunk, once
    received. heard: time of the last chunk by the loop's clock. until_s: by the same clock, when
    the last chunk has to be there.

    Each chunk is compared with its hash in the head before it is spooled. So a missing, moved or
    changed chunk ends the exchange at once.
    """

    def __init__(self, result: SpooledResult) -> None:
        self.result = result
        self.head: ReleaseHead | None = None
        self._head_bytes = b""
        self.heard = 0.0
        self.until_s = 0.0

    async def take(self, chunks: AsyncGenerator[bytes, None]) -> None:
        """Receive chunks over one connection. Raises ExchangeRefused, RpcError, PeerUnavailable."""
        first = True
        async with aclosing(chunks):  # else the line stays blocked after an error
            async for chunk in chunks:
                self.heard = asyncio.get_running_loop().time()
                if self.heard > self.until_s:
                    raise ExchangeRefused("provider-unavailable", "it sends for longer than it may")
                if first:
                    self._begin(chunk)
                    first = False
                    continue
                assert self.head is not None, "the head came first"
                if not fits(chunk, self.result.count, self.head.hashes):
                    raise ExchangeRefused("receipt-mismatch", "a chunk is not the one announced")
                self.result.add(chunk)

    def _begin(self, head: bytes) -> None:
        if self.head is not None:
            if head != self._head_bytes:
                raise ExchangeRefused("receipt-mismatch", "the release went on as another one")
            return
        try:
            self.head = RELEASE_HEAD.decode(head)
        except Malformed as error:
            raise ExchangeRefused("malformed-answer", str(error)) from None
        self._head_bytes = head

    def whole(self) -> ReleaseHead:
        """Return the head, once all chunks that it announces are there. Raises ExchangeRefused."""
        if self.head is None:
            raise ExchangeRefused("malformed-answer", "the provider sent nothing")
        if self.result.count != len(self.head.hashes):
            raise ExchangeRefused("receipt-mismatch", "the release ended early")
        self.result.finish()
        return self.head


class ReleaseFetcher:
    """The client of the `exchange` and `resume` RPCs."""

    def __init__(self, *, node: Node, author: RecordSigner) -> None:
        self._node = node
        self._author = author

    async def fetch(
        self,
        attempt: Attempt,
        known: Grant,
        result: SpooledResult,
        timeout_s: float,
        remember: Remember | None,
    ) -> ReleaseHead:
        """Receive the release from the first of the provider's nodes that is reachable.

        Once a node may have the request, no other is asked, because that would make a second
        receipt. If the connection breaks, the same release continues with the next chunk. Returns
        the head.
        """
        provider = known.request.provider
        view = self._node.executed_view()
        served_by = member(view, serving(view, provider))
        assert served_by is not None, "a grant's provider is a member"
        network = self._node.network
        assert network is not None
        transfer = IncomingTransfer(result)
        failure: Exception | None = None
        nodes = served_by.nodes if attempt.node_id is None else (attempt.node_id,)
        for node_id in nodes:
            try:
                if node_id != self._node.identity.node_id:
                    await network.reach(node_id, timeout_s=timeout_s)
                if attempt.node_id is None:
                    attempt.node_id = node_id
                    if remember is not None:
                        await remember(attempt)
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
    ) -> ReleaseHead:
        """Receive the release from one node. Raises PeerUnavailable if it does not serve the
        provider, and ExchangeRefused."""
        network, asked = self._node.network, attempt.asked
        assert network is not None
        failure: Exception | None = None
        method, body = "exchange", self.sign(asked)
        window_s = setting(self._node.executed_view(), "release-window-ms") / 1000
        transfer.until_s = self._now() + timeout_s + window_s + timeout_s  # to read, send, arrive
        for _ in range(RESUMPTIONS_MAX):
            transfer.heard = self._now()
            try:
                name = method_at(self._node.executed_view(), node_id, method, provider)
                await transfer.take(network.call(node_id, name, body, timeout_s=timeout_s))
                return transfer.whole()
            except RpcError as error:
                if error.code == "unknown-method":
                    attempt.node_id = None
                    raise PeerUnavailable(f"{node_id.hex()[:16]}… does not serve it") from None
                if error.code != "unknown-exchange" or transfer.head is not None:
                    raise ExchangeRefused(error.code, error.detail) from None
                method, body = "exchange", self.sign(asked)  # it did not arrive
            except PeerUnavailable as error:
                if self._now() - transfer.heard >= timeout_s:
                    raise ExchangeRefused("provider-unavailable", str(error)) from None
                failure = error
                method = "resume"
                body = encode(Resume(asked.exchange_id, transfer.result.count))
                await asyncio.sleep(RESUME_PAUSE_S)
        raise ExchangeRefused("release-broken", f"the line broke again and again: {failure}")

    def sign(self, asked: ExchangeRequest) -> bytes:
        """Sign the request with the current time."""
        request = encode(msgspec.structs.replace(asked, created_ms=self._node.clock.now_ms()))
        statement = exchange_request_statement(self._node.ledger_id, request)
        identity = self._author.identity
        return encode(SignedRequest(request, identity.record_key, identity.sign_record(statement)))

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()
