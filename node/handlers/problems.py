"""The errors of the API and the console, as RFC 9457 problem details."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from starlette.responses import JSONResponse

from common.error_codes import FAILURES, REPORT_REFUSALS
from contracts.refusals import REFUSALS
from contracts.writes import WriteState
from node.exchange.errors import ExchangeRefused, WriteNotRepeated
from node.handlers.schemas.sharing import ExchangeFailure

MEDIA_TYPE = "application/problem+json"


@dataclass(frozen=True, slots=True)
class ProblemType:
    """A problem type: its HTTP status, its meaning and its remedy."""

    status: int
    meaning: str
    remedy: str


def _describe_failure(status: int, code: str) -> ProblemType:
    return ProblemType(status, FAILURES[code].meaning, FAILURES[code].remedy)


PROBLEMS: dict[str, ProblemType] = {
    "no-token": ProblemType(
        401, "The request has no bearer token.", "Send `Authorization: Bearer <token>`."
    ),
    "unknown-token": ProblemType(
        401, "This node does not know the token.", "Ask the node's operator for a token."
    ),
    "expired-token": ProblemType(
        401, "The token has expired.", "Ask the node's operator for a new one."
    ),
    "sign-in-failed": ProblemType(
        403,
        "The department's identity provider did not confirm your identity.",
        "Open the page again, and sign in within 15 minutes.",
    ),
    "sign-in-refused": ProblemType(
        403,
        "The person's ID token is not accepted here.",
        "Have the person sign in to this portal again.",
    ),
    "lookup-rate-limited": ProblemType(
        429,
        "The same person has requested the access log 30 times within an hour.",
        "Try again one hour after the first request.",
    ),
    "citizen-sign-in-failed": ProblemType(
        401,
        "Your sign-in failed.",
        "This attempt has not given or withdrawn any consent. Sign in again. If the problem "
        "persists, contact the department that runs this page.",
    ),
    "department-unavailable": ProblemType(
        502, "The department is not responding.", "Nothing was sent. Try again later."
    ),
    "identity-provider-failed": ProblemType(
        502,
        "The department's identity provider is not working.",
        "Sign in with a token, or ask the node's operator: the settings are under [console].",
    ),
    "wrong-role": ProblemType(
        403,
        "The token's role does not allow this operation.",
        "Use a token with one of the listed roles. `concordat-node token add` creates one.",
    ),
    "outside-scope": ProblemType(
        403,
        "The token is limited to other datasets.",
        "Ask for a token whose scope includes this dataset.",
    ),
    "not-found": ProblemType(404, "The requested resource does not exist.", "Check the URL or ID."),
    "no-openings": ProblemType(
        404,
        "This node has no openings for this exchange.",
        "Check the ID, and ask the node that sent the request. If the openings are lost, an "
        "auditor can still prove the receipt with `concordat audit prove`.",
    ),
    "retention-ended": ProblemType(
        410,
        "The retention period has ended, and the openings were destroyed.",
        "The receipt remains on the ledger, but can no longer be opened.",
    ),
    "no-source": ProblemType(
        404,
        "No source is configured for this dataset.",
        "Add it to node.toml under [sources], then run `systemctl reload concordat`.",
    ),
    "source-check-failed": ProblemType(
        409,
        "Nothing was published, because the check of the source failed.",
        "Correct the source or the description, and try again. To publish anyway, skip the check "
        "(`skip_source_check=true` in the API).",
    ),
    "source-failed": ProblemType(
        502,
        "The dataset's source cannot be read.",
        "Ask the node's operator. `concordat-node doctor` shows the cause.",
    ),
    "method-not-allowed": ProblemType(
        405, "The URL does not support this method.", "See /v1/openapi.json."
    ),
    "invalid-request": ProblemType(
        422,
        "A value in the request is missing or invalid.",
        "Correct the listed values.",
    ),
    "invalid-call": ProblemType(
        400,
        "The call is malformed, ambiguous or not as declared, and did not reach the service.",
        "Correct the error described in `detail`.",
    ),
    "unknown-operation": ProblemType(
        404,
        "The service has published no such operation.",
        "Compare the request with the operations in `concordat dataset show`. The provider's "
        "steward can publish others with `concordat dataset add-service`, after adding them to the "
        "description file if it lacks them.",
    ),
    "body-too-large": ProblemType(
        413, "The request body exceeds this node's limit.", "Send less data per request."
    ),
    "edit-conflict": ProblemType(
        409,
        "This has changed since the page was opened.",
        "Review the changes before you decide.",
    ),
    "too-many-requests": ProblemType(
        429,
        "This token has reached its limit of concurrent requests.",
        "Wait for pending responses, and retry after the time in Retry-After.",
    ),
    "key-in-use": ProblemType(
        409,
        "This node uses the key to sign the department's records.",
        "Revoke the old key instead; `concordat-node public-keys` shows the one in use. If that "
        "one was stolen, replace it with `concordat-node record-key new` and --recover.",
    ),
    "idempotency-key-reused": ProblemType(
        409,
        "The Idempotency-Key was already used for a different request.",
        "Use a new key for each new request. Reuse a key only to retry.",
    ),
    "call-not-repeated": ProblemType(
        409,
        "The retry was not sent, because the service may have executed an earlier attempt.",
        "If a second execution is harmless, send the request without Concordat-Retry.",
    ),
    "write-key-reused": ProblemType(
        422,
        "The Idempotency-Key was already used for a different write.",
        "Use a new key for each new write. To retry, send exactly the same request.",
    ),
    "write-in-progress": ProblemType(
        409,
        "The write with this Idempotency-Key has no outcome yet.",
        "Retry with the same key, or poll `GET /v1/writes/{key}`. Do not use a new key.",
    ),
    "write-completed": ProblemType(
        410,
        "The service has completed this write, but its response is not available.",
        "Do not send it again. `GET /v1/filings/{key}` returns the proof of filing.",
    ),
    "write-rejected": ProblemType(
        410,
        "The service has rejected this write, and its response is not available.",
        "See `service_status`. Correct the request, and send it with a new key.",
    ),
    "write-unknown": ProblemType(
        502,
        "The service may or may not have executed this write.",
        "If `may_repeat` is true, retry with the same key. Otherwise ask the provider, quoting "
        "`exchange_id`, before you send it with a new key.",
    ),
    "refused": ProblemType(
        422, "The contracts refused the record.", "Correct the error described in `detail`."
    ),
    "denied": ProblemType(
        403, "The provider denied the exchange.", "Correct the error described in `detail`."
    ),
    "exchange-failed": ProblemType(
        502,
        "The exchange failed, and no data was delivered.",
        "Try again. If the problem persists, contact the provider's operator.",
    ),
    "source-timeout": _describe_failure(504, "source-timeout"),
    "deadline-exceeded": _describe_failure(504, "deadline-exceeded"),
    "source-overloaded": _describe_failure(503, "source-overloaded"),
    "not-ready": _describe_failure(503, "not-ready"),
    "unknown-export": ProblemType(
        404,
        "This node has no such export job for the caller.",
        "Start the export again. A job exists only on the node that started it, until an hour "
        "after it has ended or until that node restarts.",
    ),
    "export-not-ready": ProblemType(
        409,
        "The export has no file yet.",
        "Poll the job until its state is `ready`.",
    ),
    "range-not-satisfiable": ProblemType(
        416, "The requested range is outside the file.", "Correct the Range header, or omit it."
    ),
    "unknown-outcome": ProblemType(
        504,
        "The record was submitted, but the request timed out before its outcome was known.",
        "Retry with the same Idempotency-Key, or look up the record by its ID.",
    ),
    "access-not-logged": ProblemType(
        503,
        "No data is shown, because the ledger has not certified the audit record of this access.",
        "Try again. If the problem persists, GET /readyz shows what is blocking the ledger.",
    ),
    "busy": ProblemType(
        503,
        "The node is overloaded or shutting down.",
        "Retry after the time in Retry-After.",
    ),
    "no-leader": ProblemType(
        503,
        "This node could not confirm with a majority of the voters that it is up to date.",
        "Try again. If the error persists, GET /readyz on this node gives the cause.",
    ),
    "out-of-service": ProblemType(
        503,
        "This node is out of service: its key is disabled, or its version is too old for the "
        "ledger's rules.",
        "Use another node of the department. GET /readyz shows what the operator has to do: "
        "install a newer version, enrol a new node with `concordat-node replace-identity`, or, "
        "if this node is retired, run `concordat-node init` and `--join` in a new directory.",
    ),
    "clock-unconfirmed": ProblemType(
        503,
        "This node is on hold because it cannot tell whether its clock is right. The request had "
        "no effect.",
        "Try again later. The node's operator must correct the clock or, if it is right, run "
        "`concordat-node confirm-time`.",
    ),
    "blocks-missing": ProblemType(
        503,
        "This node is new, and is still backfilling the older blocks that this request needs.",
        "Use another node of the consortium, or retry when `blocks_missing` in GET /v1/status "
        "reaches 0.",
    ),
    "statistics-not-ready": ProblemType(
        503,
        "This node's usage statistics are not ready yet, or are disabled.",
        "Try again in a minute. If the problem persists, ask the node's operator: statistics "
        "require `console.enabled = true`.",
    ),
    "disk-unavailable": ProblemType(
        503,
        "The node cannot read from or write to its disk. The request had no effect.",
        "Ask the node's operator. `alarms` in GET /v1/status and the node's log identify the disk.",
    ),
    "signing-unavailable": ProblemType(
        503,
        "A node that must sign for this request cannot use its hardware security module.",
        "Retry after the time in Retry-After. If the problem persists, ask the node's operator.",
    ),
    "internal-error": ProblemType(
        500,
        "The node failed to process this request.",
        "Report the error, with the time of the request.",
    ),
}
"""Problem types by name. The name is the last part of the `type` URN."""


ERROR_HEADER = "Concordat-Error"
"""Header with a problem's code or type. It distinguishes the node's errors from a service's."""

