"""Logs an official's access to personal data on the ledger, before the data is returned."""

import re
import unicodedata
from collections.abc import Iterator
from typing import Any

from contracts.admin_events import AdminEvent
from ledger.codec import text_error
from node.system.threads import REQUEST_POOL, in_thread
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem
from node.web.handlers.public_text import check_public_text
from node.web.handlers.submit import WriteOptions, write
from node.web.tokens import Token

SECRET_LENGTH_MIN = 4
"""Minimum length of a value that counts as leaked if the reason for an access contains it."""


async def log_data_access(
    department: DepartmentContext,
    token: Token,
    reason: str,
    *,
    act: str,
    about: bytes | None = None,
    secret: Any = None,
) -> None:
    """Write an audit record for an access to personal data, and wait until it is certified.

    Call this once the data is at hand, even if a search found none, and before returning it. The
    log then has no access that was refused or failed, and lacks none that revealed anything.

    Args:
        act: The event type, as in `contracts.admin_events.AdminEvent`.
        about: ID of the grant or exchange, or None for several.
        secret: Sensitive values, nested in lists and dicts. If the reason contains one, the record
            is written without a reason. Returning an error instead would let callers probe for
            values without leaving a record.

    Raises:
        Problem: The reason is invalid, or the record was not certified in time.
    """
    error = text_error(reason)
    if error is not None:
        raise Problem("invalid-request", f"reason: {error}")
    body = AdminEvent(act, () if about is None else (about.hex(),), reason)
    await check_public_text(department, body)  # first, or a refusal would depend on `secret`
    if await in_thread(_contains_secret, reason, secret, executor=REQUEST_POOL):
        body = AdminEvent(act, body.about, "")
    options = WriteOptions(wait="certified", dry_run=False, key=None)
    try:
        await write(department, token, options, kind="node.admin-event", body=body)
    except Problem as problem:
        if problem.kind in ("invalid-request", "refused"):
            raise  # a retry would fail too
        raise Problem("access-not-logged", problem.detail, retry_after_ms=1_000) from None


def _flatten(value: Any) -> Iterator[str]:
    """Yield the strings and numbers in nested lists and dicts, ignoring dict keys."""
    if isinstance(value, dict | list | tuple):
        children = value.values() if isinstance(value, dict) else value
        for child in children:
            yield from _flatten(child)
    elif value is not None and not isinstance(value, bool):
        yield str(value)


def _contains_secret(text: str, secret: Any) -> bool:
    """Return whether `text` contains a secret value as whole words, ignoring spaces and
    punctuation.

    Values shorter than `SECRET_LENGTH_MIN` identify nobody, except in scripts such as Chinese,
    which have two-character names and no spaces. Blocks if there are many values.
    """
    text = _normalize(text)
    letters = "".join(filter(str.isalnum, text))
    for value in _flatten(secret):
        characters = _normalize_alphanumeric(value)
        if not characters or characters not in letters:
            continue
        if not characters.isascii() and len(characters) > 1:
            return True
        pattern = r"[\W_]*".join(characters)
        match = re.search(rf"(?<![^\W_]){pattern}(?![^\W_])", text)
        if match is not None and len(value) >= SECRET_LENGTH_MIN:
            return True
    return False


def contains_identifier(text: str, identifier: str) -> bool:
    """Return whether `text` contains an identifier, even within a word or spelled differently."""
    needle = _normalize_alphanumeric(identifier)
    if not needle:
        return False
    unpadded = needle.lstrip("0") or needle
    return unpadded in _normalize_alphanumeric(text)


def _normalize_alphanumeric(text: str) -> str:
    return "".join(filter(str.isalnum, _normalize(text)))


def _normalize(text: str) -> str:
    return unicodedata.normalize("NFKC", text).casefold()
