"""The interface between the exchange pipeline and one kind of content."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import ClassVar, Literal

from contracts.catalogue import ReceiptMode
from node.gateway.exchange.provider.bulkhead import Workload
from node.gateway.exchange.spool import SpooledResult
from node.gateway.sources.base import Source, SourceBusy, SourceUnavailable
from node.replication.peers.rpc import RpcError

Interruption = Literal["disconnect", "close", "stop", "grant-change"]
"""The consumer disconnects or closes the exchange, the node stops, or the grant ends or changes."""


class Adapter(ABC):
    """Fetches the content of one exchange and identifies its data subjects.

    Everything else is the same for all content: authorization, tags, spool, receipt and release.

    Attributes:
        interrupted_by: What ends a running `fetch`, which then fails like any other read.
        timeout_s: How long the source may take.
        abandon_after_s: When the pipeline stops waiting for `fetch`, or None for never.
        workload: How `fetch` counts in the source's bulkhead.
        named: The identifiers that the request names.
        subjects: The accessed fields about each data subject found so far, by identifier. Before
            `fetch`, it has what the request alone determines, which the consumer verifies.
        may_find_others: Whether a request that names persons can have further data subjects.
        warnings: What the consumer should know about the content. They are released with it.
    """

    interrupted_by: ClassVar[tuple[Interruption, ...]] = ()

    def __init__(
        self, source: Source, *, media_type: str, mode: ReceiptMode, timeout_s: float
    ) -> None:
        self.source = source
        self.media_type = media_type
        self.mode: ReceiptMode = mode
        self.timeout_s = timeout_s
        self.abandon_after_s: float | None = timeout_s + 1.0  # the source's own error is clearer
        self.workload: Workload = "long"
        self.named: frozenset[str] = frozenset()
        self.subjects: Mapping[str, frozenset[str]] = {}
        self.may_find_others = False
        self.warnings: tuple[str, ...] = ()

    def check(self) -> None:  # noqa: B027 - only tables have such a check
        """Refuse the request before `fetch`, and so without a receipt. Blocking.

        The outcome must not depend on the requested data.
        """

    @abstractmethod
    def fetch(self, result: SpooledResult) -> int:
        """Add the content to `result`, finish it, and return the number of rows. Blocking.

        Errors of the source and the spool propagate.
        """

    def cancel(self) -> None:  # noqa: B027 - a short read simply runs to its end
        """Ask a running or future call of `fetch` to fail soon. Thread-safe."""

    def describe_failure(self, error: SourceUnavailable, *, is_reached: bool) -> RpcError:
        """Tell the consumer why the source failed. Its own message can name hosts and data."""
        if isinstance(error, SourceBusy) and not is_reached:
            return RpcError("source-overloaded", error.public_detail)
        match error.cause:
            case "timeout":
                return RpcError("source-timeout", error.public_detail or self._describe_timeout())
            case "rate-limited":
                detail = "the source is limiting the rate of the provider's requests"
                return RpcError("source-rate-limited", detail, retry_after_s=error.retry_after_s)
            case "interrupted":
                detail = "the connection to the source closed without a complete response"
            case "unreachable":
                detail = "the provider's node cannot connect to the source"
            case "rejected" if is_reached:
                detail = error.public_detail or "the source answered this query with an error"
                return RpcError("source-error", detail)
            case _:
                detail = "the provider's node could not read from the source"
        detail = error.public_detail or detail
        if is_reached:
            return RpcError("source-interrupted", detail)
        return RpcError("source-unavailable", detail)

    def _describe_timeout(self) -> str:
        return describe_node_timeout("source_timeout_ms", round(1000 * self.timeout_s))


def describe_node_timeout(setting: str, timeout_ms: int) -> str:
    """Name the timeout in `[limits]` that a source exceeded. Why it did is unknown."""
    return f"the source timed out after {timeout_ms} ms (the provider's `limits.{setting}`)"
