"""Errors of the HTTP interface as RFC 9457 problems: type, status and remedy."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from fastapi import Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from fastapi.routing import iter_route_contexts
from starlette.exceptions import HTTPException
from starlette.routing import compile_path

from contracts.refusals import REFUSALS
from node.exchange.error_codes import FAILURES
from node.http.schemas.sharing import SPELLINGS

MEDIA_TYPE = "application/problem+json"


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of problem: its HTTP status, its meaning and its remedy."""

    status: int
    meaning: str
    remedy: str


PROBLEMS: dict[str, Kind] = {
    "no-token": Kind(
        401, "The request carries no bearer token.", "Send `Authorization: Bearer <token>`."
    ),
    "unknown-token": Kind(
        401, "No such token at this node.", "Ask the node's operator for a token."
    ),
    "expired-token": Kind(401, "The token has expired.", "Ask the node's operator for a new one."),
    "sign-in-failed": Kind(
        403,
        "The department's sign-in did not confirm who you are.",
        "Open the page again, and sign in within a quarter of an hour.",
    ),
    "sign-in-refused": Kind(
        403,
        "The person's ID token does not count here.",
        "Let her sign in again, for this portal.",
    ),
    "looked-too-often": Kind(
        429,
        "The same person has looked 30 times within an hour.",
        "Look again an hour after the first time.",
    ),
    "asked-too-often": Kind(
        429,
        "You have asked this office many questions.",
        "Wait for its answers, and ask again later.",
    ),
    "own-sign-in-failed": Kind(
        401,
        "Your sign-in did not work.",
        "Sign in again. If it stays so, ask the office that runs this page for help.",
    ),
    "office-silent": Kind(
        502, "The office does not answer now.", "Nothing was sent. Try again later."
    ),
    "provider-failed": Kind(
        502,
        "The department's sign-in does not work.",
        "Sign in with a token, or ask the node's operator: the settings are under [console].",
    ),
    "wrong-role": Kind(
        403,
        "The token's role may not do this.",
        "Use a token of one of the roles named: `concordat-node token add` makes it.",
    ),
    "outside-scope": Kind(
        403, "The token is limited to other datasets.", "Ask for a token that names this dataset."
    ),
    "not-found": Kind(404, "There is nothing under this address.", "Check the address or id."),
    "no-source": Kind(
        404,
        "No source feeds a dataset of this name.",
        "Name it in node.toml under [sources], then `systemctl reload concordat`.",
    ),
    "source-failed": Kind(
        502,
        "The dataset's source cannot be read.",
        "Ask the node's operator: `concordat-node doctor` says why.",
    ),
    "wrong-method": Kind(405, "The address does not take this method.", "See /v1/openapi.json."),
    "invalid-request": Kind(
        422,
        "Something in the request is missing, or has another form than it should.",
        "Correct what is named.",
    ),
    "body-too-large": Kind(413, "The body is larger than this node takes.", "Send less at once."),
    "already-changed": Kind(
        409,
        "This has changed since the page was opened.",
        "Read what is new before you decide.",
    ),
    "too-many-requests": Kind(
        429,
        "This token has as many requests under way as it may.",
        "Wait for answers before you ask for more, and try again after the time in Retry-After.",
    ),
    "own-key": Kind(
        409,
        "This node signs the department's records with the key.",
        "Revoke the old key: `concordat-node key` shows this node's. If that was stolen, replace "
        "it with `concordat-node record-key new` and --recover.",
    ),
    "key-reused": Kind(
        409,
        "The Idempotency-Key was used for other content.",
        "Use a new key for a new request, the same one for a retry only.",
    ),
    "refused": Kind(422, "The contracts refuse the record.", "Correct what `detail` names."),
    "denied": Kind(403, "The provider refuses the exchange.", "Correct what `detail` names."),
    "exchange-failed": Kind(
        502,
        "The exchange did not come about; nothing was handed over.",
        "Try again; if it stays so, ask the provider's operator.",
    ),
    "unknown-outcome": Kind(
        504,
        "The record was submitted, and its outcome was not known in time.",
        "Ask again with the same Idempotency-Key, or look for the record by its id.",
    ),
    "not-recorded": Kind(
        503,
        "Nothing is shown, because the ledger has not certified the record of this look.",
        "Try again. If it stays so, GET /readyz says what the ledger waits for.",
    ),
    "busy": Kind(
        503,
        "The node has too much under way, or stops.",
        "Try again after the time in Retry-After.",
    ),
    "no-leader": Kind(
        503,
        "No majority of the nodes can be reached to confirm the read.",
        "Try again, or read without consistent=true.",
    ),
    "out-of-service": Kind(
        503,
        "This node's key is spent, or its version is too old for the ledger's rules. It serves "
        "nothing.",
        "Use another node of the department. The operator installs a newer version, or enrols a "
        "new node with `concordat-node replace-identity`, or, if this one is retired, with "
        "`concordat-node init` and `--join` in a new folder. GET /readyz says which.",
    ),
    "blocks-missing": Kind(
        503,
        "This node is new, and the older blocks that the answer needs are still to come.",
        "Ask another node of the consortium, or try again: `blocks_missing` in GET /v1/status "
        "falls to 0.",
    ),
    "not-counted": Kind(
        503,
        "This node has not counted yet who reads data, or does not count it.",
        "Try again in a minute. If it stays so, ask the node's operator: a node counts only with "
        "`console.enabled = true`.",
    ),
    "disk-unavailable": Kind(
        503,
        "The node cannot write to its disk, or read from it; nothing was done.",
        "Ask the node's operator: `alarms` in GET /v1/status and the node's log name the disk.",
    ),
    "internal-error": Kind(
        500, "The node failed on this request.", "Report it with the time of the request."
    ),
}
"""Problems by kind, which is the last part of their `type`."""

