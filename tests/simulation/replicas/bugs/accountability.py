"""Seeded bugs in certificates and evidence (A1 to A12)."""

from simulation.replicas.bugs.patching import bug

ACCOUNTABILITY = (
    bug(
        "a certificate is built from a minority",
        "A5",
        (
            "node.replication.replica.cosigning:Cosigner._is_quorum",
            "< needed",
            "< needed - 1",
        ),
    ),
    bug(
        "a signature is sent before its block is durable",
        "A6",
        (
            "node.replication.replica.replica:Replica._flush_batch",
            "self._effects.emit_when_durable(ports.Send(peer, cosignatures))",
            "self._effects.emit(ports.Send(peer, cosignatures))",
        ),
    ),
    bug(
        "a store rollback is not detected",
        "A7",
        (
            "simulation.replicas.world:World.key_disabled_status",
            "self.disabled_keys[address] = ReplicaStatus.ROLLED_BACK",
            "return None",
        ),
        (
            "node.replication.replica.rollback_guard:initial_status",
            "return ReplicaStatus.CHECKING",
            "return ReplicaStatus.ACTIVE",
        ),
        profile="failing disks",
    ),
    bug(
        "a leader's second entry for one index is accepted",
        "A1",
        (
            "consensus.follower:_extend",
            "if first <= log.last and log.last_term >= append.term:",
            "if False:",
        ),
        mode="byzantine",
        profile="many elections",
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
        scenario="uneven fork",
    ),
    bug(
        "a shorter ledger is treated as a fork",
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
        "the auditor compares only proposals",
        "A4",
        (
            "audit.evidence.equivocation:find_equivocations",
            "accused += [checkpoint_pair] if checkpoint_pair is not None else []",
            "checkpoint_pair = None",
        ),
        mode="byzantine",
    ),
    bug(
        "an invalid signature is counted",
        "A5",
        ("node.replication.replica.cosigning:Cosigner.on_verified", "if not valid:", "if False:"),
        mode="byzantine",
    ),
    bug(
        "the signed height is not persisted",
        "A6",
        (
            "node.replication.replica.cosigning:Cosigner._sign",
            'self._buffer.put(store_keys.SIGNED_MARK, height.to_bytes(8, "big"))',
            "pass",
        ),
    ),
    bug(
        "a revoked key is still accepted",
        "A8",
        (
            "contracts.consortium:department_of_key",
            "None if key_state is None or key_state.revoked_height is not None else",
            "None if key_state is None else",
        ),
        profile="changing keys",
    ),
    bug(
        "key validity is decided by the record's own timestamp",
        "A8",
        (
            "contracts.state_machine:BlockExecution._find_envelope_refusal",
            "if department_of_key(self._state, header.key) != header.department:",
            "from contracts.consortium import get_record_key\n"
            "        known = get_record_key(self._state, header.key)\n"
            "        early = header.created_ms < self._time_ms - 1_000\n"
            "        if known is None or (known.revoked_height is not None and not early):",
        ),
        profile="changing keys",
    ),
    bug(
        "evidence omits data that its signatures cover",
        "A9",
        (
            "node.replication.replica.evidence:_signed_proposal",
            "previous_hash=previous_hash",
            "previous_hash=bytes(32)",
        ),
        mode="byzantine",
    ),
    bug(
        "the auditor trusts unverified signatures",
        "A10",
        (
            "audit.evidence.equivocation:find_equivocations",
            "return statement.is_valid(signatories[statement.node_id], is_valid_signature)",
            "return True",
        ),
        ("audit.evidence.equivocation:find_equivocations", "assert all(", "assert True or all("),
    ),
    bug(
        "a node crashes when asked to overwrite a committed entry",
        "A12",
        (
            "consensus.follower:_extend",
            "    if first <= log.commit:\n",
            "    if first <= log.commit:\n        log.get(log.last + 1)\n",
        ),
        mode="byzantine",
        profile="many elections",
    ),
)
