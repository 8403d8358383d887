"""Limits on the structure of JSON request bodies."""

import json

from common.json_structure import JSON_DEPTH_MAX, TOO_DEEP, is_too_deep
from node.web.handlers.problems import Problem

JSON_VALUES_MAX = 100_000
"""Values in one body, estimated from its commas and brackets. Parsing blocks the event loop."""


def check_json(body: bytes) -> None:
    """Reject a JSON body that is too complex or ambiguous.

    Syntax errors pass, because FastAPI reports them with their position.

    Raises:
        Problem: The body has too many values or levels, is not valid Unicode, or repeats a member
            name. Parsers keep only the last duplicate (RFC 8259 §4), so such a request could mean
            something other than it appears to.
    """
    brackets = body.count(b"[") + body.count(b"{")
    if max(brackets, body.count(b",")) >= JSON_VALUES_MAX:
        raise Problem("body-too-large", f"the JSON body exceeds {JSON_VALUES_MAX} values")
    try:
        value = _DECODER.decode(body.decode(json.detect_encoding(body), "surrogatepass"))
        if brackets > JSON_DEPTH_MAX and is_too_deep(value):
            raise RecursionError
    except json.JSONDecodeError:
        return
    except UnicodeDecodeError:
        raise Problem("invalid-request", "the body is not UTF-8") from None
    except RecursionError:
        raise Problem("invalid-request", f"the body is {TOO_DEEP}") from None
    except ValueError:
        raise Problem("invalid-request", "a number in the body has too many digits") from None


def _unique_members(pairs: list[tuple[str, object]]) -> dict[str, object]:
    members: dict[str, object] = {}
    for name, value in pairs:
        if name in members:
            raise Problem("invalid-request", f"a JSON object repeats the member {name[:100]!r}")
        members[name] = value
    return members


_DECODER = json.JSONDecoder(object_pairs_hook=_unique_members)
