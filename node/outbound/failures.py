"""The ways in which a request to one of the department's own systems can fail."""

from typing import Literal

FailureCause = Literal["unreachable", "timeout", "interrupted", "rejected", "other"]
"""No connection was established, the response took too long, the connection ended before the
response did, or the system answered with an error that it would repeat to any node. Unlike an
error's message, the cause may be told to another department."""
