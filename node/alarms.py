"""The alarms that a node raises for its operator, each with its meaning and remedy."""

import msgspec

from contracts.error_classes import Explanation

_SHOW_EVIDENCE = "Copy this node's store and show both signatures to the consortium."
_REPLACE_IDENTITY = "Create a new node identity with `concordat-node replace-identity`."

ALARMS: dict[str, Explanation] = {
    "ProposedTwice": Explanation(
        "A leader equivocated within one term: it signed two entries for one index, or an entry "
        "that does not extend its own previous entry.",
        _SHOW_EVIDENCE,
    ),
    "CommittedReplaced": Explanation(
        "A leader's log is missing an entry that this node has committed. Some voter is "
        "Byzantine, not necessarily the leader. The node keeps its entry.",
        "Copy this node's store and compare its ledger with those of the other voters.",
    ),
    "SignedTwice": Explanation(
        "A node signed two different checkpoints at the same height. This proves that it "
        "misbehaved.",
        _SHOW_EVIDENCE,
    ),
    "SignedOther": Explanation(
        "A node signed a checkpoint that differs from what this node executed at that height.",
        "Copy this node's store and compare both ledgers with `concordat audit verify`.",
    ),
    "CertifiedOther": Explanation(
        "A valid certificate contradicts this node's ledger: the ledger has forked.",
        "Copy this node's store. The alarm `contradicted` follows.",
    ),
    "contradicted": Explanation(
        "This node stopped serving because a valid certificate contradicts its ledger.",
        f"Keep its store as evidence. {_REPLACE_IDENTITY}",
    ),
    "anchor-mismatch": Explanation(
        "The voters of this node's trust anchor, `voters.json`, have not certified its ledger. "
        "It may have followed a ledger that former voters forged, so it is not ready.",
        "Stop the node, and compare its data directory with a member's node that you trust, using "
        "`concordat audit compare`.",
    ),
    "rolled-back": Explanation(
        "The store is older than this node's own votes or signatures: a backup was restored.",
        _REPLACE_IDENTITY,
    ),
    "outdated": Explanation(
        "The ledger uses a rules version that this software does not support. The node has "
        "stopped before the first block that needs it.",
        "Install a newer version of Concordat and restart the node.",
    ),
    "superseded": Explanation(
        "More than half of the departments have moved to a successor ledger, because this "
        "ledger's voters were lost. This node no longer participates in the old ledger.",
        "Stop the node and run `concordat-node recover-ledger successor.json` to move to the "
        "successor ledger. The file is next to `node.toml`.",
    ),
    "retired": Explanation(
        "The consortium retired this node, and the block that retired it is certified.",
        "Its keys are gone. Stop it permanently with `systemctl disable --now concordat`.",
    ),
    "disk-unavailable": Explanation(
        "The node cannot write to one of its auxiliary stores and refuses exchanges that need "
        "it. Nothing is damaged, and the next write is attempted as usual.",
        "Free space on the disk specified in the alarm. No restart is needed.",
    ),
    "signing-unavailable": Explanation(
        "The PKCS#11 token with this node's keys does not sign. The node keeps replicating and "
        "serving reads, but it signs no checkpoints and refuses writes and exchanges.",
        "Fix the problem described in the alarm. The node then resumes signing by itself.",
    ),
    "peer-unreachable": Explanation(
        "A peer has been unreachable for 10 s or more.", "Follow the instructions in the alarm."
    ),
    "clock-skew": Explanation(
        "A peer's clock differs from this node's by more than `rpc.clock_tolerance_ms`.",
        "Correct the clock of the node specified in the alarm.",
    ),
    "clock-wrong": Explanation(
        "This node's clock differs from those of most nodes by more than "
        "`rpc.clock_tolerance_ms`. Its records may be refused as `not-yet-valid`.",
        "Correct this machine's clock.",
    ),
    "clock-unconfirmed": Explanation(
        "This node's clock is more than 36 hours ahead of the last time that it trusts. The node "
        "is on hold: it fetches certified blocks, but does not vote, sign or serve requests.",
        "If the clock is wrong, correct it. If it is right, run `concordat-node confirm-time`.",
    ),
    "ledger-ahead": Explanation(
        "The latest block has a timestamp in the future, because most clocks were wrong. The "
        "ledger keeps running, but ledger time does not advance until the clocks have caught up.",
        "Check that this node's clock is correct, and do not set it ahead. Ask the stewards to "
        "amend any grant that is blocked by its end date, rate limit or permitted hours.",
    ),
    "source-incompatible": Explanation(
        "A source cannot serve its dataset: it cannot be opened, or its rows do not match the "
        "published fields. The node keeps running and rechecks the source periodically.",
        "Fix the problem that is described. If that changes node.toml, reload the node.",
    ),
    "malformed-numbers": Explanation(
        "A column of identifiers has more malformed cells than its steward has accepted, or "
        "could not be checked. Lookups of these persons may fail.",
        "Correct the cells, then reload the node to check them again. A steward can instead "
        "accept their count by editing the dataset.",
    ),
    "unreadable-number": Explanation(
        "A service's response or a gateway's report had a value that should be a resident number, "
        "but is none. The exchange was not stopped, and may be missing from that person's log.",
        "Tell the data protection officer. If a service adds punctuation, declare that with "
        "`concordat dataset declare SERVICE --spelling TEMPLATE`. Otherwise have the gateway write "
        "official numbers, or correct the operation's locators. The alarm ends 14 days after the "
        "last occurrence.",
    ),
    "report-refused": Explanation(
        "The node refused a gateway's report of an exchange that had already taken place. Unless "
        "it was accepted later, the exchange has no receipt and is in nobody's access log.",
        "Tell the data protection officer, and find the exchanges in the gateway's log. Send "
        "corrected reports again. If the grant has ended or is used up, stop the gateway from "
        "serving it. The alarm ends 14 days after the last occurrence.",
    ),
    "usage-index-mismatch": Explanation(
        "This node recounted another department's usage index and got a different result. Both "
        "results are on the ledger.",
        "Contact that department. If the alarm refers to a proof, send it to the other members, "
        "who can verify it with `concordat audit check`.",
    ),
    "email-failed": Explanation(
        "The mail server does not accept email from this node, or for one of the recipients. "
        "Their messages stay queued, and the node retries at least once an hour.",
        "Run `concordat-node doctor` to test the server and every address. Correct `[mail]`, "
        "then restart the node.",
    ),
    "reload-failed": Explanation(
        "A changed configuration, token file or certificate is invalid. The node keeps using the "
        "version that it loaded before.",
        "Correct the file specified in the alarm, then reload the node. The alarm describes "
        "the last attempt, and remains until a reload succeeds.",
    ),
}
"""Alarms by code. A capitalised code is the type of evidence that the node has stored."""


class Alarm(msgspec.Struct, frozen=True):
    """An alarm for the operator.

    Attributes:
        code: A key of `ALARMS`.
        department: Set if it concerns only one of the departments that the node serves.
    """

    code: str
    detail: str
    department: str = ""

    def __post_init__(self) -> None:
        assert self.code in ALARMS, f"{self.code} is not in ALARMS"
