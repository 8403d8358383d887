"""Errors that end a replica. Each says what to do now."""

ADMISSION = (
    "Send its enrolment file to another member, who proposes the node. Then the departments vote."
)
"""The rest of a remedy that makes a new node."""


class NodeError(Exception):
    """The base class. The text says what is wrong, `remedy` what to do."""

    remedy = "See the node's log."

    def __init__(self, text: str, *, remedy: str | None = None) -> None:
        super().__init__(text)
        if remedy is not None:
            self.remedy = remedy


class StoreCorrupt(NodeError):
    """A store that does not hold what was written. The node stops and repairs nothing silently."""

    remedy = (
        "See whether the disk fails. Keep the folder as evidence: the node cannot go on with it. "
        f"`concordat-node replace-identity --force` makes a new node. {ADMISSION}"
    )


class StoreTooNew(NodeError):
    """A store that a newer version of Concordat wrote. This version writes nothing into it."""

    remedy = "Install that version again. An older one cannot take its place."

    def __init__(self, layout: int, *, known: int) -> None:
        super().__init__(
            f"a newer version of Concordat wrote this node's store: layout {layout}, and this "
            f"version knows {known}"
        )


class StateSyncDiverged(NodeError):
    """A certificate contradicts a node that joined by state and has yet to see the older blocks.

    A member has used a nonce again from before the last day. The node has signed nothing so far, so
    `node.server` lets it execute every block from genesis instead.
    """

    remedy = "Start the node again. Its key is as good as before."


class LedgerDiverged(NodeError):
    """A certified block that has another result on this node. The node keeps nothing of it."""

    remedy = (
        "Does this node run an older version than the others? Install theirs and start it again. "
        "If it does not, keep the directory as evidence and compare the ledgers."
    )
