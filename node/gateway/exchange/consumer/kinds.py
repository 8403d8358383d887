"""What differs between the kinds of exchange at the consumer. `client` has the common pipeline."""

import re
import secrets
from abc import ABC, abstractmethod
from typing import NamedTuple

from contracts.access_modes import accessed_fields, classify_query, named_fields
from contracts.catalogue import Dataset, Query
from contracts.exchanges import FILE_MEDIA_TYPES, ROWS_MEDIA_TYPE, ExchangeRequest, Receipt
from contracts.grants import Grant
from contracts.services import CALL_MEDIA_TYPE, SAFE_METHODS, ResponseHead
from ledger.codec import encode
from node.gateway.exchange.consumer.receipt_verifier import (
    Expected,
    ReceiptVerifier,
    read_head,
    verify_amounts,
    verify_chunk_sizes,
    verify_file,
    verify_rows,
)
from node.gateway.exchange.messages import (
    CALL_METHOD,
    INLINE_BODY_BYTES_MAX,
    CallEnvelope,
    Chunk,
    ReleaseHeader,
)
from node.gateway.exchange.spool import SpooledResult
from node.gateway.protocols.messages import ParsedRequest
from node.system import tracing
from node.system.threads import in_thread


class Release(NamedTuple):
    """A provider's response to a request, with the certified receipt that matches its header."""

    request: ExchangeRequest
    header: ReleaseHeader
    receipt: Receipt
    result: SpooledResult


class Content(NamedTuple):
    """The parts of a result that were decoded to verify it. See `client.DataResponse`.

    Attributes:
        outcome_record: For a write, the id of the verified `write.outcome` record.
    """

    single_chunk: Chunk | None = None
    head: ResponseHead | None = None
    outcome_record: bytes | None = None


class ExchangeKind(ABC):
    """One request of an application, which may take several attempts.

    Attributes:
        template: The request without the ids, commitments and times of an attempt.
        expected: What the request determines about its receipt.
        timeout_s: How long to wait for a node, and then for the receipt in this node's ledger.
        has_deadline: Whether `timeout_s` also limits the wait for the response.
        is_repeatable: Whether another node may execute it a second time.
        may_resend: Whether it may be sent again to a node that no longer knows it.
        is_cancellable: Whether the provider is told to stop reading when the caller gives up.
        body: The request body of a service call.
        traceparent: The application's trace context, or empty.
    """

    has_deadline = False
    is_repeatable = True
    may_resend = True
    is_cancellable = False
    body = b""
    traceparent = ""

    def __init__(
        self, template: ExchangeRequest, grant: Grant, expected: Expected, timeout_s: float
    ) -> None:
        self.template = template
        self.grant = grant
        self.expected = expected
        self.timeout_s = timeout_s

    def choose_routing_key(self) -> bytes | None:
        """Return the rendezvous key."""
        limits = self.grant.request.limits
        # Each node counts these limits for itself, so such a grant stays with one node.
        if limits.rows_max or limits.size_bytes_max or limits.subjects_max:
            return self.grant.grant_id
        return secrets.token_bytes(16)

    def choose_blinding(self) -> bytes:
        """Return the request blinding of a new attempt."""
        return secrets.token_bytes(32)

    def build_rpc(self, signed: bytes) -> tuple[str, bytes]:
        """Return the method and the body of the RPC that carries the signed request."""
        return "exchange", signed

    @abstractmethod
    async def verify_content(self, release: Release) -> Content:
        """Verify the result against its receipt, or raise `ExchangeRefused`."""


class TableQuery(ExchangeKind):
    """A lookup or a search."""

    has_deadline = True

    def __init__(
        self,
        template: ExchangeRequest,
        grant: Grant,
        dataset: Dataset,
        query: Query,
        *,
        timeout_s: float,
    ) -> None:
        accessed = accessed_fields(dataset, grant.request, template.fields, query)
        expected = Expected(
            FILE_MEDIA_TYPES[query.file_format] if query.file_format else ROWS_MEDIA_TYPE,
            classify_query(query),
            named_fields(query, accessed),
            may_find_others=len(accessed) > 1,
        )
        super().__init__(template, grant, expected, timeout_s)

    async def verify_content(self, release: Release) -> Content:
        """Verify the fields and the number of the rows."""
        request, _, receipt, result = release
        if result.is_small:
            return Content(verify_rows(request, receipt, result))
        return Content(await in_thread(verify_rows, request, receipt, result))


class AccessLogQuery(TableQuery):
    """A portal's request for one period of a person's access log, which can take long to prove."""

    has_deadline = False

    def choose_routing_key(self) -> None:
        """Prefer one node, which also enforces the rate limit per person."""


class Export(TableQuery):
    """A copy of a table. It can take an hour and a large part of a quota, so it is not repeated."""

    has_deadline = False
    is_repeatable = False
    is_cancellable = True

    async def verify_content(self, release: Release) -> Content:
        """Verify the size of the file."""
        verify_file(release.receipt, release.result, rows=release.header.rows)
        return Content()


class Call(ExchangeKind):
    """A call of an operation that reads."""

    def __init__(
        self,
        template: ExchangeRequest,
        grant: Grant,
        parsed: ParsedRequest,
        *,
        traceparent: str,
        timeout_s: float,
    ) -> None:
        operation = parsed.operation
        expected = Expected(
            CALL_MEDIA_TYPE,
            operation.effect,
            dict.fromkeys(parsed.call.subjects, frozenset([operation.name])),
            may_find_others=operation.may_find_others,
        )
        super().__init__(template, grant, expected, timeout_s)
        self._method = parsed.call.method
        self.is_repeatable = operation.effect == "read" and self._method in SAFE_METHODS
        self.may_resend = operation.may_resend
        self.body = parsed.body
        if re.match(tracing.TRACEPARENT_PATTERN, traceparent):
            self.traceparent = traceparent

    def build_rpc(self, signed: bytes) -> tuple[str, bytes]:
        """Add the request body, unless it is so large that the provider must fetch it."""
        inline = self.body if len(self.body) <= INLINE_BODY_BYTES_MAX else b""
        return CALL_METHOD, encode(CallEnvelope(signed, inline, self.traceparent))

    async def verify_content(self, release: Release) -> Content:
        """Verify the head of the response, and its body like a file."""
        head = read_head(self._method, release.result)
        verify_file(release.receipt, release.result, rows=1, start=1)
        return Content(head=head)


class Write(Call):
    """A call of an operation that writes. Its outcome commits to the response.

    Args:
        blinding: The request blinding of every attempt, from which the write's id is derived.
    """

    def __init__(
        self,
        template: ExchangeRequest,
        grant: Grant,
        parsed: ParsedRequest,
        *,
        traceparent: str,
        timeout_s: float,
        blinding: bytes,
        verifier: ReceiptVerifier,
    ) -> None:
        super().__init__(template, grant, parsed, traceparent=traceparent, timeout_s=timeout_s)
        self._blinding = blinding
        self._verifier = verifier

    def choose_blinding(self) -> bytes:
        """Keep the write's id, so that the ledger refuses a second execution at any node."""
        return self._blinding

    async def verify_content(self, release: Release) -> Content:
        """Verify the response against the certified outcome."""
        request, header, receipt, result = release
        head = read_head(self._method, result)
        verify_chunk_sizes(result.sizes[1:])
        verify_amounts(receipt, rows=1, size_bytes=0)
        await self._verifier.verify_outcome(request, self.grant, header, head, self.timeout_s)
        return Content(head=head, outcome_record=header.outcome_record)
