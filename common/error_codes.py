"""Error codes of failed exchanges, each with its meaning and remedy."""

from contracts.refusals import Explanation

FAILURES: dict[str, Explanation] = {
    "malformed-request": Explanation(
        "The provider could not parse the signed request, or its exchange id is invalid.",
        "Run the same version on both nodes. If the error persists, report it.",
    ),
    "unknown-operation": Explanation(
        "The request matches no operation that the service has published.",
        "Compare the request with the operations in `concordat dataset show`. The provider's "
        "steward can publish others with `concordat dataset add-service`, after adding them to the "
        "description file if it lacks them.",
    ),
    "invalid-call": Explanation(
        "The request is malformed, has something that its operation does not declare, or could be "
        "read in more than one way. It did not reach the service.",
        "Correct the error described in `detail`.",
    ),
    "xroad-client-not-allowed": Explanation(
        "The provider has not assigned the `client` in the X-Road SOAP header to this department.",
        "Correct the header, or ask the provider's operator to add it to `xroad_clients`.",
    ),
    "body-too-large": Explanation(
        "The request body exceeds the provider's limit.", "Send less data per request."
    ),
    "stale-request": Explanation(
        "The request's timestamp differs from the provider's clock by more than five minutes.",
        "Synchronize the clocks of both nodes.",
    ),
    "repeated-exchange": Explanation(
        "The provider has already received a request with this exchange id.", "Send a new request."
    ),
    "unknown-method": Explanation(
        "The other node does not support this RPC method.", "Run the same version on both nodes."
    ),
    "no-source": Explanation(
        "The provider's node has no source for this dataset.",
        "Ask the provider's operator to add `[sources.…]` with this dataset.",
    ),
    "source-unavailable": Explanation(
        "The provider's source cannot be reached, or refused the node before the read. It did "
        "not get the request.",
        "Retry later. The provider's operator can find the cause in the node's log.",
    ),
    "source-overloaded": Explanation(
        "The provider's source has more requests than it can serve in time. This one did not "
        "reach it.",
        "Retry after the time in Retry-After. If the error persists, send fewer requests, or ask "
        "the provider's operator to check the source and its `concurrency_max`.",
    ),
    "source-error": Explanation(
        "The provider's source answered this query with an error. The request has a receipt.",
        "Contact the provider, with the time of the request. The source may withhold these rows.",
    ),
    "source-timeout": Explanation(
        "The provider's source did not respond in time.",
        "Request less data, or ask the provider's operator to raise the timeout. A service may "
        "have executed the request.",
    ),
    "source-interrupted": Explanation(
        "The provider's source failed, or its connection closed, without a complete response.",
        "Retry if that is harmless: a service may have executed the request. If the error "
        "persists, contact the provider's operator.",
    ),
    "source-invalid-data": Explanation(
        "The provider's source returned incomplete data, or data that does not match the "
        "dataset's description.",
        "Contact the provider's operator. The node's log gives the column, row and remedy, and "
        "`concordat-node doctor` detects such errors in advance.",
    ),
    "tag-key-unavailable": Explanation(
        "The provider's node does not have the grant's subject tag key. Another node of that "
        "department may have it, but is not responding.",
        "Ask the provider's operator to start the other node, or to retire it if it is lost.",
    ),
    "not-the-recounter": Explanation(
        "Only the department that is currently selected to recount a provider's usage index may "
        "read its tags.",
        "No action is needed. The node retries when its department is selected.",
    ),
    "sign-in-refused": Explanation(
        "The ID token of the person who requests the access log is not accepted.",
        "Sign in again. If the error persists, compare the token with the issuer on the ledger: "
        "its claims and the portal's `client_id`. `concordat-node doctor` shows whether a node can "
        "fetch the issuer's keys.",
    ),
    "sign-in-expired": Explanation(
        "The person signed in too long ago, or the ID token has expired.",
        "Sign in again. The portal should send `max_age` to the issuer.",
    ),
    "representation-expired": Explanation(
        "The right to represent this person has expired.",
        "Sign in for yourself, or have the right renewed where it is registered.",
    ),
    "lookup-rate-limited": Explanation(
        "The same person has made 30 lookups within an hour.",
        "Retry an hour after the first lookup.",
    ),
    "not-certified": Explanation(
        "The receipt was not certified in time, so nothing was released. If it is certified later, "
        "the provider voids it.",
        "Retry. If the error persists, check the provider's status.",
    ),
    "not-ready": Explanation(
        "The provider's node cannot serve requests at the moment: it is in maintenance, stopping, "
        "on hold or cut off from the ledger, or cannot sign or write. The request did not reach "
        "the source.",
        "Retry after the time in Retry-After. If the error persists, contact the provider's "
        "operator: `GET /readyz` on that node gives the cause.",
    ),
    "out-of-service": Explanation(
        "The provider's node is stopping, is on hold because of its clock, or has a disabled key.",
        "Use another node of that department, or contact its operator.",
    ),
    "disk-unavailable": Explanation(
        "One of the two nodes cannot write to the disk of `node.spool`.",
        "Ask the node's operator to free disk space, then retry. The alarm `disk-unavailable` "
        "identifies the disk.",
    ),
    "release-window-expired": Explanation(
        "Certification and release took longer than the setting release-window-ms, or a long "
        "transfer made no progress for a minute. The provider voids the receipt and records how "
        "much data was sent.",
        "Send a new request.",
    ),
    "unknown-exchange": Explanation(
        "The connection was lost, and the provider no longer has the exchange: its release "
        "window expired, or its node restarted. If there was a receipt, the provider voids it.",
        "Send a new request.",
    ),
    "release-interrupted": Explanation(
        "The connection between the nodes was lost repeatedly.",
        "Retry, with the same `Idempotency-Key` if there was one. Check `peers` in `GET "
        "/v1/status`.",
    ),
    "malformed-response": Explanation(
        "The provider's response was empty or malformed.",
        "Report it to the provider, with the exchange id.",
    ),
    "receipt-missing": Explanation(
        "The consumer's node did not see the receipt certified in time.",
        "Retry. If the error persists, check `/readyz` on the consumer's node.",
    ),
    "receipt-mismatch": Explanation(
        "The receipt on the ledger belongs to another request, omits a person whom the request "
        "names, or does not match the content.",
        "Report it to the provider. The receipt on the ledger is evidence.",
    ),
    "cancelled": Explanation(
        "The consumer's node stopped, or gave up a transfer, before the response arrived. If there "
        "is a receipt, the provider voids it.",
        "Retry the request.",
    ),
    "deadline-exceeded": Explanation(
        "The provider's node is responding, but did not release the data before the request's "
        "deadline. It may still read the data, and then voids the receipt.",
        "Retry, request less data, or raise the request's `timeout_ms` or this node's "
        "`http.wait_timeout_ms`.",
    ),
    "provider-unavailable": Explanation(
        "No node of the provider could be reached, or it stopped responding.",
        "Retry. This node's alarm `peer-unreachable` gives the cause.",
    ),
}
"""Explanations by error code. The contracts' own codes are in `contracts.refusals`."""

