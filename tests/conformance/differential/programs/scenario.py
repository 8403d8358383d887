"""The sample data and the recorder that the programs in this directory share.

They run in the environment of `../requirements.txt`, and know nothing of Concordat. A client is
started with three arguments: the base URL to call, its `Authorization` header, and the server's
own URL, which it uses only to prepare the server and to read its final state. It prints the record
of its steps as JSON.
"""

import json
import sys
from collections.abc import Callable, Mapping
from typing import Any

import requests

# No proposal takes `card` for an identifier, so the services can also be published as non-personal.
RESIDENTS = [
    {"card": "SYN-0201", "name": "Ada", "district": "Hill", "diagnosis": "canary-d"},
    {"card": "SYN-0202", "name": "Ben", "district": "Old Town", "diagnosis": "canary-b"},
    {"card": "SYN-0203", "name": "Chloé", "district": "Hill", "diagnosis": "canary-e"},
    {"card": "SYN-0204", "name": "Dora", "district": "Hill", "diagnosis": "canary-a"},
    {"card": "SYN-0205", "name": "恩来", "district": "Harbour", "diagnosis": "canary-c"},
]
ADA, BEN, CHLOE, DORA, ENLAI = (resident["card"] for resident in RESIDENTS)
FAY, NOBODY = "SYN-0206", "SYN-0299"
PDF = b"%PDF-1.7\n" + bytes(range(256)) * 8

_steps: dict[str, Any] = {}
_calls: list[dict[str, Any]] = []


def step(name: str, action: Callable[[], Any]) -> None:
    """Run an action, and record its HTTP calls and its result or the class of its exception."""
    assert name not in _steps
    _calls.clear()
    try:
        result = action()
    except Exception as error:  # noqa: BLE001 - a failure is a result to compare
        print(f"{name}: {error!r}", file=sys.stderr)
        result = {"raised": type(error).__name__}
    _steps[name] = {"result": result, "calls": list(_calls)}


def record_call(
    url: str, sent: bytes | str | None, status: int, headers: Mapping[str, str], body: bytes
) -> None:
    """Add an HTTP call to the current step."""
    _calls.append(
        {
            "url": url,
            "request_body": _to_text(sent or ""),
            "status": status,
            "headers": {name.lower(): value for name, value in headers.items()},
            "body": _to_text(body),
        }
    )


class RecordingAuth(requests.auth.AuthBase):
    """Authorizes and records the calls of a client that is built on `requests`."""

    def __init__(self, authorization: str) -> None:
        self._authorization = authorization

    def __call__(self, request: requests.PreparedRequest) -> requests.PreparedRequest:
        request.headers["Authorization"] = self._authorization
        request.register_hook("response", self._record)
        return request

    def _record(self, response: requests.Response, **_: Any) -> None:
        sent = response.request.body
        record_call(response.url, sent, response.status_code, response.headers, response.content)


def finish(state: Any) -> None:
    """Print the steps and the server's final state."""
    json.dump({"steps": _steps, "state": state}, sys.stdout, default=_to_text)


def _to_text(value: object) -> str:
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)
