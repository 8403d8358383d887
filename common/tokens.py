"""The bearer token that a user passes to a command: parsing, and the warning before it expires."""

import os
import re
import sys
from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache
from hashlib import sha256
from pathlib import Path

import httpx2

from common.file_limits import SECRET_FILE
from common.text_files import read_text_file
from ledger.timestamps import format_time

EXPIRY_HEADER = "Concordat-Token-Expires"
"""The response header with the expiry of the request's token (RFC 3339), if that is near."""


class InvalidToken(ValueError):
    """The token is missing or malformed. The message never includes the token."""

    def __init__(self, message: str, remedy: str) -> None:
        super().__init__(message)
        self.remedy = remedy


def read_token(argument: str | None) -> str:
    """Return a token of printable ASCII characters.

    Args:
        argument: The token itself, or `@file` to read it from a file.

    Raises:
        InvalidToken: The token is missing, unreadable or malformed.
    """
    if not argument:
        raise InvalidToken(
            "no token was given",
            "Pass --token or set CONCORDAT_TOKEN, or save a token with `concordat login URL`. "
            "`concordat-node token add` creates a token.",
        )
    token, origin = argument, "the value"
    if argument.startswith("@"):
        origin = f"the token file {argument[1:]}"
        try:
            content = read_text_file(Path(argument[1:]), SECRET_FILE)
        except OSError as error:
            raise InvalidToken(
                f"{origin} cannot be read: {error.strerror}", "Check the path."
            ) from None
        token = content.decode(errors="replace").strip()
    elif os.path.isfile(argument):  # False for a token that is too long for a path
        raise InvalidToken("the value is a file name, not a token", f"Write @{argument}")
    if not re.fullmatch("[!-~]+", token):
        raise InvalidToken(
            f"{origin} is not a valid token",
            "Pass the token exactly as `concordat-node token add` printed it.",
        )
    return token


def digest_token(argument: str | None) -> str:
    """Return 16 hexadecimal digits that identify a token. Raises the same as `read_token`."""
    return sha256(b"concordat/mirror/token\0" + read_token(argument).encode()).hexdigest()[:16]


def warn_about_expiry(response: httpx2.Response) -> None:
    """Warn on standard error if a response has the `EXPIRY_HEADER`. Use it as a response hook."""
    if EXPIRY_HEADER in response.headers:
        _warn_once(response.url.netloc.decode(), response.headers[EXPIRY_HEADER])


@lru_cache(maxsize=64)
def _warn_once(address: str, timestamp: str) -> None:
    with suppress(ValueError, OverflowError):  # the node is not trusted
        expiry = datetime.fromisoformat(timestamp)
        time = format_time(round(expiry.timestamp() * 1000), expiry.tzinfo or UTC)
        sys.stderr.write(
            f"warning: your token for {address} expires on {time}. Ask the node's operator for a "
            "new one, which `concordat-node token rotate` creates.\n"
        )
