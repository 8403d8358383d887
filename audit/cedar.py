"""Evaluation of a Cedar policy for a grant request, with the same result on every machine.

A provider's node decides with it, and an auditor repeats the decision. A policy sees the consumer
(`Department`), the dataset with its classification (`Dataset`) and the terms (the context). It sees
no state and no time, so the same document and request always give the same decision. Cedar has no
loops: evaluation ends, and the limits here keep it short.

    permit, and no forbid   the request is approved        at least one forbid   it is refused
    neither                 a steward decides

No policy decides that persons do not see the exchanges for a while: a steward does.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from importlib.metadata import version
from typing import Any, Literal

import cedarpy

from contracts.catalogue import Dataset
from contracts.grants import GrantRequest
from contracts.policies import POLICY_BYTES_MAX

ENGINE = f"cedarpy/{version('cedarpy')}"
"""The engine that decides here. A citation names the engine that decided."""

SCHEMA = """
entity Department;
entity Dataset = { classification: String, sharing: String, authoritative: Bool };
action read appliesTo {
  principal: Department,
  resource: Dataset,
  context: {
    purpose: String, legal_basis: String, fields: Set<String>, days: Long, onward: Bool,
    exchanges_max: Long, rows_max: Long, size_bytes_max: Long, subjects_max: Long,
    subjects_named: Bool
  }
};
"""
"""The types and attributes that a policy may use. A limit of 0 means no limit."""

_PARSED_SCHEMA = cedarpy.Schema.from_str(SCHEMA)

NESTING_MAX = 64
"""Limit of nested brackets. The engine parses by recursion, and some 600 levels crash it."""

PATH_MAX = 8
"""Limit of names in a path such as `a.b.c`. With `has`, the engine copies its operand for each."""

TOKENS_MAX = 8_000
"""Limit of words, strings and signs. The engine holds the interpreter while it lists errors."""

DAY_MS = 86_400_000


@dataclass(frozen=True, slots=True)
class PolicyResult:
    """The result of a policy. policies: the @id of each deciding one, sorted."""

    verdict: Literal["permit", "forbid", "steward"]
    policies: tuple[str, ...] = ()


def faults(text: str) -> list[str]:
    """List the errors of a policy document with their lines. Empty if it may be published."""
    if len(text.encode()) > POLICY_BYTES_MAX:
        return [f"a policy has at most {POLICY_BYTES_MAX} bytes"]
    if excess := _excess(text):
        return [excess]
    result = cedarpy.validate_policies(text, SCHEMA)
    if result.validation_passed:
        return []
    statements = list(_statements(text))
    for line, statement in statements:
        try:
            cedarpy.policies_to_json_str(statement)
        except ValueError as error:
            return [f"{_place_of(str(error), statement, line)}: {error}"]
    found = [_placed(str(getattr(error, "error", error)), statements) for error in result.errors]
    return found or ["it does not fit the schema"]


_SILENT = r'"(?:[^"\\]|\\.)*+"?|//[^\n\r]*'
"""A string or a comment, as the engine reads them. It reads nothing after an open string."""

_PIECE = re.compile(_SILENT + "|;|.", re.DOTALL)
_TOKEN = re.compile(_SILENT + r"|[A-Za-z_]\w*|\d+|&&|\|\||\S", re.DOTALL)
_BETWEEN_OPERANDS = ("&&", "||", ",", ";", "if", "then", "else")
_LONG_PATH = re.compile(rf"(?:\.\s*\w+\s*){{{PATH_MAX}}}")


def _excess(text: str) -> str:
    """Tell what in a document exceeds the engine's limits. Returns "" if nothing does.

    The engine copies the operand before `is` and `has`. If that may hold these operators again, its
    work doubles with each level.
    """
    tokens = [each for each in _TOKEN.finditer(text) if not each[0].startswith("//")]
    opened: list[tuple[bool, bool]] = []  # both flags as they were before each open bracket
    in_brackets = False  # `is` or `has` stood within the innermost open brackets
    in_operand = False  # one of them stood within brackets of the current operand
    previous = ""
    for token in tokens:
        fault = ""
        if token[0] in ("(", "[", "{"):
            opened.append((in_operand, in_brackets))
            in_operand = in_brackets = False
            if len(opened) > NESTING_MAX:
                fault = f"more than {NESTING_MAX} brackets within each other"
        elif token[0] in (")", "]", "}") and opened:
            operand_before, brackets_before = opened.pop()
            in_operand = operand_before or in_brackets
            in_brackets = brackets_before or in_brackets
        elif token[0] in ("is", "has"):
            if in_operand:
                fault = f"the operand before `{token[0]}` must not use `is` or `has` itself"
            in_brackets = True
        elif token[0] in _BETWEEN_OPERANDS and previous not in (".", ":"):
            in_operand = False
        previous = token[0]
        if fault:
            return f"line {1 + text.count(chr(10), 0, token.start())}: {fault}"
    if path := _LONG_PATH.search(re.sub(_SILENT, " ", text, flags=re.DOTALL)):
        return f"more than {PATH_MAX} names in a row: {''.join(path[0].split())[:40]}…"
    if len(tokens) > TOKENS_MAX:
        return f"a policy has at most {TOKENS_MAX} words and signs"
    return ""


@lru_cache(maxsize=16)
def _parsed(text: str) -> cedarpy.PolicySet:
    """Parse a document. Raises ValueError.

    The result is cached, because parsing takes five times as long as deciding.
    """
    if excess := _excess(text):
        raise ValueError(excess)
    return cedarpy.PolicySet.from_str(text)


def _statements(text: str) -> Iterator[tuple[int, str]]:
    """Yield each policy of a document, and the line on which it begins, from 1.

    The engine tells no places. A semicolon in a string or a comment ends no policy.
    """
    start, line = 0, 1
    for piece in _PIECE.finditer(text):
        if piece[0] == ";":
            yield _begun(text[start : piece.end()], line)
            line += text.count("\n", start, piece.end())
            start = piece.end()
    if text[start:].strip():
        yield _begun(text[start:], line)


def _begun(statement: str, line: int) -> tuple[int, str]:
    begun = statement.lstrip()
    return line + statement.count("\n", 0, len(statement) - len(begun)), begun


def _placed(fault: str, statements: list[tuple[int, str]]) -> str:
    """Add the line to an error that names its policy by number."""
    named = re.search(r"policy `policy(\d+)`", fault)
    if named is None or int(named[1]) >= len(statements):
        return fault
    line, statement = statements[int(named[1])]
    return f"{_place_of(fault[named.end() :], statement, line)}: {fault}"


def _place_of(fault: str, statement: str, line: int) -> str:
    """Return a policy's faulty line: its end if it ends too early, or that of the last word that
    the error quotes and the policy has only once. Otherwise return where it begins.
    """
    if "unexpected end" in fault:
        return f"line {line + statement.rstrip().count(chr(10))}"
    for word in reversed(re.findall(r"`([^`]+)`", fault)):
        if statement.count(word) == 1:
            return f"line {line + statement.count(chr(10), 0, statement.index(word))}"
    return f"the policy from line {line} on"


def decide(text: str, *, consumer: str, request: GrantRequest, offered: Dataset) -> PolicyResult:
    """Decide a request by a policy. If the policy fails, a steward has to decide."""
    if request.disclosure == "deferred":
        return PolicyResult("steward")
    where = f"{request.provider}/{request.dataset}"
    entities: list[dict[str, Any]] = [
        {"uid": {"type": "Department", "id": consumer}, "attrs": {}, "parents": []},
        {
            "uid": {"type": "Dataset", "id": where},
            "attrs": {
                "classification": offered.offer.classification,
                "sharing": offered.offer.sharing,
                "authoritative": offered.offer.authoritative,
            },
            "parents": [],
        },
    ]
    limits = request.limits
    asked = {
        "principal": {"type": "Department", "id": consumer},
        "action": {"type": "Action", "id": "read"},
        "resource": {"type": "Dataset", "id": where},
        "context": {
            "purpose": request.purpose,
            "legal_basis": request.legal_basis,
            "fields": list(request.fields),
            "days": -(-(request.valid_until_ms - request.valid_from_ms) // DAY_MS),
            "onward": request.onward,
            "exchanges_max": limits.exchanges_max,
            "rows_max": limits.rows_max,
            "size_bytes_max": limits.size_bytes_max,
            "subjects_max": limits.subjects_max,
            "subjects_named": limits.subjects_named,
        },
    }
    try:
        result = cedarpy.is_authorized(asked, _parsed(text), entities, _PARSED_SCHEMA)
    except ValueError:
        return PolicyResult("steward")
    found = result.diagnostics
    if found.errors or not found.reasons or result.decision == cedarpy.Decision.NoDecision:
        return PolicyResult("steward")
    names = {found.id_annotations_by_reason.get(each) or each for each in found.reasons}
    policies = tuple(sorted(names))[:32]
    allowed = result.decision == cedarpy.Decision.Allow
    return PolicyResult("permit" if allowed else "forbid", policies)
