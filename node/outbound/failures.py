"""The ways in which a request to one of the department's own systems can fail."""

from typing import Literal

FailureCause = Literal["unreachable", "timeout", "interrupted", "other"]
"""No connection was established, the response took too long, or the connection ended before the
response did. Unlike an error's message, the cause may be told to another department."""
