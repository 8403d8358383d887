"""What differs between the kinds of exchange at the consumer. `client` has the common pipeline."""

import re
import secrets
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from contracts.access_modes import accessed_fields, classify_query, named_fields
from contracts.catalogue import Dataset, Query
from contracts.exchanges import FILE_MEDIA_TYPES, ROWS_MEDIA_TYPE, ExchangeRequest, Receipt
from contracts.grants import Grant
from contracts.services import CALL_MEDIA_TYPE, SAFE_METHODS, ResponseHead
from ledger.codec import encode_for_peer
from ledger.tree import leaf_hash
from node.config import LimitsSection
from node.gateway.exchange.consumer.data_response import VerifiedContent
from node.gateway.exchange.consumer.deadlines import Deadline, StrictDeadline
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
    ReleaseHeader,
)
from node.gateway.exchange.service_errors import is_service_error
from node.gateway.exchange.spool import Spool, SpooledResult
from node.gateway.protocols.messages import ParsedRequest
from node.replication.runtime.metrics import Metrics
from node.system import tracing
from node.system.threads import in_thread


class Release(NamedTuple):
    """A provider's response to a request, with the certified receipt that matches its header."""

    request: ExchangeRequest
    header: ReleaseHeader
    receipt: Receipt
    result: SpooledResult


class ExchangeKind(ABC):
    """One request of an application, which may take several attempts.

    The pipeline calls the same methods for every kind, and a kind overrides those that differ.

    Attributes:
        template: The request without the ids, commitments and times of an attempt.
        expected: What the request determines about its receipt.
        timeout_s: How long to wait for a node, and then for the receipt in this node's ledger.
        body: The request body of a service call.
        traceparent: The application's trace context, or empty.
    """

    body = b""
    traceparent = ""

    def __init__(
        self, template: ExchangeRequest, grant: Grant, expected: Expected, timeout_s: float
    ) -> None:
        self.template = template
        self.grant = grant
        self.expected = expected
        self.timeout_s = timeout_s

    def start_deadline(self, limits: LimitsSection) -> Deadline:
        """Start the timeout. By default, a response may take as long as an export."""
        return Deadline(self.timeout_s, extension_s=limits.export_timeout_ms / 1000)

    def is_repeatable(self) -> bool:
        """Return True if another node may execute the request a second time."""
        return True

    def may_resend(self) -> bool:
        """Return True if the request may be sent again to a node that no longer knows it."""
        return True

    def choose_spool(self, *, rows: Spool, files: Spool) -> Spool:
        """Return the spool for the result. Files must not take the space of rows."""
        return rows if self.expected.media_type == ROWS_MEDIA_TYPE else files

    def choose_routing_key(self) -> bytes | None:
        """Return the rendezvous key."""
        limits = self.grant.request.limits
        # Exchanges in flight at two nodes could exceed these limits, so one node is preferred.
        if limits.rows_max or limits.size_bytes_max or limits.subjects_max:
            return self.grant.grant_id
        return secrets.token_bytes(16)

    def choose_blinding(self) -> bytes:
        """Return the request blinding of a new attempt."""
        return secrets.token_bytes(32)

    def build_rpc(self, signed: bytes, rules: int) -> tuple[str, bytes]:
        """Return the method and the body of the RPC that carries the signed request."""
        del rules
        return "exchange", signed

    async def abandon(self, close: Callable[[], Awaitable[None]]) -> None:
        """Give up an attempt that has no response. `close` would tell the provider to stop."""
        del close

    def get_encoded_head(self, result: SpooledResult) -> bytes | None:
        """Return the part of the result that the vault keeps (`ConsumerEntry.head`), if any."""
        return None

    def get_receipt_hashes(self, header: ReleaseHeader) -> Sequence[bytes]:
        """Return the hashes of the chunks that the receipt must commit to."""
        return header.hashes

    @abstractmethod
    async def verify_content(self, release: Release) -> VerifiedContent:
        """Verify the result against its receipt, or raise `ExchangeRefused`."""

    def record_latency(self, metrics: Metrics, latency_s: float) -> None:
        """Record how long a served request took."""
        metrics.consumer_latency.labels(self.grant.request.provider).observe(latency_s)

    def record_cancellation(self, metrics: Metrics) -> None:
        """Count a failure, because the caller stopped waiting for the provider."""
        metrics.count_consumer_request(self.grant.request.provider, "failed")


