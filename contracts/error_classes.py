"""The three classes of error codes (docs/internals/decisions/0062).

A code's class and attributes decide its HTTP status, failover, ejection, the client's retries, and
how reports count it. `common.error_codes` looks them up.
"""

from dataclasses import dataclass
from typing import ClassVar, Literal


@dataclass(frozen=True, slots=True)
class Explanation:
    """The meaning of a code, and how to resolve it."""

    meaning: str
    remedy: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ErrorCode(Explanation):
    """What all classes have in common.

    Attributes:
        status: The HTTP status.
        may_have_run: False guarantees that no source or service has executed the request.
        is_transient: Whether it usually ends within the time of a restart or an election, so that
            a client should keep retrying. Never set it for a source's failure, which the consumer's
            node has already retried at another node.
    """

    error_class: ClassVar[str]

    status: int
    may_have_run: bool = True
    is_transient: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Denied(ErrorCode):
    """A grant, a limit, a consent or a role forbids the request."""

    error_class = "denial"

    status: int = 403


@dataclass(frozen=True, slots=True, kw_only=True)
class InvalidRequest(ErrorCode):
    """The request itself is wrong, so the caller has to change it."""

    error_class = "invalid-request"

    status: int = 422


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure(ErrorCode):
    """A node or a source did not do its work. Another node may succeed.

    Attributes:
        ejects: Whether consumers then avoid the provider's node altogether, or only for the
            dataset. None if the error is no sign of a fault in that node.
    """

    error_class = "failure"

    status: int = 502
    ejects: Literal["node", "dataset"] | None = "node"
