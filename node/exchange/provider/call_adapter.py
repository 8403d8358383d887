"""The adapter for service calls: one request to a service, and the persons whom it is about."""

import threading
import time
from collections.abc import Iterator

from contracts.access_modes import classify_call
from contracts.catalogue import Dataset
from contracts.exchanges import ExchangeRequest
from contracts.services import CALL_MEDIA_TYPE, ResponseHead
from ledger.codec import encode
from node.config import LimitsSection
from node.exchange.messages import FILE_CHUNK_BYTES
from node.exchange.provider.adapter import Adapter
from node.exchange.provider.source_failures import describe_node_timeout
from node.exchange.spool import FileWriter, SpooledResult
from node.protocols import calls
from node.protocols.messages import InvalidResponse, ParsedRequest
from node.sources.base import SourceDataError, SourceQueryFailed, SourceUnavailable
from node.sources.service import ServiceSource
from node.system import tracing


class CallAdapter(Adapter):
    """Calls the service, and spools the head of its response and then the body. A call is one row.

    Args:
        granted: The grant's fields, of all operations.
        by_consent: Whether the grant relies on the consent of the named persons.
        stopping: Interrupts a response of more than one chunk when the node stops.

    Attributes:
        head: The head of the response, once it has arrived.
        status: Its status code, even if the head is invalid.
        may_have_arrived: False as long as the service certainly did not get the request.
    """

    def __init__(
        self,
        source: ServiceSource,
        *,
        dataset: Dataset,
        request: ExchangeRequest,
        parsed: ParsedRequest,
        granted: tuple[str, ...],
        by_consent: bool,
        traceparent: str,
        limits: LimitsSection,
        stopping: threading.Event,
    ) -> None:
        mode = classify_call(dataset, parsed.call)
        super().__init__(media_type=CALL_MEDIA_TYPE, mode=mode, timeout_s=source.timeout_s)
        self.parsed = parsed
        self.head: ResponseHead | None = None
        self.status: int | None = None
        self.may_have_arrived = False
        self._source = source
        self._dataset = dataset
        self._fields = request.fields
        self._by_consent = by_consent
        self._withhold_errors = calls.grant_withholds_errors(
            dataset, parsed.operation, granted, by_consent=by_consent
        )
        self._limits = limits
        self._stopping = stopping
        context = {
            "Concordat-Consumer": request.consumer,
            "Concordat-Application": request.application,
            "Concordat-Purpose": request.purpose,
            "Concordat-Exchange": request.exchange_id.hex(),
            "traceparent": traceparent,
        }
        self._context = {name: value for name, value in context.items() if value}
        self.subjects = self._found = calls.named_subjects(dataset, parsed, request.fields)
        self.named = frozenset(self._found)
        self.may_find_others = bool(parsed.operation.response_subjects)
        self.must_finish = True
        self.spellings = parsed.spellings

    @tracing.traced("call service")
    def fetch(self, result: SpooledResult) -> int:
        """Spool the response, collect its subjects, and return 1. Blocking."""
        self.may_have_arrived = True
        try:
            self._fetch(result)
        except SourceUnavailable as error:
            self.may_have_arrived = self.has_data or isinstance(error, SourceQueryFailed)
            raise
        return 1

    def _fetch(self, result: SpooledResult) -> None:
        parsed = self.parsed
        writer = FileWriter(result)
        is_write = parsed.operation.effect == "write"
        call = calls.build_forwarded_call(parsed, self._fields, by_consent=self._by_consent)
        with self._source.call(
            call, parsed.body, context=self._context, is_write=is_write
        ) as response:
            self.has_data = True
            self.status = response.status if 200 <= response.status <= 599 else None
            try:
                head = calls.build_head(
                    parsed.operation, response.status, response.headers, self._fields
                )
                self.head, body = calls.read_response(
                    self._dataset,
                    parsed,
                    self._fields,
                    head,
                    self._enforce_deadline(_translate_errors(response.body)),
                    self._found,
                    parse_bytes_max=self._limits.result_bytes_max,
                    withhold_errors=self._withhold_errors,
                )
                if self._found.keys() - self.named:
                    self.may_find_others = True  # An error can quote anybody.
                for data in response.check_released([encode(self.head)]):
                    result.add(data)
                for data in response.check_released(body):
                    writer.write(data)
            except InvalidResponse as error:
                raise SourceDataError(
                    f"{self._source.name}: {error}",
                    public_detail="the service's response does not match its description",
                ) from None
        writer.finish()

    def _enforce_deadline(self, body: Iterator[bytes]) -> Iterator[bytes]:
        deadline_s = time.monotonic() + self._limits.export_timeout_ms / 1000
        size_bytes = 0
        for data in body:
            size_bytes += len(data)
            if size_bytes > FILE_CHUNK_BYTES and self._stopping.is_set():
                detail = "the provider's node is stopping"
                raise SourceQueryFailed(detail, public_detail=detail)
            if time.monotonic() > deadline_s:
                detail = describe_node_timeout("export_timeout_ms", self._limits.export_timeout_ms)
                raise SourceQueryFailed(detail, cause="timeout", public_detail=detail)
            yield data


def _translate_errors(body: Iterator[bytes]) -> Iterator[bytes]:
    """Treat a body that cannot be decompressed like one that cannot be parsed."""
    try:
        yield from body
    except SourceDataError as error:
        raise InvalidResponse(str(error)) from None
