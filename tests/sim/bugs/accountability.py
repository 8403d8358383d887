"""Certificates and evidence (A1 to A12)."""

from sim.bugs.patching import bug

ACCOUNTABILITY = (
    bug(
        "a certificate is made of a minority",
        "A5",
        (
            "node.replica.cosigning:Cosigner._is_quorum",
            "< needed",
            "< needed - 1",
        ),
    ),
    bug(
        "a signature leaves before its block is durable",
        "A6",
        (
            "node.replica.replica:Replica._flush_batch",
            "self._effects.emit_when_durable(ports.Send(peer, cosignatures))",
            "self._effects.emit(ports.Send(peer, cosignatures))",
        ),
    ),
    bug(
        "a store that went back is not noticed",
        "A7",
        (
            "sim.world:World.key_spent",
            "self.spent[place] = ReplicaStatus.ROLLED_BACK",
            "return None",
        ),
        (
            "node.replica.rollback_guard:initial_status",
            "return ReplicaStatus.CHECKING",
            "return ReplicaStatus.ACTIVE",
        ),
        temper="failing disks",
    ),
    bug(
        "a leader's second entry for one place is taken",
        "A1",
        (
            "consensus.follower:_extend",
            "if first <= log.last and log.last_term >= append.term:",
            "if False:",
        ),
        mode="byzantine",
        temper="many elections",
    ),
    bug(
        "signatures on trees of different sizes are not compared",
        "A2",
        (
            "audit.evidence.equivocation:_find_checkpoint_conflict",
            "for store_index, store_roots in enumerate(roots):",
            "for store_index, store_roots in ():",
        ),
        (
            "audit.evidence.equivocation:_find_checkpoint_conflict",
            "    for path in paths:",
            "    for path in ():",
        ),
        situation="uneven fork",
    ),
    bug(
        "a ledger that ends earlier counts as another branch",
        "A3",
        (
            "audit.evidence.equivocation:_find_checkpoint_conflict",
            "largest = matching[-1]",
            "largest = ordered[-1]",
        ),
        (
            "audit.evidence.equivocation:_find_checkpoint_conflict",
            "store_roots[size] != _root(signed)",
            "store_roots.get(size) != _root(signed)",
        ),
        ("audit.evidence.equivocation:find_equivocations", "assert all(", "assert True or all("),
        (
            "audit.evidence.equivocation:_find_checkpoint_equivocation",
            "path = build_consistency_path(",
            "return CheckpointPair(one, other, ())\n    path = build_consistency_path(",
        ),
    ),
    bug(
        "an auditor looks at proposals alone",
        "A4",
        (
            "audit.evidence.equivocation:find_equivocations",
            "accused += [checkpoint_pair] if checkpoint_pair is not None else []",
            "checkpoint_pair = None",
        ),
        mode="byzantine",
    ),
    bug(
        "a signature counts whether it fits or not",
        "A5",
        ("node.replica.cosigning:Cosigner.on_verified", "if not valid:", "if False:"),
        mode="byzantine",
    ),
    bug(
        "that a height is signed is not kept",
        "A6",
        (
            "node.replica.cosigning:Cosigner._sign",
            'self._buffer.put(store_keys.SIGNED_MARK, height.to_bytes(8, "big"))',
            "pass",
        ),
    ),
    bug(
        "a key that was revoked still counts",
        "A8",
        (
            "contracts.consortium:department_of_key",
            "None if key_state is None or key_state.revoked_height is not None else",
            "None if key_state is None else",
        ),
        temper="changing keys",
    ),
    bug(
        "a key counts by the time at which its record says that it was made",
        "A8",
        (
            "contracts.state_machine:BlockExecution._check_envelope",
            "if department_of_key(self._state, header.key) != header.department:",
            "from contracts.consortium import get_record_key\n"
            "        known = get_record_key(self._state, header.key)\n"
            "        early = header.created_ms < self._time_ms - 1_000\n"
            "        if known is None or (known.revoked_height is not None and not early):",
        ),
        temper="changing keys",
    ),
    bug(
        "evidence is kept without what its signatures cover",
        "A9",
        (
            "node.replica.evidence:_signed_proposal",
            "previous_hash=previous_hash",
            "previous_hash=bytes(32)",
        ),
        mode="byzantine",
    ),
    bug(
        "an auditor believes a signature that it has not checked",
        "A10",
        (
            "audit.evidence.equivocation:find_equivocations",
            "return statement.is_valid(signatories[statement.node_id], check)",
            "return True",
        ),
        ("audit.evidence.equivocation:find_equivocations", "assert all(", "assert True or all("),
    ),
    bug(
        "a node ends that is to replace what is committed",
        "A12",
        (
            "consensus.follower:_extend",
            "    if first <= log.commit:\n",
            "    if first <= log.commit:\n        log.get(log.last + 1)\n",
        ),
        mode="byzantine",
        temper="many elections",
    ),
)
