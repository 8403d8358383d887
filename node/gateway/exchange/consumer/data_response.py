"""What the consumer's pipeline returns: verified data, with its receipt and its grant."""

from dataclasses import dataclass
from typing import NamedTuple

from contracts.consents import NO_CONSENTS, ConsentSet
from contracts.exchanges import Acknowledgement
from contracts.row_filters import RowFilter
from contracts.services import ResponseHead
from node.gateway.exchange.messages import CHUNK, Chunk
from node.gateway.exchange.spool import SpooledResult


class Authorization(NamedTuple):
    """The grant version and the consents that must stay valid while data is delivered.

    Attributes:
        row_filter: That of the version.
    """

    grant_id: bytes
    version: int
    row_filter: RowFilter
    consents: ConsentSet = NO_CONSENTS


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifiedReceipt:
    """Where a receipt is on the ledger, and what opens it.

    Attributes:
        request_blinding: Opens its commitment to the fields and the query.
        response_blinding: Opens its commitment to the content.
        period: The retention period in which the exchange started. 0 for a replay.
        acknowledgement: What this node verified. None for a replay.
    """

    record_id: bytes
    height: int
    leaf_index: int
    request_blinding: bytes
    response_blinding: bytes
    period: int = 0
    acknowledgement: Acknowledgement | None = None


class VerifiedContent(NamedTuple):
    """What is known about a result once it is verified. Each kind fills in its own attributes.

    Attributes:
        single_chunk: The decoded rows, if the result is small and has only one chunk.
        rows: The number of rows in a file, as the provider states it.
        warnings: What a file leaves out, as the provider states it.
        head: The status and headers of a service's response. The body starts with chunk 1.
        outcome_record: For a write, the id of the verified `write.outcome` record.
        is_service_error: Whether the response says that the service failed.
    """

    media_type: str
    single_chunk: Chunk | None = None
    rows: int = 0
    warnings: tuple[str, ...] = ()
    head: ResponseHead | None = None
    outcome_record: bytes | None = None
    is_service_error: bool = False

    @property
    def status(self) -> int | None:
        """The HTTP status of a service's response, or None for other content."""
        return None if self.head is None else self.head.status

    @property
    def effective_status(self) -> int | None:
        """Like `status`, but 400 for a SOAP fault that blames the request and was sent with 500."""
        return 400 if self.status == 500 and not self.is_service_error else self.status


@dataclass(frozen=True, slots=True, kw_only=True)
class DataResponse:
    """Verified data. Read it chunk by chunk, then call `close`."""

    exchange_id: bytes
    authorization: Authorization
    receipt: VerifiedReceipt
    content: VerifiedContent
    result: SpooledResult

    @property
    def size_bytes(self) -> int:
        """The size of the content."""
        return self.result.size_bytes

    @property
    def chunks(self) -> int:
        """The number of chunks, at least 1."""
        return self.result.count

    def read_chunk(self, number: int = 0) -> Chunk:
        """Return a decoded chunk of rows, 0 <= number < chunks. For files, use `result.chunk`."""
        if self.content.single_chunk is not None:
            return self.content.single_chunk
        return CHUNK.decode(self.result.chunk(number))

    def close(self) -> None:
        """Discard the spooled data."""
        self.result.discard()
