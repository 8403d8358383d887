"""Tells correct denials from failures, given the code of a denial or the reason of a void.

A request is *denied* if it should not have been served: a rule, a limit or a missing consent
forbids it, or the request itself is wrong. Otherwise it has *failed*. That includes unknown codes,
so that a provider cannot hide a failure by inventing one.
"""

from contracts.refusals import REFUSALS

CONSENT_REQUIRED = "consent-required"
"""The denial that asks a person for consent. It is a normal step, and triggers no alert."""

_NODE_ERRORS = (
    "attachment-mismatch",
    "bad-signature",
    "epoch-mismatch",
    "epochs-exhausted",
    "exceeds-receipts",
    "expired",
    "internal-error",
    "invalid-key",
    "invalid-lines",
    "invalid-write",
    "malformed-body",
    "malformed-record",
    "no-subjects-key",
    "not-yet-valid",
    "quota-exceeded",
    "replayed",
    "unknown-key",
    "unknown-kind",
    "window-too-long",
    "write-not-open",
    "wrong-ledger",
)
"""The ledger refused a record of the provider's node for a reason that is not the request's."""

_REQUEST_ERRORS = (
    "body-too-large",
    "content-mismatch",
    "delivered-by-nodes",
    "invalid-call",
    "invalid-report",
    "lookup-rate-limited",
    "malformed-entry",
    "no-receipt",
    "not-enforceable",
    "not-the-recounter",
    "outside-scope",
    "repeated-exchange",
    "representation-expired",
    "sign-in-expired",
    "sign-in-refused",
    "unknown-operation",
    "xroad-client-not-allowed",
)
"""The provider's node refused the request without involving a contract."""

DENIED_CODES = frozenset(REFUSALS).difference(_NODE_ERRORS).union(_REQUEST_ERRORS)
"""The codes of correct denials."""
