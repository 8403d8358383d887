"""The adapter for service calls: one request to a service, and the persons whom it is about."""

import threading
import time
from collections.abc import Callable, Iterator

from msgspec.structs import replace

from contracts.catalogue import Dataset
from contracts.exchanges import ExchangeRequest
from contracts.services import CALL_MEDIA_TYPE
from ledger.codec import encode
from node.config import LimitsSection
from node.gateway.exchange.messages import FILE_CHUNK_BYTES
from node.gateway.exchange.provider.adapter import Adapter, describe_node_timeout
from node.gateway.exchange.service_errors import is_service_error
from node.gateway.exchange.spool import FileWriter, SpooledResult
from node.gateway.protocols.headers import build_response_head
from node.gateway.protocols.messages import InvalidResponse, ParsedRequest, ReleasedResponse
from node.gateway.protocols.responses import find_subjects
from node.gateway.protocols.urls import UrlRewriter
from node.gateway.sources.base import SourceDataError, SourceNotReached, SourceUnavailable
from node.gateway.sources.service import ServiceResponse, ServiceSource
from node.replication.peers.rpc import RpcError
from node.system import tracing


class CallAdapter(Adapter):
    """Calls the service, and spools the head of its response and then the body. A call is one row.

    Args:
        patterns: Those of the resident number.
        rewriter: Translates links, or None if they stay as they are.
        stopping: Interrupts a response of more than one chunk when the node stops.
        on_unreadable: See `find_subjects`. It may block.

    Attributes:
        status: The response's status code, once it has arrived.
        may_have_arrived: False as long as the service certainly did not get the request.
        has_failed: Whether the whole response has arrived, and is a server error.
    """

    def __init__(
        self,
        source: ServiceSource,
        *,
        request: ExchangeRequest,
        parsed: ParsedRequest,
        dataset: Dataset,
        patterns: tuple[str, ...],
        traceparent: str,
        rewriter: UrlRewriter | None,
        limits: LimitsSection,
        stopping: threading.Event,
        on_unreadable: Callable[[], None],
    ) -> None:
        operation = parsed.operation
        super().__init__(
            source, media_type=CALL_MEDIA_TYPE, mode=operation.effect, timeout_s=source.timeout_s
        )
        self.parsed = parsed
        self.status: int | None = None
        self.may_have_arrived = False
        self.has_failed = False
        self._source = source
        self._dataset = dataset
        self._patterns = patterns
        self._dropped_headers = set(source.list_replaced_headers(parsed.call))
        self._rewriter = rewriter
        self._limits = limits
        self._stopping = stopping
        self._on_unreadable = on_unreadable
        context = {
            "Concordat-Consumer": request.consumer,
            "Concordat-Application": request.application,
            "Concordat-Purpose": request.purpose,
            "Concordat-Exchange": request.exchange_id.hex(),
            "traceparent": traceparent,
        }
        self._context = {name: value for name, value in context.items() if value}
        self.named = frozenset(parsed.call.subjects)
        self.subjects = dict.fromkeys(self.named, frozenset([operation.name]))
        self.may_find_others = operation.may_find_others
        self.workload = "short"
        self.abandon_after_s = None  # the source enforces timeouts that restart on progress

    @tracing.traced("call service")
    def fetch(self, result: SpooledResult) -> int:
        """Spool the response, collect its subjects, and return 1. Blocking."""
        self.may_have_arrived = True
        try:
            self._fetch(result)
        except SourceNotReached:
            self.may_have_arrived = False
            raise
        return 1

    def describe_failure(self, error: SourceUnavailable, *, is_reached: bool) -> RpcError:
        """Use `source-unavailable` exactly if another node may send the call without harm."""
        failure = super().describe_failure(error, is_reached=is_reached)
        return failure if is_reached else RpcError("source-unavailable", failure.detail)

    def _describe_timeout(self) -> str:
        return (
            f"the service timed out after {round(1000 * self.timeout_s)} ms; if it normally "
            "needs longer, the provider's operator can raise the source's `timeout_ms`, then run "
            "`systemctl reload concordat`"
        )

    def _fetch(self, result: SpooledResult) -> None:
        call, body = self.parsed.call, self.parsed.body
        headers = tuple(each for each in call.headers if each[0] not in self._dropped_headers)
        call = replace(call, headers=headers)
        if self._rewriter is not None:
            call, body = self._rewriter.rewrite_request(call, body)
        is_write = self.parsed.operation.effect == "write"
        writer = FileWriter(result)
        with self._source.call(call, body, context=self._context, is_write=is_write) as response:
            self.status = response.status if 200 <= response.status <= 599 else None
            try:
                released = self._read(response)
                for data in response.check_released([encode(released.head)]):
                    result.add(data)
                for data in response.check_released(released.body):
                    writer.write(data)
            except InvalidResponse as error:
                raise SourceDataError(
                    f"{self._source.name}: {error}", public_detail=error.public_detail
                ) from None
        writer.finish()
        self.has_failed = is_service_error(released.head, result)

    def _read(self, response: ServiceResponse) -> ReleasedResponse:
        operation = self.parsed.operation
        head = build_response_head(self.parsed.call.method, response.status, response.headers)
        found, body = find_subjects(
            self._dataset,
            operation,
            head.content_type,
            self._enforce_deadline(_translate_errors(response.body)),
            patterns=self._patterns,
            parse_bytes_max=self._limits.result_bytes_max,
            on_unreadable=self._on_unreadable,
        )
        self.subjects = dict.fromkeys(self.named | found, frozenset([operation.name]))
        released = ReleasedResponse(head, body)
        if self._rewriter is not None:
            released = self._rewriter.rewrite_response(released)
        head = replace(released.head, dropped=tuple(sorted(self._dropped_headers)))
        return ReleasedResponse(head, released.body)

    def _enforce_deadline(self, body: Iterator[bytes]) -> Iterator[bytes]:
        deadline_s = time.monotonic() + self._limits.export_timeout_ms / 1000
        size_bytes = 0
        for data in body:
            size_bytes += len(data)
            if size_bytes > FILE_CHUNK_BYTES and self._stopping.is_set():
                detail = "the provider's node is stopping"
                raise SourceUnavailable(detail, public_detail=detail)
            if time.monotonic() > deadline_s:
                detail = describe_node_timeout("export_timeout_ms", self._limits.export_timeout_ms)
                raise SourceUnavailable(detail, cause="timeout", public_detail=detail)
            yield data


def _translate_errors(body: Iterator[bytes]) -> Iterator[bytes]:
    """Treat a body that cannot be decompressed like any other invalid response."""
    try:
        yield from body
    except SourceDataError as error:
        raise InvalidResponse(str(error)) from None