REPORT_REFUSALS: dict[str, Explanation] = {
    "malformed-entry": Explanation(
        "A report or acknowledgement does not have the required format.",
        "Correct the entry at this position and resend the stream.",
    ),
    "invalid-report": Explanation(
        "A report's values do not fit the dataset or the access mode.",
        "Correct the error described in `detail`.",
    ),
    "content-mismatch": Explanation(
        "Another exchange has already been reported under this grant with the same id.",
        "Give each exchange its own id. A receipt cannot be changed.",
    ),
    "outside-scope": Explanation(
        "The reporter's token is restricted to datasets other than the grant's.",
        "Request a token that includes this dataset.",
    ),
    "delivered-by-nodes": Explanation(
        "A report concerns a dataset that is delivered through the nodes.",
        "Only datasets that are published with external delivery accept reported exchanges.",
    ),
    "not-enforceable": Explanation(
        "The node would have to see the request or the response to enforce the grant.",
        "Have the gateway state subjects and amounts, or deliver the service through the nodes.",
    ),
    "no-receipt": Explanation(
        "An acknowledgement concerns an exchange for which the provider has recorded no receipt.",
        "Wait for the provider's reports and resend the stream.",
    ),
}
"""Reasons for refusing a report or acknowledgement before a contract validates it."""
