"""Explains why a portal did not get a provider's access log.

An error code's own remedy is written for an application that queries a source. Many codes can also
come from either node, so a cause names the provider only if the code proves it.
"""

from typing import NamedTuple

from node.web.handlers.schemas.my_data import FailureCause, MissingView


class _Explanation(NamedTuple):
    codes: tuple[str, ...]
    remedy: str


EXPLANATIONS: dict[FailureCause, _Explanation] = {
    "unreachable": _Explanation(
        ("provider-unavailable",),
        "Try again later. `concordat-node doctor` on the portal's node gives the cause.",
    ),
    "not-ready": _Explanation(
        # The source of an access log is the provider's own usage index.
        ("not-ready", "out-of-service", "source-unavailable", "source-interrupted"),
        "Try again later. `concordat-node doctor` on the provider's node gives the cause.",
    ),
    "busy": _Explanation(
        ("busy", "node-overloaded", "source-overloaded", "source-timeout", "deadline-exceeded"),
        "Try again in a few minutes.",
    ),
    "not-granted": _Explanation(
        (
            "grant-not-active",
            "grant-not-started",
            "grant-expired",
            "grant-suspended",
            "grant-revoked",
            "grant-withdrawn",
        ),
        "Running nodes set up a new portal's grants within a minute. If the error persists, the "
        "stewards of both departments must review the grant on the dataset `access-log`.",
    ),
    "sign-in": _Explanation(
        (
            "sign-in-refused",
            "sign-in-expired",
            "sign-in-too-weak",
            "representation-expired",
            "issuer-unavailable",
        ),
        "Sign in again. If the error persists, run `concordat-node doctor` on the provider's node.",
    ),
    "rate-limited": _Explanation(("lookup-rate-limited",), "Try again in an hour."),
    "invalid": _Explanation(
        ("malformed-response", "receipt-mismatch"),
        "Report it to the provider and to the data protection officer.",
    ),
    "suspended": _Explanation(
        ("department-suspended",),
        "Only a vote of the consortium can put its access log back in service. Until then, ask the "
        "data protection officer.",
    ),
    "retired": _Explanation(
        ("department-retired",),
        "This is final. Ask the data protection officer who keeps its records now.",
    ),
    "other": _Explanation(
        (), "Try again later. If the error persists, run `concordat-node doctor` on both nodes."
    ),
}

_CAUSES = {code: cause for cause, each in EXPLANATIONS.items() for code in each.codes}


def explain_failure(code: str, detail: str) -> MissingView:
    """Describe an exchange of an access log that ended with this error code, known or not."""
    cause = _CAUSES.get(code, "other")
    return MissingView(code=code, cause=cause, detail=detail, remedy=EXPLANATIONS[cause].remedy)
