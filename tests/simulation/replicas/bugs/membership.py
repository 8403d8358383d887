"""Seeded bugs in membership changes (R28 to R36, A11)."""

from simulation.replicas.bugs.patching import bug

PROFILE = "changing members"

NO_WAIT_FOR_EXECUTION = (
    "node.replication.replica.raft:Proposer._due_config_change",
    "if self._raft.applied_index < self._raft.last_index:",
    "if False:",
)

MEMBERSHIP = (
    bug(
        "a configuration change is proposed before a commit in the term",
        "R28",
        (
            "consensus.leader:Leader._may_change_configuration",
            "self._has_committed_in_term and",
            "True or",
        ),
        NO_WAIT_FOR_EXECUTION,
        profile=PROFILE,
    ),
    bug(
        "a configuration change takes effect when proposed",
        "R29",
        (
            "node.replication.replica.raft:Proposer._propose",
            "        if not records:",
            "        if step is not None:\n"
            "            known = self._raft.configuration\n"
            "            voting = {*step.voters, *step.incoming}\n"
            "            rest = tuple(n for n in known.members if n not in voting)\n"
            "            self._raft.adopt(type(known)(step.voters, step.incoming, rest))\n"
            "        if not records:",
        ),
        ("consensus.core:Raft.adopt", "assert self", "assert True or self"),
        profile=PROFILE,
    ),
    bug(
        "a configuration change is proposed while another is pending",
        "R30",
        (
            "consensus.leader:Leader._may_change_configuration",
            "and applied >= self._pending_change_index",
            "",
        ),
        NO_WAIT_FOR_EXECUTION,
        profile=PROFILE,
    ),
    bug(
        "a leader that is no longer a voter does not step down",
        "R31",
        (
            "consensus.leader:Leader.adopt",
            "return self._is_voter or",
            "return True or",
        ),
        profile=PROFILE,
    ),
    bug(
        "a node unaware of its promotion refuses to vote",
        "R32",
        (
            "consensus.core:Raft._handle_vote",
            "if can_vote and",
            "if can_vote and self._node_id in self._configuration.voting and",
        ),
        scenario="unaware voter",
    ),
    bug(
        "installing a snapshot does not update the configuration",
        "R33",
        ("consensus.core:Raft.install", "self._configuration = configuration", "pass"),
        ("consensus.core:Raft.adopt", "assert self", "assert True or self"),
        profile=PROFILE,
    ),
    bug(
        "a snapshot is installed with the target voters",
        "R34",
        (
            "node.replication.replica.execution:Executor._install",
            "self._raft.install(point, self._membership.configuration())",
            "known = self._membership.configuration()\n"
            "            from contracts.consortium import get_target_voters\n"
            "            voters = get_target_voters(self._chain.view)\n"
            "            rest = tuple(n for n in known.members if n not in voters)\n"
            "            self._raft.install(point, type(known)(voters, (), rest))",
        ),
        profile=PROFILE,
    ),
    bug(
        "a node retires while it is still a voter",
        "R35",
        (
            "node.replication.replica.execution:Membership._update_members",
            "node not in voting",
            "True",
        ),
        profile=PROFILE,
    ),
    bug(
        "a wiped node rejoins under its old identity",
        "R36",
        (
            "simulation.replicas.disk:Disk.roll_back",
            "self.lost = self.copy()",
            "self.lost = self.copy()\n"
            "        self.watermark = self.watermark_before = EMPTY_WATERMARK",
        ),
        (
            "node.replication.replica.rollback_guard:_is_lost",
            "if raft.term ==",
            "return False\n    if raft.term ==",
        ),
        profile="failing disks",
    ),
    *(
        bug(
            f"a restored node keeps the old identity's {what}",
            "R36",
            (
                "node.replication.replica.adoption:adopt_store",
                "in IDENTITY_PREFIXES:",
                f"in sorted(set(IDENTITY_PREFIXES) - {{store_keys.{prefix}}}):",
            ),
            profile=PROFILE,
        )
        for what, prefix in (("vote", "HARD_STATE_MARK"), ("signatures", "OWN_SIGNATURE"))
    ),
    bug(
        "a node retires before its removal is certified",
        "A11",
        (
            "node.replication.replica.execution:Membership.is_retired",
            "removal_height is not None and certified_height >= removal_height",
            "removal_height is not None",
        ),
        scenario="uncertified leave",
    ),
    bug(
        "a joint configuration ends before its start is certified",
        "A11",
        (
            "node.replication.replica.raft:Proposer._due_config_change",
            "return step if self._cosigner.uncertified_change() is None else None",
            "return step",
        ),
        profile=PROFILE,
    ),
    bug(
        "a leaderless node never uses fallback block sync",
        "R37",
        (
            "node.replication.replica.replica:Replica.fallback_blocks_request",
            "self.status is ReplicaStatus.CHECKING or self._block_sync.is_leaderless",
            "self.status is ReplicaStatus.CHECKING",
        ),
        scenario="left alone",
    ),
)
