"""Divides the record kinds into decisions and routine records.

A decision changes what a department may do. A routine record logs that something was done, so the
number of these grows with the traffic. The node indexes the decisions: after a change here,
increment `SCHEMA_VERSION` in `node.web.statistics.database`.
"""

from contracts.registry import CONTRACTS

ROUTINE_KINDS = frozenset(
    {
        "consent.give",
        "consent.withdraw",
        "exchange.acknowledgements",
        "exchange.denials",
        "exchange.receipts",
        "exchange.voids",
        "node.admin-event",
        "node.supports",
        "retention.destroyed",
        "retention.expire",
        "subjects.index",
        "subjects.key",
        "subjects.recount",
        "write.outcome",
        "write.request",
    }
)
"""The kinds that nodes write by themselves, for an exchange, a resident, a sign-in or upkeep."""

DECISION_KINDS = tuple(kind for kind in CONTRACTS if kind not in ROUTINE_KINDS)
"""All other kinds, so that a new kind is never hidden by omission."""
