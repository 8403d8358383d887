"""The consortium: its departments, nodes, record keys, voters, settings and the rules in force.

A key is valid for a record if the state just before the record says so. The time that the record
claims is no evidence. Genesis creates this state. Proposals (`contracts.governance`) and a
department's own keys (`contracts.keys`) change it. This module reads it.

Voters change in three steps:

1. A decision sets the *target*.
2. The leader proposes a step into the joint configuration. It has an effect only if its sets are
   those in force and the target. From then on both sets have to agree.
3. A second step leaves the joint configuration for the target.

Another decision may replace the target until step 2 is executed, and not while the voters are
joint.
"""

from dataclasses import dataclass
from typing import Annotated, Literal

from msgspec import Meta

from contracts.refusals import Refusal
from contracts.state import (
    DEPARTING_NODES,
    DEPARTMENTS_IN_FORCE,
    NEXT_RULES,
    NODES,
    TARGET_VOTERS,
    Context,
    View,
    department_key,
    enrolled_key,
    node_key,
    read,
    record_key_key,
    setting_key,
    supports_key,
)
from ledger.blocks import ConfigChange, VoterSets
from ledger.checkpoints import signatures_needed
from ledger.codec import Decoder, Format, encode
from ledger.errors import BadKey, LaterVersion, LedgerError, Malformed
from ledger.genesis import LYING_VOTERS, Genesis, NodeDescription
from ledger.signatures import check_public_key
from ledger.types import Identifier, Natural, NodeId, PublicKey

RULES_KNOWN = 1
"""The newest rules that this version knows. It knows all earlier ones too."""

DEPARTMENTS_MAX = 1_024
"""Limit of the departments in force."""

NODES_MAX = 64
"""Limit of the nodes of all departments together, voters and learners."""

DEPARTING_MAX = 64
"""Limit of the retired nodes that are remembered. The oldest is forgotten first."""

DEPARTMENT_NODES_MAX = 8
"""Limit of one department's nodes."""

DEPARTMENT_KEYS_MAX = 32
"""Limit of one department's record keys in force."""


@dataclass(frozen=True, slots=True)
class SettingRule:
    """A setting's default and its bounds, both inclusive.

    The state at genesis follows from the defaults, so none of these numbers ever changes.

    is_fixed: True if only genesis sets it, and no ballots change it. since: the rules that brought
    it. The state has it from then on, at first with its default.
    """

    default: int
    least: int
    greatest: int
    meaning: str
    is_fixed: bool = False
    since: int = 1


_DAY_MS = 86_400_000