TYPE_PREFIX = "urn:concordat:problem:"

_DENIALS = REFUSALS | REPORT_REFUSALS

_CODES_WITH_OWN_TYPE = (
    "body-too-large",
    "deadline-exceeded",
    "invalid-call",
    "not-ready",
    "source-overloaded",
    "source-timeout",
    "unknown-operation",
)

RETRY_AFTER_MS_DEFAULTS = {429: 60_000, 503: 1_000}
"""`Retry-After` by status, for problems that have no better estimate."""


class Problem(Exception):
    """An error that is returned to the client as problem details.

    Attributes:
        kind: A key of `PROBLEMS`.
        code: The code of the underlying refusal or exchange failure, if any.
        retry_after_ms: Sets the `Retry-After` header.
        headers: Additional response headers.
        extra: Additional members of the response body.
    """

    def __init__(
        self,
        kind: str,
        detail: str,
        *,
        code: str | None = None,
        retry_after_ms: int | None = None,
        headers: Mapping[str, str] | None = None,
        **extra: Any,
    ) -> None:
        super().__init__(f"{kind}: {detail}")
        self.kind = kind
        self.detail = detail
        self.code = code
        self.retry_after_ms = retry_after_ms
        self.headers = headers or {}
        self.extra = extra

    def content(self) -> dict[str, Any]:
        """Return the response body."""
        problem_type = PROBLEMS[self.kind]
        content: dict[str, Any] = {
            "type": TYPE_PREFIX + self.kind,
            "title": problem_type.meaning,
            "status": problem_type.status,
            "detail": self.detail,
            "remedy": problem_type.remedy,
        }
        if self.code is not None:
            content["code"] = self.code
            if self.code in _DENIALS:
                content["title"] = _DENIALS[self.code].meaning
                content["remedy"] = _DENIALS[self.code].remedy
            elif self.code in FAILURES:
                content["remedy"] = FAILURES[self.code].remedy
                if self.code in ("source-error", "source-interrupted", "source-unavailable"):
                    content["title"] = FAILURES[self.code].meaning
        return content | self.extra

    def get_headers(self) -> dict[str, str]:
        """Return the headers of the problem, whether it is sent as JSON or as a page."""
        retry_after_ms = self.retry_after_ms
        if retry_after_ms is None:
            retry_after_ms = RETRY_AFTER_MS_DEFAULTS.get(PROBLEMS[self.kind].status)
        if retry_after_ms is None:
            return dict(self.headers)
        return {**self.headers, "Retry-After": str(max(1, retry_after_ms // 1000))}

    def response(self) -> JSONResponse:
        """Build the HTTP response."""
        problem_type = PROBLEMS[self.kind]
        is_known = self.code in _DENIALS or self.code in FAILURES  # A provider may send any code.
        headers = self.get_headers()
        headers[ERROR_HEADER] = self.code if self.code and is_known else self.kind
        if problem_type.status == 401:
            headers["WWW-Authenticate"] = 'Bearer realm="concordat"'
        return JSONResponse(self.content(), problem_type.status, headers, MEDIA_TYPE)


def blocks_missing(count: int) -> Problem:
    """Return the problem for a node that has `count` older blocks left to backfill."""
    return Problem(
        "blocks-missing", f"{count} older blocks are not backfilled yet", retry_after_ms=10_000
    )


def refusal_problem(error: ExchangeRefused) -> Problem:
    """Return the problem for an exchange that was refused or failed."""
    if isinstance(error, WriteNotRepeated):
        retry_after_ms = 1_000 if error.code == "write-in-progress" else None
        facts = {} if error.write is None else _describe_write(error.write)
        return Problem(error.code, error.detail, retry_after_ms=retry_after_ms, **facts)
    if error.code in ("busy", "no-leader"):
        return Problem(error.code, error.detail, retry_after_ms=1_000)
    if error.code == "signing-unavailable":
        return Problem(error.code, error.detail, retry_after_ms=10_000)
    if error.code in _CODES_WITH_OWN_TYPE:
        return Problem(error.code, error.detail, code=error.code)
    if error.code in _DENIALS or error.code == "xroad-client-not-allowed":
        return Problem("denied", error.detail, code=error.code)
    return Problem("exchange-failed", error.detail, code=error.code)


def _describe_write(write: WriteState) -> dict[str, Any]:
    return {
        "exchange_id": write.request.exchange_id.hex(),
        "service_status": None if write.result is None else write.result.status,
        "outcome_record": None if write.outcome_record is None else write.outcome_record.hex(),
        "may_repeat": write.may_repeat,
    }


def explain_failure(code: str, detail: str) -> ExchangeFailure:
    """Return the error of a past exchange, with the remedy for its code."""
    explanation = REFUSALS.get(code) or FAILURES.get(code)
    remedy = "Try again." if explanation is None else explanation.remedy
    return ExchangeFailure(code=code, detail=detail, remedy=remedy)
