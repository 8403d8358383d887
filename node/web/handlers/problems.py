"""The errors of the API and the console, as RFC 9457 problem details."""

from collections.abc import Mapping
from typing import Any

from starlette.responses import JSONResponse

from common.error_codes import ERROR_CODES, UNKNOWN_ERROR, get_error_code
from contracts.error_classes import Denied, ErrorCode, Failure, InvalidRequest
from contracts.writes import WriteState
from node.gateway.exchange.errors import ExchangeRefused, WriteNotRepeated
from node.web.handlers.schemas.exchanges import ExchangeFailure

MEDIA_TYPE = "application/problem+json"


PROBLEMS: dict[str, ErrorCode] = {
    "no-token": Denied(
        "The request has no bearer token.", "Send `Authorization: Bearer <token>`.", status=401
    ),
    "unknown-token": Denied(
        "This node does not know the token.", "Ask the node's operator for a token.", status=401
    ),
    "expired-token": Denied(
        "The token has expired.",
        "Ask the node's operator for a new one. `concordat-node token rotate` creates it.",
        status=401,
    ),
    "sign-in-failed": Denied(
        "The department's identity provider did not confirm your identity.",
        "Open the page again, and sign in within 15 minutes.",
    ),
    "sign-in-refused": Denied(
        "The person's ID token is not accepted here.",
        "Have the person sign in to this portal again.",
    ),
    "lookup-rate-limited": Denied(
        "The same person has requested the access log 30 times within an hour.",
        "Try again one hour after the first request.",
        status=429,
    ),
    "citizen-sign-in-failed": Denied(
        "Your sign-in failed.",
        "This attempt has not given or withdrawn any consent. Sign in again. If the problem "
        "persists, contact the department that runs this page.",
        status=401,
    ),
    "department-unavailable": Failure(
        "The department is not responding.", "Nothing was sent. Try again later."
    ),
    "identity-provider-failed": Failure(
        "The department's identity provider is not working.",
        "Sign in with a token, or ask the node's operator: the settings are under [console].",
    ),
    "wrong-role": Denied(
        "The token's role does not allow this operation.",
        "Use a token with one of the listed roles. `concordat-node token add` creates one.",
    ),
    "official-not-allowed": Denied(
        "Only app and reporter tokens may state an official.",
        "Leave out the official (`--actor` on the command line), and the node records your "
        "token's name. A colleague needs her own token.",
    ),
    "outside-scope": Denied(
        "The token is limited to other datasets.",
        "Ask for a token whose scope includes this dataset.",
    ),
    "grant-required": Denied(
        "The caller has no grant on this dataset.",
        "Have a steward request one with `concordat grant request`, or add the application to an "
        "existing one with `concordat grant amend`.",
    ),
    "ambiguous-grant": InvalidRequest(
        "The node does not choose between grants with different terms, even if some have ended.",
        "Name the grant's description (`description`, `--description` or the header "
        "Concordat-Description), its purpose or its ID. If grants share a description, a steward "
        "can give one another with `concordat grant amend`, or withdraw one that was never used.",
        status=409,
    ),
    "row-filter-changed": InvalidRequest(
        "The grant's row filter is not the one on which the request insists.",
        "Read the filter with `concordat grant show`. If the application's results are still right "
        "under it, send the new `row_filter_digest`. Otherwise have a steward amend the grant.",
        status=409,
    ),
    "not-found": InvalidRequest(
        "The requested resource does not exist.", "Check the URL or ID.", status=404
    ),
    "no-openings": InvalidRequest(
        "This node has no openings for this exchange.",
        "Check the ID, and ask the node that sent or served the request. If the openings are lost, "
        "an auditor can still prove the receipt with `concordat audit prove`.",
        status=404,
    ),
    "retention-ended": InvalidRequest(
        "The retention period has ended, and the openings were destroyed.",
        "The receipt remains on the ledger, but can no longer be opened.",
        status=410,
    ),
    "source-not-configured": InvalidRequest(
        "No source is configured for this dataset.",
        "Add it to node.toml under [sources], then run `systemctl reload concordat`.",
        status=404,
    ),
    "source-check-failed": InvalidRequest(
        "Nothing was published, because the check of the source failed.",
        "Correct the source or the description, and try again. `skip_source_check=true` in the "
        "API waives an outage or a mismatch, but no finding about resident numbers.",
        status=409,
    ),
    "source-failed": Failure(
        "The dataset's source cannot be read.",
        "Ask the node's operator. `concordat-node doctor` shows the cause.",
    ),
    "method-not-allowed": InvalidRequest(
        "The URL does not support this method.", "See /v1/openapi.json.", status=405
    ),
    "invalid-request": InvalidRequest(
        "A value in the request is missing or invalid.", "Correct the listed values."
    ),
    "edit-conflict": InvalidRequest(
        "This has changed since the page was opened.",
        "Review the changes before you decide.",
        status=409,
    ),
    "too-many-requests": Denied(
        "This token has reached its limit of concurrent requests.",
        "Wait for pending responses, and retry after the time in Retry-After.",
        status=429,
        may_have_run=False,
        is_transient=True,
    ),
    "key-in-use": InvalidRequest(
        "This node uses the key to sign the department's records.",
        "Revoke the old key instead; `concordat-node public-keys` shows the one in use. If that "
        "one was stolen, replace it with `concordat-node record-key new` and --recover.",
        status=409,
    ),
    "idempotency-key-reused": InvalidRequest(
        "The Idempotency-Key was already used for a different request.",
        "Use a new key for each new request. Reuse a key only to retry.",
        status=409,
    ),
    "call-not-repeated": InvalidRequest(
        "The retry was not sent, because the service may have executed an earlier attempt.",
        "If a second execution is harmless, send the request without Concordat-Retry.",
        status=409,
    ),
    "write-key-reused": InvalidRequest(
        "The Idempotency-Key was already used for a different write.",
        "Use a new key for each new write. To retry, send exactly the same request.",
    ),
    "write-in-progress": InvalidRequest(
        "The write with this Idempotency-Key has no outcome yet.",
        "Retry with the same key, or poll `GET /v1/writes/{key}`. Do not use a new key.",
        status=409,
        is_transient=True,
    ),
    "write-completed": InvalidRequest(
        "The service has completed this write, but its response is not available.",
        "Do not send it again. `GET /v1/filings/{key}` returns the proof of filing.",
        status=410,
    ),
    "write-rejected": InvalidRequest(
        "The service has rejected this write, and its response is not available.",
        "See `service_status`. Correct the request, and send it with a new key.",
        status=410,
    ),
    "write-unknown": Failure(
        "The service may or may not have executed this write.",
        "If `may_repeat` is true, retry with the same key. Otherwise ask the provider, quoting "
        "`exchange_id`, before you send it with a new key.",
    ),
    "refused": InvalidRequest(
        "The contracts refused the record.", "Correct the error described in `detail`."
    ),
    "denied": Denied(
        "The provider denied the exchange.", "Correct the error described in `detail`."
    ),
    "exchange-failed": UNKNOWN_ERROR,
    "unknown-export": InvalidRequest(
        "This node has no such export job for the caller.",
        "Start the export again. A job exists only on the node that started it, until an hour "
        "after it has ended or until that node restarts.",
        status=404,
    ),
    "export-not-ready": InvalidRequest(
        "The export has no file yet.", "Poll the job until its state is `ready`.", status=409
    ),
    "range-not-satisfiable": InvalidRequest(
        "The requested range is outside the file.",
        "Correct the Range header, or omit it.",
        status=416,
    ),
    "access-not-logged": Failure(
        "No data is shown, because the ledger has not certified the audit record of this access.",
        "Try again. If the problem persists, GET /readyz shows what is blocking the ledger.",
        status=503,
    ),
    "out-of-service": Failure(
        "This node is out of service: its key is disabled, or its version is too old for the "
        "ledger's rules.",
        "Use another node of the department. GET /readyz shows what the operator has to do: "
        "install a newer version, enrol a new node with `concordat-node replace-identity`, or, "
        "if this node is retired, run `concordat-node init` and `--join` in a new directory.",
        status=503,
    ),
    "evidence-retained": InvalidRequest(
        "Retiring this department would end its access log before the retention does.",
        "Suspend it with `--keep-access-log` until then. To retire it regardless, add "
        "`--abandon-evidence` (in the API, `abandon_evidence`).",
        status=409,
    ),
    "clock-unconfirmed": Failure(
        "This node is on hold because it cannot tell whether its clock is right. The request had "
        "no effect.",
        "Try again later. The node's operator must correct the clock or, if it is right, run "
        "`concordat-node confirm-time`.",
        status=503,
    ),
    "catching-up": Failure(
        "This node is new or restored, and has not caught up with the ledger yet. The request had "
        "no effect.",
        "Try again later, or use another node. The members must admit it first. If it makes no "
        "progress, its operator can find the cause with `concordat-node doctor`.",
        status=503,
        may_have_run=False,
    ),
    "statistics-not-ready": Failure(
        "This node's usage statistics are not ready yet, or are disabled.",
        "Try again in a minute. If the problem persists, ask the node's operator: statistics "
        "require `console.enabled = true`.",
        status=503,
    ),
    "index-not-ready": Failure(
        "This node has not indexed its exchanges yet, as after an upgrade or a restore.",
        "Try again later, or use another node or a mirror. If the node makes no progress, its "
        "operator finds the cause in its log.",
        status=503,
    ),
    "disk-unavailable": Failure(
        "The node cannot read from or write to its disk. The request had no effect.",
        "Ask the node's operator. `alarms` in GET /v1/status and the node's log identify the disk.",
        status=503,
    ),
    "internal-error": Failure(
        "The node failed to process this request.",
        "Report the error, with the time of the request.",
        status=500,
    ),
}
"""Problem types by name. The name is the last part of the `type` URN."""