SETTINGS: dict[str, SettingRule] = {
    "accept-days-closed": SettingRule(
        5, 0, 250, "working days to take a request for closed data into review"
    ),
    "accept-days-conditional": SettingRule(
        3, 0, 250, "working days to take a request for conditional data into review"
    ),
    "accept-days-open": SettingRule(
        1, 0, 250, "working days to take a request for open data into review"
    ),
    "decide-days-closed": SettingRule(
        20, 0, 250, "working days to decide a request for closed data"
    ),
    "decide-days-conditional": SettingRule(
        10, 0, 250, "working days to decide a request for conditional data"
    ),
    "decide-days-open": SettingRule(1, 0, 250, "working days to decide a request for open data"),
    "deferral-max-ms": SettingRule(
        366 * _DAY_MS,
        0,
        10 * 366 * _DAY_MS,
        "how long persons may not see exchanges under a deferred grant; 0 allows no deferral",
    ),
    "department-ballots-percent": SettingRule(
        66,
        50,
        99,
        "share of the departments in force, in percent, beyond which departments are changed",
    ),
    "emergency-confirm-ms": SettingRule(
        3_600_000, 60_000, 86_400_000, "how long a declared emergency may wait for its confirmation"
    ),
    "emergency-exchanges-max": SettingRule(
        1_000, 1, 1_000_000, "exchanges that an emergency grant may allow"
    ),
    "emergency-fields-max": SettingRule(8, 1, 256, "fields that an emergency grant may name"),
    "emergency-review-ms": SettingRule(
        86_400_000,
        60_000,
        2_678_400_000,
        "how long after its confirmation an emergency is reviewed",
    ),
    "emergency-validity-max-ms": SettingRule(
        259_200_000, 60_000, 2_678_400_000, "the longest validity of an emergency grant"
    ),
    "grant-validity-max-ms": SettingRule(
        5 * 366 * _DAY_MS, 1_000, 100 * 366 * _DAY_MS, "the longest validity of a grant"
    ),
    "index-every-ms": SettingRule(
        _DAY_MS,
        1_000,
        31 * _DAY_MS,
        "how often providers publish the index of the uses of data about persons",
    ),
    "key-ballots-percent": SettingRule(
        50, 50, 99, "share of the departments in force, in percent, beyond which a key is revoked"
    ),
    LYING_VOTERS: SettingRule(
        0,
        0,
        NODES_MAX // 3,
        "voters that may lie without two certificates for one height; fixed by genesis",
        is_fixed=True,
    ),
    "node-ballots-percent": SettingRule(
        66,
        50,
        99,
        "share of the departments in force, in percent, beyond which nodes and voters are changed",
    ),
    "proposal-validity-ms": SettingRule(
        30 * _DAY_MS, 3_600_000, 366 * _DAY_MS, "how long a proposal takes ballots"
    ),
    "record-skew-ms": SettingRule(
        5_000, 0, 600_000, "how far ahead of a block's time a record may be created"
    ),
    "record-window-ms": SettingRule(
        _DAY_MS, 60_000, _DAY_MS, "the longest window in which a record may be accepted"
    ),
    "records-per-block": SettingRule(
        5_000, 1, 10_000, "records that one department may have in one block"
    ),
    "release-window-ms": SettingRule(
        10_000, 100, 600_000, "how long after submitting a receipt a provider may release the data"
    ),
    "rules": SettingRule(
        1,
        1,
        RULES_KNOWN,
        "the contracts in force; ballots raise it by one (`raise-rules`)",
        is_fixed=True,
    ),
    "rules-notice-ms": SettingRule(
        14 * _DAY_MS,
        0,
        366 * _DAY_MS,
        "how long after their decision the next rules come into force at the earliest",
    ),
    "setting-ballots-percent": SettingRule(
        66,
        50,
        99,
        "share of the departments in force, in percent, beyond which a setting is changed",
    ),
    "voters-max": SettingRule(7, 1, NODES_MAX, "the most voters that may be decided"),
    "voters-min": SettingRule(3, 1, NODES_MAX, "the fewest voters that may be decided"),
}
"""All settings. Genesis may give other values than these defaults."""

DepartmentStatus = Literal["active", "suspended", "retired"]


class Host(Format, frozen=True):
    """The department whose nodes serve a member that needs no node of its own.

    key: the record key in the host's hands. It decides nothing (`contracts.registry`).
    """

    department: Identifier
    key: PublicKey


class Member(Format, frozen=True):
    """A department in the state.

    status: since changed_height; a retired department never comes back.
    nodes, record_keys: those in force, in the order in which they came. recovery_key: the one
    enrolled last, None if there was none. host: None if its own nodes serve it.
    """

    title: Annotated[str, Meta(max_length=200)]
    status: DepartmentStatus
    nodes: Annotated[tuple[NodeId, ...], Meta(max_length=DEPARTMENT_NODES_MAX)]
    record_keys: Annotated[tuple[PublicKey, ...], Meta(max_length=DEPARTMENT_KEYS_MAX)]
    changed_height: Natural
    recovery_key: PublicKey | None = None
    host: Host | None = None


class KeyState(Format, frozen=True):
    """A record key in the state; it stays when it is revoked.

    revoked_height: None while it is in force.
    """

    department: Identifier
    holder: Annotated[str, Meta(max_length=200)]
    since_height: Natural
    revoked_height: Natural | None = None


class NodeState(Format, frozen=True):
    """A node in the state; it stays when it is retired.

    retired_height: where that was decided, None while it is in force. A retired voter votes until
    the block that leaves the joint configuration.
    """

    department: Identifier
    description: NodeDescription
    since_height: Natural
    retired_height: Natural | None = None


STATE_VALUES_REMEMBERED = 512
"""Limit of the decoded state values of one kind that are kept. Every record reads a few."""

_MEMBER: Decoder[Member] = Decoder(
    Member, what="member", bytes_max=4096, remembered=STATE_VALUES_REMEMBERED
)
_KEY: Decoder[KeyState] = Decoder(
    KeyState, what="key state", bytes_max=2048, remembered=STATE_VALUES_REMEMBERED
)
_NODE: Decoder[NodeState] = Decoder(
    NodeState, what="node state", bytes_max=2048, remembered=STATE_VALUES_REMEMBERED
)
_NAMES: Decoder[tuple[Identifier, ...]] = Decoder(
    tuple[Identifier, ...], what="departments in force", bytes_max=128 * 1024
)
_NODE_IDS: Decoder[tuple[NodeId, ...]] = Decoder(
    tuple[NodeId, ...], what="node ids", bytes_max=64 * 1024
)


