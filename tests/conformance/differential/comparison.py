"""Compares a step through the nodes with the same step made directly.

Two steps are identical if the client library returned the same result, and each response has the
same status, headers and body. Only the base URL, timestamps and nonces, and the headers of
the connection may differ, and reserved headers if the node names them.
"""

import re

import msgspec

from conformance.differential.pairs import Call, Run, Step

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
    | \d{4}-\d\d-\d\dT [\d:]{8} (Z | [+-][\d:]{5})  # Gitea's timestamps
    | \b [0-9a-f]{40} \b                      # Git's commit IDs, which depend on the time
    | http://127\.0\.0\.1: \d+                # the port in links to Gitea's web pages
    """,
    re.VERBOSE,
)


def normalize(run: Run) -> Run:
    """Replace what differs between any two runs with constants."""
    text = msgspec.json.encode(run).decode().replace(run.base_url, "BASE")
    return msgspec.json.decode(_VOLATILE.sub("0", text), type=Run)


def assert_identical(direct: Step, relayed: Step) -> None:
    """Compare two normalized steps."""
    assert [call.body for call in relayed.calls if "concordat-error" in call.headers] == []
    for direct_call, relayed_call in zip(direct.calls, relayed.calls, strict=True):
        _assert_identical_calls(direct_call, relayed_call)
    assert relayed.result == direct.result


def find_persons(call: Call) -> set[str]:
    """Return the identifiers that appear anywhere in a request or in its response's body."""
    return set(re.findall(r"SYN-\d{4}", f"{call.url} {call.request_body} {call.body}"))


def _assert_identical_calls(direct: Call, relayed: Call) -> None:
    assert (relayed.url, relayed.status, relayed.body) == (direct.url, direct.status, direct.body)
    withheld = _split_header(relayed, "concordat-withheld")
    assert withheld <= _RESERVED_HEADERS
    names = sorted(direct.headers.keys() - _CONNECTION_HEADERS - withheld)
    expected = {name: direct.headers[name] for name in names}
    assert {name: relayed.headers.get(name) for name in names} == expected


def _split_header(call: Call, name: str) -> set[str]:
    return set(call.headers.get(name, "").lower().replace(",", " ").split())
