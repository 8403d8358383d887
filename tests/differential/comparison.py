"""Compares a step through the nodes with the same step made directly.

Two steps are identical if the client library returned the same result, and each response has the
same status, headers and body. Only the base URL, Kinto's timestamps and nonces, and the headers of
the connection may differ, and reserved headers if the node names them. Any other difference must be
one that the node announces.
"""

import base64
import json
import re
from collections.abc import Collection
from enum import Enum
from typing import Any
from urllib.parse import unquote

import msgspec

from differential.pairs import Call, Run, Step

WITHHELD_FIELD = "diagnosis"
CANARY = "canary"
"""Every value of the withheld field starts with this."""

_CONNECTION_HEADERS = {"connection", "content-length", "date", "server", "transfer-encoding"}
_RESERVED_HEADERS = {
    "access-control-expose-headers",
    "cache-control",
    "content-security-policy",
    "cross-origin-opener-policy",
    "referrer-policy",
    "x-content-type-options",
}
"""Browsers and caches would apply these to the node's origin, so no grant releases them."""

_VOLATILE = re.compile(
    r"""
    \b \d{13} \b                              # Kinto's timestamps, in milliseconds
    | \w{3}, [ ] \d\d [ ] \w{3} [ \d:]+ GMT   # the same as HTTP dates
    | (?<= _token= ) [\w%]+                   # Kinto's cursors, which contain a nonce
    | \b [0-9a-f]{32} \b                      # Django's ETags, digests of bodies with the base URL
    """,
    re.VERBOSE,
)


class Outcome(Enum):
    """How a step through the nodes relates to the direct one."""

    IDENTICAL = "identical"
    FILTERED = "identical without the withheld field and the headers in Concordat-Withheld"
    BODY_WITHHELD = "the same status, and Concordat-Withheld names the body"
    HEADER_WITHHELD = "the client needs a header that Concordat-Withheld names"
    UNCONDITIONAL = "200 instead of 304, and Concordat-Dropped-Headers names the precondition"
    REFUSED = "an error with Concordat-Error"


def normalize(run: Run) -> Run:
    """Replace what differs between any two runs with constants."""
    text = msgspec.json.encode(run).decode().replace(run.base_url, "BASE")
    return msgspec.json.decode(_VOLATILE.sub("0", text), type=Run)


def compare(direct: Step, relayed: Step) -> Outcome:
    """Classify two normalized steps. Raises AssertionError if they differ silently."""
    if errors := [call for call in relayed.calls if "concordat-error" in call.headers]:
        assert errors[0].status in (400, 403, 404), "a failure of a node is not a refusal"
        return Outcome.REFUSED
    outcomes = set(map(_compare_calls, direct.calls, relayed.calls))
    if Outcome.HEADER_WITHHELD in outcomes:
        return Outcome.HEADER_WITHHELD
    if Outcome.UNCONDITIONAL in outcomes:
        return Outcome.UNCONDITIONAL
    assert len(relayed.calls) == len(direct.calls)
    is_filtered = Outcome.FILTERED in outcomes
    assert relayed.result == (_remove_field(direct.result) if is_filtered else direct.result)
    if Outcome.BODY_WITHHELD in outcomes:
        return Outcome.BODY_WITHHELD
    return Outcome.FILTERED if is_filtered else Outcome.IDENTICAL


def reveals_canary(text: str) -> bool:
    """Return whether a string has the canary, as it is or in Base64."""
    text = unquote(text)
    decoded = [
        base64.urlsafe_b64decode(word[start:] + "A" * (-len(word[start:]) % 4))
        for word in re.findall(r"[A-Za-z0-9+/_-]{8,}", text)
        for start in range(4)
    ]
    return CANARY in text or any(CANARY.encode() in each for each in decoded)


def find_persons(call: Call) -> set[str]:
    """Return the identifiers that appear anywhere in a request or in its response's body."""
    return set(re.findall(r"SYN-\d{4}", f"{call.url} {call.request_body} {call.body}"))


def _compare_calls(direct: Call, relayed: Call) -> Outcome:
    assert relayed.url == direct.url
    if (direct.status, relayed.status) == (304, 200):
        assert "if-none-match" in _split_header(relayed, "concordat-dropped-headers")
        return Outcome.UNCONDITIONAL
    assert relayed.status == direct.status

    withheld = _split_header(relayed, "concordat-withheld")
    if not direct.body and withheld & {"etag", "location"}:  # a response to HEAD, or a redirect
        _compare_headers(direct, relayed, withheld)
        return Outcome.HEADER_WITHHELD
    if "body" in withheld:
        _compare_headers(direct, relayed, withheld | {"content-type"})
        return Outcome.BODY_WITHHELD
    _compare_headers(direct, relayed, withheld)
    if "fields" in withheld and direct.body:
        assert json.loads(relayed.body) == _remove_field(json.loads(direct.body))
    else:
        assert relayed.body == direct.body
    return Outcome.FILTERED if withheld - _RESERVED_HEADERS else Outcome.IDENTICAL


def _compare_headers(direct: Call, relayed: Call, withheld: Collection[str]) -> None:
    names = sorted(direct.headers.keys() - _CONNECTION_HEADERS - set(withheld))
    expected = {name: direct.headers[name] for name in names}
    assert {name: relayed.headers.get(name) for name in names} == expected


def _split_header(call: Call, name: str) -> set[str]:
    return set(call.headers.get(name, "").lower().replace(",", " ").split())


def _remove_field(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _remove_field(each) for name, each in value.items() if name != WITHHELD_FIELD}
    if isinstance(value, list):
        return [_remove_field(each) for each in value]
    return value