def check_genesis(genesis: Genesis) -> None:
    """Check that keys follow the signature rule, settings their bounds and nodes their limit.

    Raises BadKey or Malformed. `GenesisFile.check` checks the founders' signatures.
    """
    for department in genesis.departments:
        for key in department.keys():
            try:
                check_public_key(key)
            except BadKey as error:
                raise BadKey(f"a key of {department.department}", error.why) from None
    count = sum(len(department.nodes) for department in genesis.departments)
    if count > NODES_MAX:
        raise Malformed("genesis", f"{count} nodes, at most {NODES_MAX} are allowed")
    values = _genesis_values(genesis)
    if values["rules"] > RULES_KNOWN:
        raise LaterVersion("genesis", "rules", values["rules"])
    carried = genesis.continues is not None  # the rules go on with the state
    settings = settings_under(RULES_KNOWN if carried else max(1, values["rules"]))
    for setting in genesis.settings:
        rule = settings.get(setting.name)
        if rule is None:
            known = ", ".join(settings)
            raise Malformed("genesis", f"unknown setting {setting.name}; the settings are {known}")
        if not rule.least <= setting.value <= rule.greatest:
            raise Malformed(
                "genesis",
                f"{setting.name} = {setting.value} is not within {rule.least} … {rule.greatest}",
            )
    if values["voters-min"] > values["voters-max"]:
        raise Malformed("genesis", "voters-min is more than voters-max")
    if values[LYING_VOTERS] >= len(genesis.voters):
        raise Malformed(
            "genesis",
            f"{LYING_VOTERS} = {values[LYING_VOTERS]} needs more than {len(genesis.voters)} voters",
        )


def genesis_state(genesis: Genesis) -> dict[bytes, bytes]:
    """Return the state at height 0."""
    state: dict[bytes, bytes] = {}
    for name, value in _genesis_values(genesis).items():
        state[setting_key(name)] = value.to_bytes(8, "big")
    node_ids: list[NodeId] = []
    for department in genesis.departments:
        name = department.department
        nodes = tuple(node.node_id for node in department.nodes)
        keys = tuple(entry.key for entry in department.record_keys)
        known = Member(department.title, "active", nodes, keys, 0, department.recovery_key)
        state[department_key(name)] = encode(known)
        for record_key in department.record_keys:
            state[record_key_key(record_key.key)] = encode(KeyState(name, record_key.holder, 0))
        for node in department.nodes:
            state[node_key(node.node_id)] = encode(NodeState(name, node, 0))
        for key in department.keys():
            state[enrolled_key(key)] = name.encode("ascii")
        node_ids += nodes
    state[DEPARTMENTS_IN_FORCE] = encode(tuple(entry.department for entry in genesis.departments))
    state[NODES] = encode(tuple(sorted(node_ids)))
    state[DEPARTING_NODES] = encode(())
    state[TARGET_VOTERS] = encode(genesis.voters)
    return state


def genesis_voters(genesis: Genesis) -> VoterSets:
    """Return the voters at height 0."""
    return VoterSets(genesis.voters)


def department_of_key(view: View, key: PublicKey) -> str | None:
    """Return the department of a record key that is in force, or None."""
    known = record_key(view, key)
    return None if known is None or known.revoked_height is not None else known.department


def record_key(view: View, key: PublicKey) -> KeyState | None:
    """Return a record key, revoked or not, or None if it was never enrolled."""
    return read(view, record_key_key(key), _KEY)


def parse_member(value: bytes) -> Member:
    """Read a department from its state value. Raises Malformed."""
    return _MEMBER.decode(value)


def member(view: View, department: str) -> Member | None:
    """Return a department of any status, or None if it never was a member."""
    return read(view, department_key(department), _MEMBER)


def out_of_force(view: View, department: str) -> Refusal | None:
    """Explain why a department may not provide or receive data. Returns None if it may."""
    known = member(view, department)
    if known is None:
        return Refusal("unknown-department", department)
    if known.status != "active":
        code = f"department-{known.status}"
        return Refusal(code, f"{department} since height {known.changed_height}")
    return None


