"""The interface between the exchange pipeline and one kind of content."""

from abc import ABC, abstractmethod
from collections.abc import Mapping

from contracts.catalogue import ReceiptMode
from node.exchange.spool import SpooledResult


class Adapter(ABC):
    """Fetches the content of one exchange and identifies its data subjects.

    Everything else is the same for all content: authorization, tags, spool, receipt and release.

    Attributes:
        timeout_s: How long `fetch` may take.
        named: The identifiers that the request names.
        subjects: The accessed fields about each data subject found so far, by identifier. Before
            `fetch`, it has what the request alone determines, which the consumer verifies.
        may_find_others: Whether a request that names persons can have further data subjects.
        has_data: Whether the source has returned data, after which a failure needs a receipt.
        must_finish: Whether `fetch` enforces its own timeouts, and is never abandoned once it has
            started. `timeout_s` then limits only the wait for a thread.
        warnings: What the consumer should know about the content. They are released with it.
    """

    def __init__(self, *, media_type: str, mode: ReceiptMode, timeout_s: float) -> None:
        self.media_type = media_type
        self.mode: ReceiptMode = mode
        self.timeout_s = timeout_s
        self.named: frozenset[str] = frozenset()
        self.subjects: Mapping[str, frozenset[str]] = {}
        self.may_find_others = False
        self.has_data = False
        self.must_finish = False
        self.warnings: tuple[str, ...] = ()

    @abstractmethod
    def fetch(self, result: SpooledResult) -> int:
        """Add the content to `result`, finish it, and return the number of rows. Blocking.

        Errors of the source and the spool propagate.
        """

    def cancel(self) -> None:  # noqa: B027 - a short read simply runs to its end
        """Ask a running or future call of `fetch` to fail soon. Thread-safe."""
