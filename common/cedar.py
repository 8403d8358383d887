"""Deterministic evaluation of Cedar policies for grant requests.

A provider's node uses this module to decide requests automatically, and an auditor uses it to
replay those decisions. A policy can read the consumer (`Department`), the dataset with its
classification (`Dataset`) and the requested terms (the context). It cannot read ledger state or the
time, so the same document and request always yield the same decision. Cedar has no loops, so
evaluation terminates, and the limits below keep it fast.

    a permit and no forbid   the request is approved
    at least one forbid      the request is refused
    neither                  a steward decides

A request for deferred disclosure always goes to a steward.
"""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from importlib.metadata import version
from typing import Any, Literal

import cedarpy

from contracts.calendars import DAY_MS
from contracts.catalogue import Dataset, SourceField, canonicalize
from contracts.grants import GrantRequest
from contracts.policies import POLICY_BYTES_MAX
from ledger.codec import find_deceptive_text_error, text_error

ENGINE = f"cedarpy/{version('cedarpy')}"
"""Name and version of the policy engine, recorded with each automatic decision."""

SCHEMA = """
entity Department;
entity Dataset = { classification: String, sharing: String, authoritative: Bool };
action read appliesTo {
  principal: Department,
  resource: Dataset,
  context: {
    applications: Set<String>, writes: Bool,
    purpose: String, legal_basis: String, fields: Set<String>, days: Long, onward: Bool,
    exchanges_max: Long, rows_max: Long, size_bytes_max: Long, subjects_max: Long,
    modes: Set<String>, row_filter: Set<{ field: String, operator: String, values: Set<String> }>
  }
};
"""
"""The types and attributes that a policy may use. A limit of 0 means no limit.

`fields` includes the fields in the row filter. Otherwise a policy that withholds `infected` would
approve the names of all rows where `infected` is true. Of a service, it has the operations,
`modes` is `["call"]`, and `writes` says whether one of the operations is a write.
"""

_PARSED_SCHEMA = cedarpy.Schema.from_str(SCHEMA)

NESTING_MAX = 64
"""Maximum bracket nesting depth. The engine's recursive parser crashes at about 600 levels."""

PATH_MAX = 8
"""Maximum names in an attribute path (`a.b.c`). `has` copies its operand once per name."""

TOKENS_MAX = 8_000
"""Maximum tokens in a document. The engine holds the GIL while it collects errors."""


@dataclass(frozen=True, slots=True)
class PolicyResult:
    """The outcome of evaluating a policy document.

    Attributes:
        policies: The sorted `@id` annotations of the policies that determined the verdict.
    """

    verdict: Literal["permit", "forbid", "steward"]
    policies: tuple[str, ...] = ()


def find_policy_errors(text: str) -> list[str]:
    """Return a policy document's errors with line numbers, or an empty list if it is valid."""
    if len(text.encode()) > POLICY_BYTES_MAX:
        return [f"a policy must not exceed {POLICY_BYTES_MAX} bytes"]
    for line, content in enumerate(text.split("\n"), start=1):
        if (problem := find_deceptive_text_error(content)) is not None:
            return [f"line {line}: {problem}"]
    limit_error = _find_complexity_error(text)
    if limit_error is not None:
        return [limit_error]
    result = cedarpy.validate_policies(text, SCHEMA)
    if result.validation_passed:
        return []
    statements = list(_split_statements(text))
    for line, statement in statements:
        try:
            cedarpy.policies_to_json_str(statement)
        except ValueError as error:
            return [f"{_locate_error(str(error), statement, line)}: {error}"]
    errors = [
        _add_location(str(getattr(error, "error", error)), statements) for error in result.errors
    ]
    return errors or ["the policy does not match the schema"]