_CLASS_PROBLEMS = {Denied: "denied", InvalidRequest: "invalid-request", Failure: "exchange-failed"}


def _get_problem_kind(code: str) -> str:
    """Return the problem type of a code's class, or the code if it has a status of its own."""
    error = get_error_code(code)
    kind = _CLASS_PROBLEMS[type(error)]
    return kind if error.status == PROBLEMS[kind].status else code


PROBLEMS |= {code: error for code, error in ERROR_CODES.items() if _get_problem_kind(code) == code}

ERROR_HEADER = "Concordat-Error"
"""Header with a problem's code or type. It distinguishes the node's errors from a service's."""

CLASS_HEADER = "Concordat-Error-Class"
"""Header with a problem's class, and the flags `transient` and `not-executed` (RFC 9651 §3.3)."""

TYPE_PREFIX = "urn:concordat:problem:"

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

    @property
    def definition(self) -> ErrorCode:
        """The definition of the code if it is known, and otherwise that of the problem type."""
        return ERROR_CODES.get(self.code or "", PROBLEMS[self.kind])

    def content(self) -> dict[str, Any]:
        """Return the response body."""
        content: dict[str, Any] = {
            "type": TYPE_PREFIX + self.kind,
            "title": self.definition.meaning,
            "status": PROBLEMS[self.kind].status,
            "detail": self.detail,
            "remedy": self.definition.remedy,
        }
        if self.code is not None:
            content["code"] = self.code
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
        is_known = self.code in ERROR_CODES  # A provider may send any code.
        headers = self.get_headers()
        headers[ERROR_HEADER] = self.code if self.code and is_known else self.kind
        headers[CLASS_HEADER] = format_error_class(problem_type.error_class, self.definition)
        if problem_type.status == 401:
            headers["WWW-Authenticate"] = 'Bearer realm="concordat"'
        return JSONResponse(self.content(), problem_type.status, headers, MEDIA_TYPE)


