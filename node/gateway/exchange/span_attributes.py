"""The tracing attributes that the consumer and the provider attach to an exchange."""

from contracts.grants import Grant
from node.system import tracing


def describe_grant(grant: Grant) -> tracing.Attributes:
    """Return the span attributes of an exchange under a grant. All of them are on the ledger."""
    return {
        "concordat.consumer": grant.consumer,
        "concordat.provider": grant.request.provider,
        "concordat.dataset": grant.request.dataset,
    }