def find_timestamp_errors(text: str, dataset: Dataset) -> list[str]:
    """Return an error for each timestamp in a valid policy that no row filter can contain.

    Policies compare conditions as text, and a row filter has its timestamps in canonical form. So a
    `forbid` that names a date alone would never apply.
    """
    types = dict(dataset.fields)
    errors = []

    def check_record(node: dict[str, Any]) -> dict[str, Any]:
        match node:
            case {"field": {"Value": str(name)}, "values": {"Set": list(operands)}}:
                values = [each.get("Value") for each in operands if types.get(name) == "timestamp"]
                for value in values:
                    with suppress(ValueError):  # such as "null"
                        canonical = canonicalize(SourceField(name, "timestamp"), str(value))
                        if canonical != value:
                            errors.append(
                                f'{name} is a timestamp, so no row filter has the value "{value}"; '
                                f'write "{canonical}", or another time in that form'
                            )
        return node

    json.loads(cedarpy.policies_to_json_str(text), object_hook=check_record)
    return errors


_STRING_OR_COMMENT = r'"(?:[^"\\]|\\.)*+"?|//[^\n\r]*'
"""Matches a string or a comment as the engine does. An unterminated string runs to the end."""

_SPLITTER = re.compile(_STRING_OR_COMMENT + "|;|.", re.DOTALL)
_TOKEN = re.compile(_STRING_OR_COMMENT + r"|[A-Za-z_]\w*|\d+|&&|\|\||\S", re.DOTALL)
_OPERAND_SEPARATORS = ("&&", "||", ",", ";", "if", "then", "else")
_LONG_PATH = re.compile(rf"(?:\.\s*\w+\s*){{{PATH_MAX}}}")


def _find_complexity_error(text: str) -> str | None:
    """Return an error message if a document exceeds a complexity limit, otherwise None.

    The engine copies the left operand of `is` and `has`. If that operand could contain these
    operators too, the cost would double with each level of nesting.
    """
    tokens = [match for match in _TOKEN.finditer(text) if not match[0].startswith("//")]
    stack: list[tuple[bool, bool]] = []  # both flags as they were before each open bracket
    in_brackets = False  # `is` or `has` occurred inside the innermost open brackets
    in_operand = False  # `is` or `has` occurred inside brackets of the current operand
    previous = ""
    for token in tokens:
        message = ""
        if token[0] in ("(", "[", "{"):
            stack.append((in_operand, in_brackets))
            in_operand = in_brackets = False
            if len(stack) > NESTING_MAX:
                message = f"brackets are nested more than {NESTING_MAX} deep"
        elif token[0] in (")", "]", "}") and stack:
            operand_before, brackets_before = stack.pop()
            in_operand = operand_before or in_brackets
            in_brackets = brackets_before or in_brackets
        elif token[0] in ("is", "has"):
            if in_operand:
                message = f"the operand before `{token[0]}` must not use `is` or `has` itself"
            in_brackets = True
        elif token[0] in _OPERAND_SEPARATORS and previous not in (".", ":"):
            in_operand = False
        previous = token[0]
        if message:
            return f"line {1 + text.count(chr(10), 0, token.start())}: {message}"
    if path := _LONG_PATH.search(re.sub(_STRING_OR_COMMENT, " ", text, flags=re.DOTALL)):
        return f"more than {PATH_MAX} names in an attribute path: {''.join(path[0].split())[:40]}…"
    if len(tokens) > TOKENS_MAX:
        return f"a policy must not exceed {TOKENS_MAX} tokens"
    return None


@lru_cache(maxsize=16)
def _parse(text: str) -> cedarpy.PolicySet:
    """Parse a document, or raise ValueError.

    The result is cached because parsing takes five times as long as evaluation.
    """
    limit_error = _find_complexity_error(text)
    if limit_error is not None:
        raise ValueError(limit_error)
    return cedarpy.PolicySet.from_str(text)


def _split_statements(text: str) -> Iterator[tuple[int, str]]:
    """Yield the first line number (1-based) and the text of each policy in a document.

    The engine does not report source positions, so they are computed here. Semicolons inside
    strings and comments are ignored.
    """
    start, line = 0, 1
    for match in _SPLITTER.finditer(text):
        if match[0] == ";":
            yield _strip_leading_space(text[start : match.end()], line)
            line += text.count("\n", start, match.end())
            start = match.end()
    if text[start:].strip():
        yield _strip_leading_space(text[start:], line)


