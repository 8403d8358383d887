"""The ways in which a request to one of the department's own systems can fail."""

from typing import Literal

FailureCause = Literal["unreachable", "timeout", "interrupted", "rejected", "rate-limited", "other"]
"""No connection was established, the response took too long, the connection ended before the
response did, the system answered with an error, or it asked for fewer requests. Unlike an error's
message, the cause may be told to another department."""
