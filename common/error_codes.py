"""Every code with which an exchange can end, with its class (`contracts.error_classes`)."""

from contracts.error_classes import Denied, ErrorCode, Failure, InvalidRequest
from contracts.refusals import REFUSALS

CONSENT_REQUIRED = "consent-required"
"""The denial that asks a person for consent. It is a normal step, and triggers no alert."""

SERVICE_ERROR, SERVICE_REJECTED = RESPONSE_CODES = ("service-error", "service-rejected")
"""Denials with these codes are no further requests. Each describes the response to one receipt."""

EXCHANGE_ERRORS: dict[str, ErrorCode] = {
    "malformed-request": Failure(
        "The provider could not parse the signed request, or its exchange id is invalid.",
        "Run the same version on both nodes. If the error persists, report it.",
        may_have_run=False,
    ),
    "unknown-operation": InvalidRequest(
        "The request matches no operation that the service has published.",
        "Compare the request with the operations in `concordat dataset show`. The provider's "
        "steward can publish others with `concordat dataset add-service`, after adding them to the "
        "description file if it lacks them.",
        status=404,
        may_have_run=False,
    ),
    "invalid-call": InvalidRequest(
        "The request is malformed, has something that its operation does not declare, or could be "
        "read in more than one way. It did not reach the service.",
        "Correct the error described in `detail`.",
        status=400,
        may_have_run=False,
    ),
    "xroad-client-not-allowed": Denied(
        "The provider has not assigned the `client` in the X-Road SOAP header to this department.",
        "Correct the header, or ask the provider's operator to add it to `xroad_clients`.",
    ),
    "body-too-large": InvalidRequest(
        "The request body exceeds a node's limit.",
        "Send less data per request.",
        status=413,
        may_have_run=False,
    ),
    "stale-request": Failure(
        "The request's timestamp differs from the provider's clock by more than five minutes.",
        "Synchronize the clocks of both nodes.",
        may_have_run=False,
        is_transient=True,  # the node with the wrong clock soon defers to its sibling
    ),
    "repeated-exchange": Failure(
        "The provider has already received a request with this exchange id.", "Send a new request."
    ),
    "unknown-method": Failure(
        "The other node does not support this RPC method.",
        "Run the same version on both nodes.",
        may_have_run=False,
    ),
    "no-source": Failure(
        "The provider's node has no source for this dataset.",
        "Ask the provider's operator to add `[sources.…]` with this dataset.",
        may_have_run=False,
        ejects="dataset",
    ),
    "source-unavailable": Failure(
        "The provider's source cannot be reached, refused the node before the read, or is a stale "
        "copy of a file. It did not get the request.",
        "Retry later. The provider's operator can find the cause in the node's log.",
        may_have_run=False,
        ejects="dataset",
    ),
    "source-overloaded": Failure(
        "The provider's source has more requests than it can serve in time. This one did not "
        "reach it.",
        "Retry after the time in Retry-After. If the error persists, send fewer requests, or ask "
        "the provider's operator to check the source and its `concurrency_max`.",
        status=503,
        may_have_run=False,
        ejects=None,
    ),
    "node-overloaded": Failure(
        "The consumer's or the provider's node has too little CPU time to serve this request "
        "before its deadline. The request did not reach the source.",
        "Retry after the time in Retry-After. If the error persists, send fewer requests, or ask "
        "the operator of the node that `detail` names to add CPU time or another node.",
        status=503,
        may_have_run=False,
        ejects=None,
    ),
    "source-rate-limited": Failure(
        "The provider's source limits the rate of requests, and the limit is reached. If the query "
        "itself was sent to it, the request has a receipt.",
        "Retry after the time in Retry-After. If the error persists, send fewer requests, or ask "
        "the provider to have the source's limit raised.",
        status=503,
        ejects="dataset",
    ),
    "source-error": Failure(
        "The provider's source answered this query with an error. The request has a receipt.",
        "Contact the provider, with the time of the request. The source may withhold these rows.",
        ejects="dataset",
    ),
    "source-timeout": Failure(
        "The provider's source did not respond in time.",
        "Retry if that is harmless: a service may have executed the request. If the error "
        "persists, contact the provider's operator.",
        status=504,
        ejects="dataset",
    ),
    "source-interrupted": Failure(
        "The provider's source failed, or its connection closed, without a complete response.",
        "Retry if that is harmless: a service may have executed the request. If the error "
        "persists, contact the provider's operator.",
        ejects="dataset",
    ),
    "source-invalid-data": Failure(
        "The provider's source returned incomplete data, or data that does not match the "
        "dataset's description.",
        "Contact the provider's operator. The node's log gives the column, row and remedy, and "
        "`concordat-node doctor` detects such errors in advance.",
        ejects="dataset",
    ),
    SERVICE_ERROR: Failure(
        "The provider's service answered with a server error, which was passed on unchanged.",
        "Contact the provider's operator, with the time of the request. The service's own log "
        "gives the cause.",
        ejects="dataset",
    ),
    SERVICE_REJECTED: InvalidRequest(
        "The provider's service answered a write with a SOAP fault that blames the request.",
        "Correct the error that the fault describes.",
    ),
    "tag-key-unavailable": Failure(
        "The provider's node does not have the grant's subject tag key. Another node of that "
        "department may have it, but is not responding.",
        "Ask the provider's operator to start the other node, or to retire it if it is lost.",
        may_have_run=False,
        ejects="dataset",
    ),
    "not-the-recounter": Denied(
        "Only the department that is currently selected to recount a provider's usage index may "
        "read its tags.",
        "No action is needed. The node retries when its department is selected.",
    ),
    "sign-in-refused": Denied(
        "The ID token of the person who requests the access log is not accepted.",
        "Sign in again. If the error persists, compare the token with the issuer on the ledger: "
        "its claims and the portal's `client_id`.",
    ),
    "issuer-unavailable": Failure(
        "A node cannot fetch the identity provider's keys, so it cannot verify the sign-in.",
        "Try again later. `concordat-node doctor` on that node shows the cause.",
        may_have_run=False,
        ejects="dataset",
    ),
    "sign-in-expired": Denied(
        "The person signed in too long ago, or the ID token has expired.",
        "Sign in again. The portal should send `max_age` to the issuer.",
    ),
    "sign-in-too-weak": Denied(
        "The person signed in with a method whose level of assurance is not accepted.",
        "Sign in again with a stronger method. The portal should send the issuer's `acr_values`.",
    ),
    "representation-expired": Denied(
        "The right to represent this person has expired.",
        "Sign in for yourself, or have the right renewed where it is registered.",
    ),
    "lookup-rate-limited": Denied(
        "The same person has made 30 lookups within an hour.",
        "Retry an hour after the first lookup.",
    ),
    "not-certified": Failure(
        "The receipt was not certified in time, so nothing was released. If it is certified later, "
        "the provider voids it.",
        "Retry. If the error persists, check the provider's status.",
        is_transient=True,
    ),
    "not-ready": Failure(
        "The provider's node cannot serve requests at the moment: it is in maintenance, stopping, "
        "on hold or cut off from the ledger, or cannot sign or write. The request did not reach "
        "the source.",
        "Retry after the time in Retry-After. If the error persists, contact the provider's "
        "operator: `GET /readyz` on that node gives the cause.",
        status=503,
        may_have_run=False,
        is_transient=True,
    ),
    "out-of-service": Failure(
        "The provider's node is stopping, is on hold because of its clock, or has a disabled key.",
        "Use another node of that department, or contact its operator.",
        is_transient=True,
    ),
    "disk-unavailable": Failure(
        "One of the two nodes cannot write to the disk of `node.spool`.",
        "Ask the node's operator to free disk space, then retry. The alarm `disk-unavailable` "
        "identifies the disk.",
    ),
    "release-window-expired": Failure(
        "Certification and release took longer than the setting release-window-ms, or a long "
        "transfer made no progress for a minute. The provider voids the receipt and records how "
        "much data was sent.",
        "Send a new request.",
    ),
    "unknown-exchange": Failure(
        "The connection was lost, and the provider no longer has the exchange: its release "
        "window expired, or its node restarted. If there was a receipt, the provider voids it.",
        "Send a new request.",
        is_transient=True,
    ),
    "release-interrupted": Failure(
        "The connection between the nodes was lost repeatedly.",
        "Retry, with the same `Idempotency-Key` if there was one. Check `peers` in `GET "
        "/v1/status`.",
        is_transient=True,
    ),
    "malformed-response": Failure(
        "The provider's response was empty or malformed.",
        "Report it to the provider, with the exchange id.",
    ),
    "receipt-missing": Failure(
        "The consumer's node did not see the receipt certified in time.",
        "Retry. If the error persists, check `/readyz` on the consumer's node.",
        is_transient=True,
    ),
    "receipt-mismatch": Failure(
        "The receipt on the ledger belongs to another request, omits a person whom the request "
        "names, or does not match the content.",
        "Report it to the provider. The receipt on the ledger is evidence.",
    ),
    "cancelled": Failure(
        "The consumer's node stopped, or gave up a transfer, before the response arrived. If there "
        "is a receipt, the provider voids it.",
        "Retry the request.",
        is_transient=True,
        ejects=None,
    ),
    "deadline-exceeded": Failure(
        "The provider's node is responding, but did not release the data before the request's "
        "deadline. It may still read the data, and then voids the receipt.",
        "Retry, request less data, or raise the deadline: `timeout_ms=` in the Python client, "
        "`--timeout-ms` for `concordat exchange get`, or `?timeout_ms=` in the API. Its default is "
        "this node's `http.wait_timeout_ms`.",
        status=504,
        ejects="dataset",
    ),
    "provider-unavailable": Failure(
        "No node of the provider could be reached, or it stopped responding.",
        "Retry. This node's alarm `peer-unreachable` gives the cause.",
        is_transient=True,
    ),
    "provider-restarted": Failure(
        "The provider's node restarted during the exchange, and has voided the receipt.",
        "Send a new request.",
        is_transient=True,
    ),
    "key-disabled": Failure(
        "The node's key is disabled, so it cannot submit records.",
        "Use another node of that department, or contact its operator.",
    ),
    "unknown-outcome": Failure(
        "The record was submitted, but the request timed out before its outcome was known.",
        "Retry with the same Idempotency-Key, or look up the record by its ID.",
        status=504,
        is_transient=True,
    ),
    "busy": Failure(
        "The node is overloaded or shutting down.",
        "Retry after the time in Retry-After.",
        status=503,
        is_transient=True,
        ejects=None,
    ),
    "no-leader": Failure(
        "This node could not confirm with a majority of the voters that it is up to date.",
        "Try again. If the error persists, GET /readyz on this node gives the cause.",
        status=503,
        is_transient=True,
        ejects=None,
    ),
    "signing-unavailable": Failure(
        "A node that must sign for this request cannot use its hardware security module.",
        "Retry after the time in Retry-After. If the problem persists, ask the node's operator.",
        status=503,
        is_transient=True,
    ),
}
"""The nodes' codes. The contracts' own codes are in `contracts.refusals`."""

