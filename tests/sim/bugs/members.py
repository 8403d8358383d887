"""Attacks by a hostile member that must fail (`sim.hostile`)."""

from sim.bugs.patching import bug

MEMBERS = (
    bug(
        "a member without a vote is heard like a voter",
        "member",
        (
            "consensus.core:Raft._check_term",
            "if sender not in self._configuration.voting and sender != self._leader:",
            "if False:",
        ),
        mode="hostile",
    ),
    bug(
        "a higher term is believed by one peer's word",
        "member",
        (
            "consensus.core:Raft._advance_term",
            "if term > self._term and has_majority_consent(",
            "if term > self._term or False and has_majority_consent(",
        ),
        mode="hostile",
    ),
    bug(
        "what a peer shows of others counts before it is checked",
        "member",
        (
            "node.replica.cosigning:Cosigner._queue_relayed",
            "        if unknown:",
            "        for claim in unknown:\n            self._add_signature(*claim)\n"
            "        if unknown:",
        ),
        mode="hostile",
    ),
)