def format_error_class(error_class: str, error: ErrorCode) -> str:
    """Return the value of `CLASS_HEADER`: a class, and the flags of `error`."""
    flags = {"transient": error.is_transient, "not-executed": not error.may_have_run}
    return "; ".join([error_class, *(name for name, is_set in flags.items() if is_set)])


def refusal_problem(error: ExchangeRefused) -> Problem:
    """Return the problem for an exchange that was refused or failed."""
    if isinstance(error, WriteNotRepeated):
        retry_after_ms = 1_000 if error.code == "write-in-progress" else None
        facts = {} if error.write is None else _describe_write(error.write)
        return Problem(error.code, error.detail, retry_after_ms=retry_after_ms, **facts)
    kind = _get_problem_kind(error.code)
    retry_after_ms = None if error.retry_after_s is None else 1_000 * error.retry_after_s
    return Problem(kind, error.detail, code=error.code, retry_after_ms=retry_after_ms)


def _describe_write(write: WriteState) -> dict[str, Any]:
    return {
        "exchange_id": write.request.exchange_id.hex(),
        "service_status": None if write.result is None else write.result.status,
        "outcome_record": None if write.outcome_record is None else write.outcome_record.hex(),
        "may_repeat": write.may_repeat,
    }


def explain_failure(code: str, detail: str) -> ExchangeFailure:
    """Return the error of a past exchange, with the remedy for its code."""
    return ExchangeFailure(code=code, detail=detail, remedy=get_error_code(code).remedy)