SAFE_HEADERS = (
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"no-referrer"),
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
    (b"cross-origin-resource-policy", b"same-origin"),
)
"""Headers of every answer. They forbid browsers to run, guess, frame or embed it."""

TYPE_PREFIX = "urn:concordat:problem:"


class Problem(Exception):
    """An error that is answered as a problem. code: of the refusal that caused it, if any."""

    def __init__(
        self,
        kind: str,
        detail: str,
        *,
        code: str | None = None,
        retry_after_ms: int | None = None,
        **extra: Any,
    ) -> None:
        super().__init__(f"{kind}: {detail}")
        self.kind = kind
        self.detail = detail
        self.code = code
        self.retry_after_ms = retry_after_ms
        self.extra = extra

    def content(self) -> dict[str, Any]:
        """Return the members of the answer."""
        known = PROBLEMS[self.kind]
        content: dict[str, Any] = {
            "type": TYPE_PREFIX + self.kind,
            "title": known.meaning,
            "status": known.status,
            "detail": self.detail,
            "remedy": known.remedy,
        }
        if self.code is not None:
            content["code"] = self.code
            if self.code in REFUSALS:
                content["title"] = REFUSALS[self.code].meaning
                content["remedy"] = REFUSALS[self.code].remedy
            elif self.code in FAILURES:
                content["remedy"] = FAILURES[self.code].remedy
        return content | self.extra

    def response(self) -> JSONResponse:
        """Make the answer."""
        known = PROBLEMS[self.kind]
        headers = {}
        if self.retry_after_ms is not None:
            headers["Retry-After"] = str(max(1, self.retry_after_ms // 1000))
        if known.status == 401:
            headers["WWW-Authenticate"] = 'Bearer realm="concordat"'
        return JSONResponse(self.content(), known.status, headers, MEDIA_TYPE)


def blocks_missing(count: int) -> Problem:
    """Return the problem of a node that lacks this number of older blocks."""
    return Problem(
        "blocks-missing", f"{count} older blocks are still to come", retry_after_ms=10_000
    )


async def answer_problem(_: Request, error: Exception) -> JSONResponse:
    """Answer a `Problem`."""
    assert isinstance(error, Problem)
    return error.response()


_IN_ADDRESS = (("dry_run",), ("timeout_ms",), ("wait",))
"""Query parameters that people put into a body."""

_NO_JSON = "send Content-Type: application/json"
"""The fault of a body that is still bytes when its model checks it."""


FAULTS_MAX = 10
"""Limit of the faults that an answer names. The others are counted."""

FAULT_LENGTH_MAX = 1_000
"""Limit of the characters that an answer repeats of a field's name, and of its fault."""


async def answer_validation(request: Request, error: Exception) -> JSONResponse:
    """Answer a request that does not fit its model. Names the first faulty fields."""
    assert isinstance(error, RequestValidationError)
    found = [each for fault in error.errors() for each in _members(request, fault)]
    faults = [
        {
            "field": ".".join(str(part) for part in fault["loc"])[:FAULT_LENGTH_MAX],
            "fault": _fault(fault)[:FAULT_LENGTH_MAX],
        }
        for fault in found[:FAULTS_MAX]
    ]
    detail = "; ".join(f"{fault['field']}: {fault['fault']}" for fault in faults)
    if len(found) > FAULTS_MAX:
        detail += f"; and {len(found) - FAULTS_MAX} more"
    return Problem("invalid-request", detail, faults=faults).response()


def _members(request: Request, fault: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the missing members if the whole body is missing, else the fault itself."""
    if fault["loc"] != ("body",) or fault["type"] != "missing":
        return [fault]
    _, missing = request.scope["route"].body_field.validate({}, loc=("body",))
    return missing or [fault]


def _fault(fault: Mapping[str, Any]) -> str:
    """Describe a field's fault for a person."""
    if isinstance(fault.get("input"), bytes):
        return _NO_JSON
    if fault.get("type") == "json_invalid":
        return f"the JSON is malformed after this many characters: {fault['ctx']['error']}"
    if fault.get("type") == "extra_forbidden" and fault["loc"][1:] in _IN_ADDRESS:
        return f"it belongs in the address, as ?{fault['loc'][1]}="
    spelling = SPELLINGS.get(fault.get("ctx", {}).get("pattern", ""))
    return fault["msg"] if spelling is None else f"Value should be {spelling}"


async def answer_http(request: Request, error: Exception) -> JSONResponse:
    """Answer errors of the framework, including a Problem that it met while it read the body."""
    assert isinstance(error, HTTPException)
    if isinstance(error.__cause__, Problem):
        return error.__cause__.response()
    if error.status_code == 405:
        allowed = ", ".join(sorted(_methods(request)))
        answer = Problem("wrong-method", f"{request.method} is not among: {allowed}").response()
        answer.headers["Allow"] = allowed
        return answer
    if error.status_code != 404:
        return Problem("invalid-request", str(error.detail)).response()
    path = request.url.path
    if path.endswith("/"):
        return Problem("not-found", "no address ends with /: is an id or a name empty?").response()
    return Problem("not-found", f"there is no address {path[:FAULT_LENGTH_MAX]}").response()


def _methods(request: Request) -> set[str]:
    """Return the methods that the routes of the request's address take together."""
    methods: set[str] = set()
    for route in iter_route_contexts(request.app.routes):
        if route.path and compile_path(route.path)[0].match(request.url.path):
            methods |= route.methods or set()
    return methods


async def answer_unavailable(_: Request, __: Exception) -> JSONResponse:
    """Answer after a disk failed. Only the operator learns which one."""
    return Problem("disk-unavailable", "see the node's alarms", retry_after_ms=10_000).response()


async def answer_uncounted(_: Request, __: Exception) -> JSONResponse:
    """Answer a question about tallies that the node does not have."""
    return Problem("not-counted", "there are no tallies", retry_after_ms=60_000).response()


async def answer_failure(_: Request, __: Exception) -> JSONResponse:
    """Answer after an unforeseen error. The traceback goes to the node's log."""
    return Problem("internal-error", "see the node's log").response()
