"""Range requests (RFC 9110 §14), with which clients resume downloads."""

import re

from node.web.handlers.problems import Problem

_BYTE_RANGE = re.compile(r"bytes=([0-9]{0,20})-([0-9]{0,20})", re.IGNORECASE)


def parse_range(header: str | None, size_bytes: int) -> range | None:
    """Return the byte offsets that a `Range` header selects, or None for the whole file.

    A header that is malformed or has several ranges is ignored, as RFC 9110 §14.2 allows.

    Raises:
        Problem: The range selects no byte of the file.
    """
    match = _BYTE_RANGE.fullmatch((header or "").strip())
    if match is None or not any(match.groups()):
        return None
    first, last = match.groups()
    if not first:
        span = range(max(size_bytes - int(last), 0), size_bytes)
    elif not last:
        span = range(int(first), size_bytes)
    elif int(first) <= int(last):
        span = range(int(first), min(int(last) + 1, size_bytes))
    else:
        return None
    if not span:
        raise Problem(
            "range-not-satisfiable",
            f"the file has {size_bytes} bytes",
            headers={"Content-Range": f"bytes */{size_bytes}"},
        )
    return span
