"""Reads the body of an HTTP response up to a limit."""

import httpx2


def read_body(response: httpx2.Response, bytes_max: int) -> bytes | None:
    """Read and decompress a response's body. Returns None as soon as it exceeds `bytes_max`."""
    body = bytearray()
    for chunk in response.iter_bytes():
        body += chunk
        if len(body) > bytes_max:
            return None
    return bytes(body)