def serving(view: View, department: str) -> str:
    """Return the department whose nodes serve a department: its host, or itself.

    A retired host serves nobody.
    """
    known = member(view, department)
    if known is None or known.host is None:
        return department
    host = member(view, known.host.department)
    return department if host is None or host.status == "retired" else known.host.department


def speaks_for(view: View, node_id: NodeId, department: str) -> bool:
    """Return True if a node may ask in a department's name: it is in force, and the department's or
    that of its host, which is active.

    Both may while the department moves to a node of its own.
    """
    known = node(view, node_id)
    if known is None or known.retired_height is not None:
        return False
    if known.department == department:
        return True
    is_host = known.department == serving(view, department)
    return is_host and out_of_force(view, known.department) is None


def share_a_signer(view: View, one: str, other: str) -> bool:
    """Return True if one department can sign for both: they are the same, or have a host in common,
    or one hosts the other."""
    return not {one, serving(view, one)}.isdisjoint((other, serving(view, other)))


def parse_node(value: bytes) -> NodeState:
    """Read a node from its state value. Raises Malformed."""
    return _NODE.decode(value)


def node(view: View, node_id: NodeId) -> NodeState | None:
    """Return a node, retired or not, or None if it was never enrolled."""
    value = view.get(node_key(node_id))
    return None if value is None else _NODE.decode(value)


def settings_under(rules: int) -> dict[str, SettingRule]:
    """Return the settings that a ledger has under these rules, by name."""
    return {name: rule for name, rule in SETTINGS.items() if rule.since <= rules}


def setting(view: View, name: str) -> int:
    """Return a setting's value."""
    value = view.get(setting_key(name))
    assert value is not None, f"genesis sets {name}"
    return int.from_bytes(value, "big")


def departments_in_force(view: View) -> tuple[str, ...]:
    """Return the departments that may decide, sorted: neither suspended nor retired."""
    value = view.get(DEPARTMENTS_IN_FORCE)
    assert value is not None, "genesis sets the departments"
    return _NAMES.decode(value)


def nodes(view: View) -> tuple[NodeId, ...]:
    """Return every node that is not retired, sorted."""
    return _node_ids(view, NODES)


def departing_nodes(view: View) -> tuple[NodeId, ...]:
    """Return the retired nodes, the latest last, at most DEPARTING_MAX.

    They may still be voters. Others serve them until the block that removes them from the voters is
    certified.
    """
    return _node_ids(view, DEPARTING_NODES)


def members(view: View) -> tuple[NodeId, ...]:
    """Return every node that may connect, sorted: those in force and those departing."""
    return tuple(sorted({*nodes(view), *departing_nodes(view)}))


def target_voters(view: View) -> tuple[NodeId, ...]:
    """Return the voters that were decided, sorted.

    They are in force once the steps have executed.
    """
    return _node_ids(view, TARGET_VOTERS)


def next_step(view: View, voters: VoterSets) -> ConfigChange | None:
    """Return the configuration step that is due after a block, or None.

    view, voters: as of that block. The replica decides when to propose the step.
    """
    if voters.incoming:
        return ConfigChange("leave-joint", voters.incoming, ())
    target = target_voters(view)
    if target == voters.voters:
        return None
    return ConfigChange("enter-joint", voters.voters, target)


def voters_after(view: View, voters: VoterSets, step: ConfigChange | None) -> VoterSets:
    """Return the voters in force once an entry's step is executed.

    view, voters: as of the block before. A step that is not due changes nothing.
    """
    if step is None or step != next_step(view, voters):
        return voters
    return VoterSets(step.voters, step.incoming)


def step_between(before: VoterSets, after: VoterSets) -> ConfigChange | None:
    """Return the step that changes the voters from `before` to `after`, or None if they are equal.

    `voters_after` tells whether that step was due.
    """
    if before == after:
        return None
    return ConfigChange(
        "enter-joint" if after.incoming else "leave-joint", after.voters, after.incoming
    )


# The number of the rules in force, and how it rises while the ledger runs.
#
# A later version of this software may bring new kinds of records, or judge known ones otherwise.
# All nodes have to change at the same block. So the ledger has a number, `rules`:
#
# 1. Each node whose software knows later rules says so on the ledger (`node.supports`).
# 2. Ballots decide the next number (`contracts.membership.RaiseRules`).
# 3. That number is in force from the first block at which the notice period has passed and enough
#    voters for a certificate know it. So one node that is down, or one department that is
#    unwilling, cannot delay it. Until then, ballots can call it off.
#
# A node that does not know the number stops before that block, and has to be updated. Every
# contract says since which number it is in force (`contracts.registry`). So do settings, and later
# parts of formats (`ledger.codec.Format`).