class _DatasetRead(ExchangeKind):
    """A request that consists of fields and a query."""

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

    async def verify_content(self, release: Release) -> VerifiedContent:
        """Verify the fields and the number of the rows."""
        request, _, receipt, result = release
        if result.is_small:
            chunk = verify_rows(request, receipt, result)
        else:
            chunk = await in_thread(verify_rows, request, receipt, result)
        return VerifiedContent(ROWS_MEDIA_TYPE, single_chunk=chunk)


class TableQuery(_DatasetRead):
    """A lookup or a search."""

    def start_deadline(self, limits: LimitsSection) -> Deadline:
        """Apply the caller's timeout to the response too."""
        return StrictDeadline(self.timeout_s)


class AccessLogQuery(_DatasetRead):
    """A portal's request for one period of a person's access log, which can take long to prove."""

    def choose_routing_key(self) -> None:
        """Prefer one node, which also enforces the rate limit per person."""

    def record_latency(self, metrics: Metrics, latency_s: float) -> None:
        """Record nothing, because the duration depends on the size of the log."""


class Export(_DatasetRead):
    """A copy of a table, as a file."""

    def is_repeatable(self) -> bool:
        """Return False, because an export can take an hour and a large part of a quota."""
        return False

    async def abandon(self, close: Callable[[], Awaitable[None]]) -> None:
        """Tell the provider to stop reading."""
        await close()

    async def verify_content(self, release: Release) -> VerifiedContent:
        """Verify the size of the file."""
        _, header, receipt, result = release
        verify_file(receipt, result, rows=header.rows)
        return VerifiedContent(header.media_type, rows=header.rows, warnings=header.warnings)

    def record_latency(self, metrics: Metrics, latency_s: float) -> None:
        """Record nothing, because the duration depends on the size of the table."""

    def record_cancellation(self, metrics: Metrics) -> None:
        """Count nothing, because deleting an export job is no failure of the provider."""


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
        self._operation = operation
        self.body = parsed.body
        if re.match(tracing.TRACEPARENT_PATTERN, traceparent):
            self.traceparent = traceparent

    def is_repeatable(self) -> bool:
        """Return True if the HTTP method is safe."""
        return self._method in SAFE_METHODS

    def may_resend(self) -> bool:
        """Return True if the operation allows it."""
        return self._operation.may_resend

    def build_rpc(self, signed: bytes, rules: int) -> tuple[str, bytes]:
        """Add the request body, unless it is so large that the provider must fetch it."""
        inline = self.body if len(self.body) <= INLINE_BODY_BYTES_MAX else b""
        return CALL_METHOD, encode_for_peer(CallEnvelope(signed, inline, self.traceparent), rules)

    def get_encoded_head(self, result: SpooledResult) -> bytes:
        """Return the status and headers, without which the body cannot be proven."""
        return result.chunk(0)

    async def verify_content(self, release: Release) -> VerifiedContent:
        """Verify the head of the response, and its body like a file."""
        head = read_head(self._method, release.result)
        verify_file(release.receipt, release.result, rows=1, start=1)
        return await _describe_response(head, release.result)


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

    def is_repeatable(self) -> bool:
        """Return False, whatever the HTTP method."""
        return False

    def choose_blinding(self) -> bytes:
        """Keep the write's id, so that the ledger refuses a second execution at any node."""
        return self._blinding

    def get_receipt_hashes(self, header: ReleaseHeader) -> Sequence[bytes]:
        """Return the hash of one empty chunk, because the receipt precedes the response."""
        return (leaf_hash(b""),)

    async def verify_content(self, release: Release) -> VerifiedContent:
        """Verify the response against the certified outcome."""
        request, header, receipt, result = release
        head = read_head(self._method, result)
        verify_chunk_sizes(result.sizes[1:])
        verify_amounts(receipt, rows=1, size_bytes=0)
        await self._verifier.verify_outcome(request, self.grant, header, head, self.timeout_s)
        return await _describe_response(head, result, header.outcome_record)


async def _describe_response(
    head: ResponseHead, result: SpooledResult, outcome_record: bytes | None = None
) -> VerifiedContent:
    is_error = head.status >= 500 and await in_thread(is_service_error, head, result)
    return VerifiedContent(
        CALL_MEDIA_TYPE, head=head, outcome_record=outcome_record, is_service_error=is_error
    )
