"""Alarms for a node's operator, each with its meaning and remedy."""

from contracts.refusals import Explanation

_SHOW = "Copy the store of this node; show both signatures to the consortium."
_REPLACE = "Make a new node with `concordat-node replace-identity`."

ALARMS: dict[str, Explanation] = {
    "ProposedTwice": Explanation(
        "A leader signed two logs in one term: two entries for one index, or an entry that does "
        "not build on its own entry before it.",
        _SHOW,
    ),
    "CommittedReplaced": Explanation(
        "A leader's log lacks an entry that is committed here. A voter lied, and perhaps not this "
        "leader. The node keeps its entry.",
        "Copy the store of this node; compare its ledger with those of the other voters.",
    ),
    "SignedTwice": Explanation(
        "A node signed two different checkpoints of one height. This proves that it lied.", _SHOW
    ),
    "SignedOther": Explanation(
        "A node signed another checkpoint than this node executed at the same height.",
        "Copy the store of this node; compare both ledgers with `concordat audit verify`.",
    ),
    "CertifiedOther": Explanation(
        "A good certificate contradicts this node's ledger: there are two ledgers.",
        "Copy the store of this node; the alarm `contradicted` follows.",
    ),
    "contradicted": Explanation(
        "This node stopped serving because a good certificate contradicts its ledger.",
        f"Keep its store as evidence. {_REPLACE}",
    ),
    "behind": Explanation(
        "The store is older than what this node has promised: a backup was restored.", _REPLACE
    ),
    "outdated": Explanation(
        "Rules are in force that this version does not know. The node has stopped before the first "
        "block that needs them.",
        "Install a newer version of Concordat, and start the node again.",
    ),
    "continued": Explanation(
        "More than half of the departments continue this ledger in another one, because its voters "
        "were lost. This node takes no part in the old one any more.",
        "Stop the node, and run `concordat-node continue continuation.json`, which goes on in the "
        "new ledger. The file is beside `node.toml`.",
    ),
    "retired": Explanation(
        "The consortium retired this node, and the block that did it is certified.",
        "Its keys are gone: stop it for good, with `systemctl disable --now concordat`.",
    ),
    "disk-unavailable": Explanation(
        "The node cannot write to a store beside the ledger. It refuses exchanges that need it; "
        "nothing is damaged, and the next write tries again.",
        "Make room on the disk that the alarm names. The node need not be started again.",
    ),
    "peer-unreachable": Explanation(
        "A node has not been reached for 10 s or more.", "Do what the alarm says."
    ),
    "clock-apart": Explanation(
        "The clock of another node is more than `rpc.clock_tolerance_ms` from this node's.",
        "Set the clock of the node that the alarm names.",
    ),
    "clock-wrong": Explanation(
        "This node's clock is more than `rpc.clock_tolerance_ms` from those of most nodes. Its "
        "records may be refused as `not-yet-valid`.",
        "Set this machine's clock.",
    ),
    "ledger-ahead": Explanation(
        "The newest block is from the future, because most clocks were wrong. The ledger goes on; "
        "its time stands still until the clocks have caught up.",
        "Nothing, if this node's clock is right.",
    ),
    "source-unfit": Explanation(
        "A source cannot serve its dataset: it does not open, or its rows do not fit the published "
        "fields. The node goes on, and looks again from time to time.",
        "Correct what the alarm names, then `systemctl reload`.",
    ),
    "uses-left-out": Explanation(
        "This node has counted another department's index of uses again, with another result. The "
        "ledger shows both.",
        "Ask that department. If the alarm names a proof, send it to the others: `concordat audit "
        "check` checks it.",
    ),
    "mail-unsent": Explanation(
        "The mail server takes no mails from this node. They wait, and the node tries again, at "
        "least once an hour.",
        "`concordat-node doctor` tries the server and every address. Correct `[mail]`, then start "
        "the node again.",
    ),
    "not-reloaded": Explanation(
        "A changed configuration, token file or certificate cannot be used. The node goes on with "
        "the one that it loaded before.",
        "Correct the file that the alarm names, then `systemctl reload`.",
    ),
}
"""Alarms by code. A capitalised code names the kind of evidence that the node keeps."""