EXTERNAL_EXCHANGE_REFUSALS: dict[str, ErrorCode] = {
    "malformed-entry": InvalidRequest(
        "A report or acknowledgement does not have the required format.",
        "Correct the entry at this position and resend the stream.",
    ),
    "invalid-report": InvalidRequest(
        "A report's values do not fit the dataset or the access mode.",
        "Correct the error described in `detail`.",
    ),
    "content-mismatch": InvalidRequest(
        "Another exchange has already been reported under this grant with the same id.",
        "Give each exchange its own id. A receipt cannot be changed.",
    ),
    "outside-scope": Denied(
        "The reporter's token is restricted to datasets other than the grant's.",
        "Request a token that includes this dataset.",
    ),
    "delivered-by-nodes": Denied(
        "A report concerns a dataset that is delivered through the nodes.",
        "Only datasets that are published with external delivery accept reported exchanges.",
    ),
    "not-enforceable": Denied(
        "The node would have to see the request or the response to enforce the grant.",
        "Have the gateway state subjects and amounts, or deliver the service through the nodes.",
    ),
    "no-receipt": InvalidRequest(
        "An acknowledgement concerns an exchange for which the provider has recorded no receipt.",
        "Wait for the provider's reports and resend the stream.",
    ),
}
"""Reasons for refusing an external exchange or acknowledgement before a contract validates it."""

ERROR_CODES = REFUSALS | EXCHANGE_ERRORS | EXTERNAL_EXCHANGE_REFUSALS

UNKNOWN_ERROR = Failure(
    "The exchange failed, and no data was delivered.",
    "Try again. If the problem persists, contact the provider's operator.",
)
"""An unknown code is a failure, so that a provider cannot hide one by inventing a code."""


def get_error_code(code: str) -> ErrorCode:
    """Return the definition of any code that a node has sent or recorded."""
    return ERROR_CODES.get(code, UNKNOWN_ERROR)


def is_failure(code: str) -> bool:
    """Return True unless a code is a denial or an invalid request."""
    return isinstance(get_error_code(code), Failure)


def is_provider_fault(code: str) -> bool:
    """Return True for a failure that shows a lasting fault, and not shedding or a restart."""
    error = get_error_code(code)
    return isinstance(error, Failure) and error.ejects is not None and not error.is_transient
