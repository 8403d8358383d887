"""Attacks by a hostile member that must fail (`sim.hostile`)."""

from sim.bugs.patching import bug

MEMBERS = (
    bug(
        "a member without a vote is heard like a voter",
        "member",
        (
            "consensus.core:Raft._settle_term",
            "if sender not in self._configuration.voting and sender != self._leader:",
            "if False:",
        ),
        mode="hostile",
    ),
    bug(
        "a higher term is believed by one peer's word",
        "member",
        (
            "consensus.core:Raft._enter",
            "is_opened(term, consents, self._configuration, self._proposals)",
            "True",
        ),
        mode="hostile",
    ),
    bug(
        "what a peer shows of others counts before it is checked",
        "member",
        (
            "node.replica.cosigning:Cosigner._hear",
            "        if news:",
            "        for claim in news:\n            self._claim(*claim)\n        if news:",
        ),
        mode="hostile",
    ),
)
