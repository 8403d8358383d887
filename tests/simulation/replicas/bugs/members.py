"""Seeded bugs that only a hostile member can exploit (`hostile`)."""

from simulation.replicas.bugs.patching import bug

MEMBERS = (
    bug(
        "a learner's term is trusted like a voter's",
        "member",
        (
            "consensus.core:Raft._process_term",
            "if sender not in self._configuration.voting and sender != self._leader:",
            "if False:",
        ),
        mode="hostile",
    ),
    bug(
        "a higher term is adopted without majority consent",
        "member",
        (
            "consensus.core:Raft._advance_term",
            "if term > self._term and has_majority_consent(",
            "if term > self._term or False and has_majority_consent(",
        ),
        mode="hostile",
    ),
    bug(
        "relayed signatures are counted before verification",
        "member",
        (
            "node.replication.replica.cosigning:Cosigner._queue_relayed",
            "        if unknown:",
            "        for claim in unknown:\n            self._add_signature(*claim)\n"
            "        if unknown:",
        ),
        mode="hostile",
    ),
)
