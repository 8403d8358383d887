"""Membership: changes of voters, and nodes that join or leave (R28 to R36, A11)."""

from sim.bugs.patching import bug

TEMPER = "changing members"

STEPS_WITHOUT_WAITING = (
    "node.replica.raft:Proposer._due_config_change",
    "if self._raft.applied_index < self._raft.last_index:",
    "if False:",
)

MEMBERSHIP = (
    bug(
        "a step is proposed before an entry of the term is committed",
        "R28",
        (
            "consensus.leader:Leader._may_change_configuration",
            "self._has_committed_in_term and",
            "True or",
        ),
        STEPS_WITHOUT_WAITING,
        temper=TEMPER,
    ),
    bug(
        "a step is in force once it is proposed",
        "R29",
        (
            "node.replica.raft:Proposer._propose",
            "        if not records:",
            "        if step is not None:\n"
            "            known = self._raft.configuration\n"
            "            voting = {*step.voters, *step.incoming}\n"
            "            rest = tuple(n for n in known.members if n not in voting)\n"
            "            self._raft.adopt(type(known)(step.voters, step.incoming, rest))\n"
            "        if not records:",
        ),
        ("consensus.core:Raft.adopt", "assert self", "assert True or self"),
        temper=TEMPER,
    ),
    bug(
        "a step is proposed while another is pending",
        "R30",
        (
            "consensus.leader:Leader._may_change_configuration",
            "and applied >= self._pending_change_index",
            "",
        ),
        STEPS_WITHOUT_WAITING,
        temper=TEMPER,
    ),
    bug(
        "a leader that votes no more leads on",
        "R31",
        (
            "consensus.leader:Leader.adopt",
            "return self._is_voter or",
            "return True or",
        ),
        temper=TEMPER,
    ),
    bug(
        "who does not know that it votes does not answer",
        "R32",
        (
            "consensus.core:Raft._handle_vote",
            "if can_vote and",
            "if can_vote and self._node_id in self._configuration.voting and",
        ),
        situation="unaware voter",
    ),
    bug(
        "an installed state leaves the voters as they were",
        "R33",
        ("consensus.core:Raft.install", "self._configuration = configuration", "pass"),
        ("consensus.core:Raft.adopt", "assert self", "assert True or self"),
        temper=TEMPER,
    ),
    bug(
        "a state is installed with voters that are decided and not in force",
        "R34",
        (
            "node.replica.execution:Executor._install",
            "self._raft.install(point, self._membership.configuration())",
            "known = self._membership.configuration()\n"
            "            from contracts.consortium import target_voters\n"
            "            voters = target_voters(self._chain.view)\n"
            "            rest = tuple(n for n in known.members if n not in voters)\n"
            "            self._raft.install(point, type(known)(voters, (), rest))",
        ),
        temper=TEMPER,
    ),
    bug(
        "a node stops while it still votes",
        "R35",
        (
            "node.replica.execution:Membership._update_members",
            "node not in voting",
            "True",
        ),
        temper=TEMPER,
    ),
    bug(
        "a node that comes back empty under its name takes part",
        "R36",
        (
            "sim.disk:Disk.go_back",
            "self.lost = self.copy()",
            "self.lost = self.copy()\n        self.watermark = self.watermark_before = NOTHING",
        ),
        (
            "node.replica.rollback_guard:_is_lost",
            "if raft.term ==",
            "return False\n    if raft.term ==",
        ),
        temper="failing disks",
    ),
    bug(
        "a node stops before the block that leaves it out is certified",
        "A11",
        (
            "node.replica.execution:Membership.is_retired",
            "removal_height is not None and certified_height >= removal_height",
            "removal_height is not None",
        ),
        situation="uncertified leave",
    ),
    bug(
        "joint voters are left before the block that entered them is certified",
        "A11",
        (
            "node.replica.raft:Proposer._due_config_change",
            "return step if self._cosigner.uncertified_change() is None else None",
            "return step",
        ),
        temper=TEMPER,
    ),
    bug(
        "a node that runs on asks no stranger for blocks",
        "R37",
        (
            "node.replica.replica:Replica.fallback_blocks_request",
            "self.status is ReplicaStatus.CHECKING or self._block_sync.is_leaderless",
            "self.status is ReplicaStatus.CHECKING",
        ),
        situation="left alone",
    ),
)
