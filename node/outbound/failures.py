"""The ways in which a request to one of the department's own systems can fail."""

from typing import Literal

FailureCause = Literal["unreachable", "timeout", "interrupted", "rejected", "rate-limited", "other"]
"""No connection was established, the response took too long, the connection ended before the
response did, the system answered with an error, or it asked for fewer requests. Unlike an error's
message, the cause may be told to another department."""


class UpstreamUnavailable(Exception):
    """The upstream or its token endpoint is down or too slow. The message has no request data.

    Attributes:
        may_have_arrived: Whether the upstream may have received the request.
        retry_after_s: How long it has asked its clients to wait, if it has.
        operator_remedy: What the operator should do. Empty if the cause is unknown.
        public_detail: The cause in words that another department may see, if it is known.
    """

    operator_remedy = ""
    public_detail = ""

    def __init__(
        self,
        message: str,
        *,
        cause: FailureCause = "other",
        may_have_arrived: bool = False,
        retry_after_s: int | None = None,
    ) -> None:
        super().__init__(message)
        self.cause: FailureCause = cause
        self.may_have_arrived = may_have_arrived
        self.retry_after_s = retry_after_s