class RulesUnknown(LedgerError):
    """The ledger's rules are newer than this software.

    rules: the number in force from the next block on.
    """

    remedy = "Install a newer version of Concordat."

    def __init__(self, rules: int, *, known: int) -> None:
        super().__init__("rules", f"{rules} are in force from here on, this version knows {known}")
        self.rules = rules


class NextRules(Format, frozen=True):
    """The rules that ballots decided last. They wait until `number` is in force.

    number: the one in force if ballots called off the next. decided_ms: time of the block that
    decided this.
    """

    number: Natural
    decided_ms: Natural


_NEXT: Decoder[NextRules] = Decoder(NextRules, what="next rules", bytes_max=64)


class NodeSupports(Format, frozen=True):
    """Body of `node.supports`. The author is the node's department.

    rules: the newest rules that the node's software knows.
    """

    node_id: NodeId
    rules: Natural


def next_rules(view: View) -> NextRules | None:
    """Return the rules that are decided and not yet in force, or None."""
    decided = read(view, NEXT_RULES, _NEXT)
    return None if decided is None or decided.number <= setting(view, "rules") else decided


def supported_rules(view: View, node_id: NodeId) -> int:
    """Return the newest rules that a node knows, as it said on the ledger. The least is 1."""
    value = view.get(supports_key(node_id))
    return 1 if value is None else int.from_bytes(value, "big")


def rules_at(view: View, voters: VoterSets, *, time_ms: int) -> int:
    """Return the rules in force in the next block.

    view: as of the block before. voters: after the block's step. time_ms: of the block.
    """
    decided = next_rules(view)
    if decided is None or time_ms < decided.decided_ms + setting(view, "rules-notice-ms"):
        return setting(view, "rules")
    lying_voters = setting(view, LYING_VOTERS)
    for group in voters.sets():
        able = sum(supported_rules(view, voter) >= decided.number for voter in group)
        if able < signatures_needed(len(group), lying_voters=lying_voters):
            return setting(view, "rules")
    return decided.number


def supports(context: Context, body: NodeSupports) -> Refusal | None:
    """Record which rules a node knows."""
    known = node(context.state, body.node_id)
    if known is None or known.retired_height is not None or known.department != context.department:
        return Refusal("unknown-node", f"{body.node_id.hex()} of {context.department}")
    if supported_rules(context.state, body.node_id) == max(1, body.rules):
        return Refusal("nothing-to-change", f"the node knows rules {body.rules}")
    context.state.put(supports_key(body.node_id), max(1, body.rules).to_bytes(8, "big"))
    return None


def raise_rules(context: Context, number: int) -> Refusal | None:
    """Decide the next rules. Some voter has to know them already, so that all can be updated."""
    present = context.setting("rules")
    if next_rules(context.state) is not None:
        return Refusal("nothing-to-change", f"rules {present + 1} are decided and wait")
    if number != present + 1:
        return Refusal("invalid-setting", f"rules {present} are in force, {present + 1} come next")
    voters = frozenset().union(*context.voters.sets())
    if all(supported_rules(context.state, voter) < number for voter in voters):
        return Refusal("invalid-setting", f"no voter knows rules {number}; update one first")
    context.state.put(NEXT_RULES, encode(NextRules(number, context.time_ms)))
    return None


def call_off_rules(context: Context, number: int) -> Refusal | None:
    """Call off the rules that are decided, before they are in force."""
    waiting = next_rules(context.state)
    if waiting is None or waiting.number != number:
        return Refusal("nothing-to-change", f"rules {number} do not wait to come into force")
    context.state.put(NEXT_RULES, encode(NextRules(context.setting("rules"), context.time_ms)))
    return None


def _genesis_values(genesis: Genesis) -> dict[str, int]:
    given = {setting.name: setting.value for setting in genesis.settings}
    settings = settings_under(given.get("rules", 1))
    return {name: rule.default for name, rule in settings.items()} | given


def _node_ids(view: View, key: bytes) -> tuple[NodeId, ...]:
    value = view.get(key)
    assert value is not None, "genesis sets the nodes"
    return _NODE_IDS.decode(value)
