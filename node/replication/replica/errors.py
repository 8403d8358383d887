"""Fatal errors of a replica, each with a remedy for the operator."""

from node.errors import ADMISSION_REMEDY, NodeError


class StoreCorrupt(NodeError):
    """The store does not contain what was written. The node stops rather than repair silently."""

    remedy = (
        "Check the disk for failures. The node cannot continue with this directory; keep it as "
        "evidence. Create a new node with `concordat-node replace-identity --force`. "
        f"{ADMISSION_REMEDY}"
    )


class AdoptionRefused(NodeError):
    """A new node cannot continue from this copy of a store."""

    remedy = "Use another copy, or none: the node then replays the ledger from the other nodes."


class LedgerDiverged(NodeError):
    """A certified block produced a different result on this node, which discards it."""

    remedy = (
        "If this node runs an older version than the others, install their version and restart "
        "it. Otherwise keep the directory as evidence and compare the ledgers."
    )