def _strip_leading_space(statement: str, line: int) -> tuple[int, str]:
    stripped = statement.lstrip()
    return line + statement.count("\n", 0, len(statement) - len(stripped)), stripped


def _add_location(message: str, statements: list[tuple[int, str]]) -> str:
    """Prefix a line number to an error message that refers to a policy by its number."""
    match = re.search(r"policy `policy(\d+)`", message)
    if match is None or int(match[1]) >= len(statements):
        return message
    line, statement = statements[int(match[1])]
    return f"{_locate_error(message[match.end() :], statement, line)}: {message}"


def _locate_error(message: str, statement: str, line: int) -> str:
    """Guess which line of a policy an error refers to.

    This is the last line for an unexpected end of input, otherwise the line of the last quoted word
    that occurs exactly once in the policy. The fallback is the policy's first line.
    """
    if "unexpected end" in message:
        return f"line {line + statement.rstrip().count(chr(10))}"
    for word in reversed(re.findall(r"`([^`]+)`", message)):
        if statement.count(word) == 1:
            return f"line {line + statement.count(chr(10), 0, statement.index(word))}"
    return f"policy starting at line {line}"


def evaluate_policy(
    text: str, *, consumer: str, request: GrantRequest, dataset: Dataset
) -> PolicyResult:
    """Evaluate a policy document for a request. On any error the verdict is `steward`."""
    if request.disclosure == "deferred":
        return PolicyResult("steward")
    dataset_id = f"{request.provider}/{request.dataset}"
    entities: list[dict[str, Any]] = [
        {"uid": {"type": "Department", "id": consumer}, "attrs": {}, "parents": []},
        {
            "uid": {"type": "Dataset", "id": dataset_id},
            "attrs": {
                "classification": dataset.offer.classification,
                "sharing": dataset.offer.sharing,
                "authoritative": dataset.offer.authoritative,
            },
            "parents": [],
        },
    ]
    limits = request.limits
    operations = () if dataset.service is None else dataset.service.operations
    cedar_request = {
        "principal": {"type": "Department", "id": consumer},
        "action": {"type": "Action", "id": "read"},
        "resource": {"type": "Dataset", "id": dataset_id},
        "context": {
            "purpose": request.purpose,
            "legal_basis": request.legal_basis,
            "fields": list(request.revealed_fields),
            "days": -(-(request.valid_until_ms - request.valid_from_ms) // DAY_MS),  # rounded up
            "onward": request.onward,
            "applications": list(request.applications),
            "writes": any(op.effect == "write" and op.name in request.fields for op in operations),
            "exchanges_max": limits.exchanges_max,
            "rows_max": limits.rows_max,
            "size_bytes_max": limits.size_bytes_max,
            "subjects_max": limits.subjects_max,
            "modes": list(request.modes),
            "row_filter": [
                {
                    "field": each.field,
                    "operator": each.operator,
                    "values": list(map(_to_operand, each.values)),
                }
                for each in request.row_filter
            ],
        },
    }
    try:
        result = cedarpy.is_authorized(cedar_request, _parse(text), entities, _PARSED_SCHEMA)
    except ValueError:
        return PolicyResult("steward")
    diagnostics = result.diagnostics
    if (
        diagnostics.errors
        or not diagnostics.reasons
        or result.decision == cedarpy.Decision.NoDecision
    ):
        return PolicyResult("steward")
    names = set()
    for reason in diagnostics.reasons:
        # With an escape sequence, an `@id` can denote text that no record may cite.
        name = diagnostics.id_annotations_by_reason.get(reason)
        names.add(name if name and text_error(name) is None else reason)
    policies = tuple(sorted(names))[:32]
    allowed = result.decision == cedarpy.Decision.Allow
    return PolicyResult("permit" if allowed else "forbid", policies)


def _to_operand(value: str | None) -> str:
    """Spell null as `null`, which Cedar lacks. Text that could be mistaken for it gets quotes."""
    if value is None:
        return "null"
    return f'"{value}"' if value.strip('"') == "null" else value
