"""The actions that ballots decide, and their effects on the state.

`perform` checks an action against the present state and writes its changes. It runs when the action
is proposed, only to find a refusal, and again when the last ballot decides it.

Rules of every action:

1. A key is enrolled once, for one purpose, and never again, even after it was revoked.
2. Every new key has signed its enrolment, and the enrolment names this ledger.
3. Retired departments and nodes never come back. A new node has a new key.
4. The target voters are nodes in force. There are `voters-min` to `voters-max` of them, and more
   than may lie (`lying-voters`). The target does not change while the voters in force are joint.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from contracts import issuers
from contracts.consortium import (
    DEPARTING_MAX,
    DEPARTMENT_KEYS_MAX,
    DEPARTMENT_NODES_MAX,
    DEPARTMENTS_MAX,
    NODES_MAX,
    Host,
    KeyState,
    Member,
    NodeState,
    call_off_rules,
    departing_nodes,
    departments_in_force,
    member,
    node,
    nodes,
    out_of_force,
    raise_rules,
    record_key,
    settings_under,
    target_voters,
)
from contracts.issuers import Issuer, read_issuer
from contracts.refusals import Refusal
from contracts.shared_documents import DocumentKind, adopt
from contracts.state import (
    DEPARTING_NODES,
    DEPARTMENTS_IN_FORCE,
    NODES,
    TARGET_VOTERS,
    Context,
    department_key,
    enrolled_key,
    node_key,
    record_key_key,
    setting_key,
)
from ledger.codec import Format, allowed, encode
from ledger.errors import LedgerError
from ledger.genesis import (
    LYING_VOTERS,
    EnrolledDepartment,
    SignedEnrolment,
    open_enrolment,
    parse_enrolment_file,
)
from ledger.signatures import check_public_key
from ledger.types import Hash, Identifier, Natural, NodeId, PublicKey

NodeIds = Annotated[tuple[NodeId, ...], Meta(max_length=NODES_MAX)]


class AdmitDepartment(Format, frozen=True, tag=1):
    """The admission of a department with its record keys and nodes. Its nodes are learners."""

    enrolment: SignedEnrolment


class SuspendDepartment(Format, frozen=True, tag=2):
    """The suspension of a department.

    It may not vote, approve, request, release or receive until it is resumed. It may still refuse,
    suspend and revoke grants.
    """

    department: Identifier


class ResumeDepartment(Format, frozen=True, tag=3):
    """The end of a department's suspension."""

    department: Identifier


class RetireDepartment(Format, frozen=True, tag=4):
    """The final removal of a department and its nodes."""

    department: Identifier


class AdmitNode(Format, frozen=True, tag=5):
    """The admission of a member's further nodes, as learners, with their record keys.

    enrolment: of the member, with these nodes and keys alone.
    """

    enrolment: SignedEnrolment


class RetireNode(Format, frozen=True, tag=6):
    """The final removal of a node, also from the target voters."""

    node_id: NodeId


class ReplaceNode(Format, frozen=True, tag=7):
    """The final removal of a node, and the admission of a new one of the same department.

    enrolment: of that department, with only the new node. votes: whether the new node takes the old
    one's place among the target voters at once; if not, it is a learner, and the place is vacant.
    Must be false if the old node has no such place.
    """

    node_id: NodeId
    enrolment: SignedEnrolment
    votes: bool


class ChangeVoters(Format, frozen=True, tag=8):
    """A change of the target voters.

    joining: learners that become target voters; sorted, no repeats. leaving: target voters that
    become learners; sorted, no repeats.
    """

    joining: NodeIds
    leaving: NodeIds


class RevokeKey(Format, frozen=True, tag=9):
    """The revocation of a record key of any department."""

    key: PublicKey


class ChangeSetting(Format, frozen=True, tag=10):
    """A new value of a consortium setting, from the next record on."""

    name: Identifier
    value: Natural


class AdoptDocument(Format, frozen=True, tag=11):
    """The adoption of a document that a department published.

    publisher: that department. document: SHA-256 of its newest document of this kind.
    """

    kind: DocumentKind
    publisher: Identifier
    document: Hash


class RaiseRules(Format, frozen=True, tag=12):
    """The decision that later rules come into force (`contracts.consortium`).

    number: one more than the rules in force. calls_off: whether these rules were decided, and are
    not to come into force any more.
    """

    later = (1,)

    number: Natural
    calls_off: bool = False


class NameIssuer(Format, frozen=True, tag=13):
    """The naming of a sign-in issuer, or the replacement of its keys and portals."""

    issuer: Issuer


class EndIssuer(Format, frozen=True, tag=14):
    """The end of a sign-in issuer."""

    url: Annotated[str, Meta(max_length=200)]


Action = (
    AdmitDepartment
    | SuspendDepartment
    | ResumeDepartment
    | RetireDepartment
    | AdmitNode
    | RetireNode
    | ReplaceNode
    | ChangeVoters
    | RevokeKey
    | ChangeSetting
    | AdoptDocument
    | RaiseRules
    | NameIssuer
    | EndIssuer
)


@dataclass(frozen=True, slots=True)
class ActionRule:
    """The rule of an action.

    name: for people and programs. threshold: the setting with the percentage of ballots that
    decides.
    """

    name: str
    threshold: str


ACTIONS: dict[type[Action], ActionRule] = {
    AdmitDepartment: ActionRule("admit-department", "department-ballots-percent"),
    SuspendDepartment: ActionRule("suspend-department", "department-ballots-percent"),
    ResumeDepartment: ActionRule("resume-department", "department-ballots-percent"),
    RetireDepartment: ActionRule("retire-department", "department-ballots-percent"),
    AdmitNode: ActionRule("admit-node", "node-ballots-percent"),
    RetireNode: ActionRule("retire-node", "node-ballots-percent"),
    ReplaceNode: ActionRule("replace-node", "node-ballots-percent"),
    ChangeVoters: ActionRule("change-voters", "node-ballots-percent"),
    RevokeKey: ActionRule("revoke-key", "key-ballots-percent"),
    ChangeSetting: ActionRule("change-setting", "setting-ballots-percent"),
    AdoptDocument: ActionRule("adopt-document", "setting-ballots-percent"),
    RaiseRules: ActionRule("raise-rules", "setting-ballots-percent"),
    NameIssuer: ActionRule("name-issuer", "key-ballots-percent"),
    EndIssuer: ActionRule("end-issuer", "key-ballots-percent"),
}
"""Every action that ballots decide."""


def read_action(values: Mapping[str, Any]) -> Action:
    """Read an action from plain values by name, as `POST /v1/proposals` has them.

    Ids and keys are hexadecimal, and an enrolment is the content of its file. Raises a LedgerError
    if the enrolment or an issuer's key cannot be read.
    """
    form = next(form for form, rule in ACTIONS.items() if rule.name == values["action"])
    return form(*(_read_part(name, values[name]) for name in form.__struct_fields__))


def _read_part(name: str, value: Any) -> Any:
    if name == "enrolment":
        return parse_enrolment_file(msgspec.json.encode(value)).signed()
    if name == "issuer":
        return read_issuer(value)
    if name in ("joining", "leaving"):
        return tuple(sorted({bytes.fromhex(each) for each in value}))
    if name == "holders":
        return tuple(sorted(set(value)))
    return bytes.fromhex(value) if name in ("node_id", "key", "document") else value


def perform(context: Context, action: Action) -> Refusal | None:
    """Carry out an action on the state. Returns the refusal if it is not possible now."""
    match action:
        case AdmitDepartment():
            return _admit_department(context, action)
        case SuspendDepartment():
            return _suspend(context, action.department)
        case ResumeDepartment():
            return _resume(context, action.department)
        case RetireDepartment():
            return _retire_department(context, action.department)
        case AdmitNode():
            return _admit_node(context, action)
        case RetireNode():
            return _retire_node(context, action.node_id)
        case ReplaceNode():
            return _replace_node(context, action)
        case ChangeVoters():
            return _change_voters(context, action)
        case RevokeKey():
            return revoke_key(context, action.key)
        case ChangeSetting():
            return _change_setting(context, action)
        case AdoptDocument():
            return adopt(context, action.kind, action.publisher, action.document)
        case RaiseRules():
            decide = call_off_rules if action.calls_off else raise_rules
            return decide(context, action.number)
        case NameIssuer():
            return issuers.name(context, action.issuer)
        case EndIssuer():
            return issuers.end(context, action.url)


# Departments.


def _admit_department(context: Context, action: AdmitDepartment) -> Refusal | None:
    enrolled = _enrolled(context, action.enrolment)
    if isinstance(enrolled, Refusal):
        return enrolled
    name = enrolled.department
    if member(context.state, name) is not None:
        return Refusal("department-exists", name)
    if len(departments_in_force(context.state)) >= DEPARTMENTS_MAX:
        return Refusal("limit-reached", f"{DEPARTMENTS_MAX} departments are in force")
    _put_member(context, name, Member(enrolled.title, "active", (), (), context.height))
    _set_in_force(context, name, in_force=True)
    return _enrol(context, enrolled)


def _suspend(context: Context, name: str) -> Refusal | None:
    known = _department(context, name)
    if isinstance(known, Refusal):
        return known
    if known.status == "suspended":
        return Refusal("nothing-to-change", f"{name} is suspended")
    if departments_in_force(context.state) == (name,):
        return Refusal("last-department", name)
    changed = msgspec.structs.replace(known, status="suspended", changed_height=context.height)
    _put_member(context, name, changed)
    _set_in_force(context, name, in_force=False)
    return None


def _resume(context: Context, name: str) -> Refusal | None:
    known = _department(context, name)
    if isinstance(known, Refusal):
        return known
    if known.status == "active":
        return Refusal("nothing-to-change", f"{name} is active")
    if len(departments_in_force(context.state)) >= DEPARTMENTS_MAX:
        return Refusal("limit-reached", f"{DEPARTMENTS_MAX} departments are in force")
    changed = msgspec.structs.replace(known, status="active", changed_height=context.height)
    _put_member(context, name, changed)
    _set_in_force(context, name, in_force=True)
    return None


def _retire_department(context: Context, name: str) -> Refusal | None:
    known = _department(context, name)
    if isinstance(known, Refusal):
        return known
    if departments_in_force(context.state) == (name,):
        return Refusal("last-department", name)
    refusal = _set_target(context, leaving=known.nodes)
    if refusal is not None:
        return refusal
    for node_id in known.nodes:
        _retire(context, node_id)
    left = _department(context, name)
    assert isinstance(left, Member)
    changed = msgspec.structs.replace(left, status="retired", changed_height=context.height)
    _put_member(context, name, changed)
    _set_in_force(context, name, in_force=False)
    return None


def _department(context: Context, name: str) -> Member | Refusal:
    """Return a department that is not retired, or a refusal."""
    known = member(context.state, name)
    if known is None:
        return Refusal("unknown-department", name)
    if known.status == "retired":
        return Refusal("department-retired", f"{name} at height {known.changed_height}")
    return known


def _put_member(context: Context, name: str, value: Member) -> None:
    context.state.put(department_key(name), encode(value))


def _set_in_force(context: Context, name: str, *, in_force: bool) -> None:
    names = set(departments_in_force(context.state)) - {name}
    if in_force:
        names.add(name)
    context.state.put(DEPARTMENTS_IN_FORCE, encode(tuple(sorted(names))))


# Nodes.


def _admit_node(context: Context, action: AdmitNode) -> Refusal | None:
    enrolled = _enrolled(context, action.enrolment)
    if isinstance(enrolled, Refusal):
        return enrolled
    known = _department(context, enrolled.department)
    if isinstance(known, Refusal):
        return known
    if not enrolled.nodes:
        return Refusal("invalid-enrolment", "it brings no node")
    return _enrol(context, enrolled)


def _retire_node(context: Context, node_id: NodeId) -> Refusal | None:
    known = _node(context, node_id)
    if isinstance(known, Refusal):
        return known
    refusal = _set_target(context, leaving=(node_id,))
    if refusal is None:
        _retire(context, node_id)
    return refusal


def _replace_node(context: Context, action: ReplaceNode) -> Refusal | None:
    known = _node(context, action.node_id)
    if isinstance(known, Refusal):
        return known
    enrolled = _enrolled(context, action.enrolment)
    if isinstance(enrolled, Refusal):
        return enrolled
    if enrolled.department != known.department:
        return Refusal("invalid-enrolment", f"the node is {known.department}'s")
    if len(enrolled.nodes) != 1:
        return Refusal("invalid-enrolment", "it does not bring exactly one node")
    if action.votes and action.node_id not in target_voters(context.state):
        return Refusal("not-a-voter", action.node_id.hex())
    successor = enrolled.nodes[0].node_id
    joining = (successor,) if action.votes else ()
    refusal = _set_target(context, joining=joining, leaving=(action.node_id,))
    if refusal is not None:
        return refusal
    _retire(context, action.node_id)
    return _enrol(context, enrolled)


def _node(context: Context, node_id: NodeId) -> NodeState | Refusal:
    """Return a node that is not retired, or a refusal."""
    known = node(context.state, node_id)
    if known is None:
        return Refusal("unknown-node", node_id.hex())
    if known.retired_height is not None:
        return Refusal("unknown-node", f"{node_id.hex()} retired at {known.retired_height}")
    return known


def _retire(context: Context, node_id: NodeId) -> None:
    known = _node(context, node_id)
    assert isinstance(known, NodeState)
    gone = msgspec.structs.replace(known, retired_height=context.height)
    context.state.put(node_key(node_id), encode(gone))
    owner = member(context.state, known.department)
    assert owner is not None
    kept = tuple(each for each in owner.nodes if each != node_id)
    _put_member(context, known.department, msgspec.structs.replace(owner, nodes=kept))
    in_force = tuple(each for each in nodes(context.state) if each != node_id)
    context.state.put(NODES, encode(in_force))
    departing = (*departing_nodes(context.state), node_id)[-DEPARTING_MAX:]
    context.state.put(DEPARTING_NODES, encode(departing))


# Voters.


def _change_voters(context: Context, action: ChangeVoters) -> Refusal | None:
    for listed in (action.joining, action.leaving):
        if list(listed) != sorted(set(listed)):
            return Refusal("invalid-voters", "the nodes are not sorted and unique")
    target = target_voters(context.state)
    in_force = nodes(context.state)
    for node_id in action.joining:
        if node_id not in in_force:
            return Refusal("unknown-node", node_id.hex())
        if node_id in target:
            return Refusal("nothing-to-change", f"{node_id.hex()} votes")
    for node_id in action.leaving:
        if node_id not in target:
            return Refusal("not-a-voter", node_id.hex())
    if not action.joining and not action.leaving:
        return Refusal("nothing-to-change", "no node is named")
    return _set_target(context, joining=action.joining, leaving=action.leaving)


def _set_target(
    context: Context, *, joining: tuple[NodeId, ...] = (), leaving: tuple[NodeId, ...] = ()
) -> Refusal | None:
    """Add nodes to the target voters and remove others, if that changes them at all."""
    before = target_voters(context.state)
    after = tuple(sorted({*before, *joining} - set(leaving)))
    if after == before:
        return None
    if context.voters.incoming:
        return Refusal("voter-change-open", "the voters are joint; the change is under way")
    least, most = context.setting("voters-min"), context.setting("voters-max")
    if not least <= len(after) <= most:
        return Refusal("invalid-voters", f"{len(after)} voters, {least} to {most} are allowed")
    lying = context.setting(LYING_VOTERS)
    if len(after) <= lying:
        return Refusal("invalid-voters", f"{len(after)} voters, of whom genesis lets {lying} lie")
    context.state.put(TARGET_VOTERS, encode(after))
    return None


# Keys and settings.


def revoke_key(context: Context, key: PublicKey) -> Refusal | None:
    """Revoke a record key from the next record on."""
    known = record_key(context.state, key)
    if known is None:
        return Refusal("unknown-key", key.hex())
    if known.revoked_height is not None:
        return Refusal("nothing-to-change", f"revoked at height {known.revoked_height}")
    revoked = msgspec.structs.replace(known, revoked_height=context.height)
    context.state.put(record_key_key(key), encode(revoked))
    owner = member(context.state, known.department)
    assert owner is not None
    kept = tuple(each for each in owner.record_keys if each != key)
    host = None if owner.host is None or owner.host.key == key else owner.host
    changed = msgspec.structs.replace(owner, record_keys=kept, host=host)
    _put_member(context, known.department, changed)
    return None


def add_key(
    context: Context, name: str, key: PublicKey, holder: str, *, host: str | None = None
) -> Refusal | None:
    """Add a record key to a department from the next record on.

    The caller has checked who holds the key. host: the department that serves this one with it from
    now on. The key takes the place of an earlier host's.
    """
    refusal = _enrol_key(context, name, key)
    if refusal is not None:
        return refusal
    owner = member(context.state, name)
    assert owner is not None
    if len(owner.record_keys) >= DEPARTMENT_KEYS_MAX:
        return Refusal("limit-reached", f"{name} has {DEPARTMENT_KEYS_MAX} record keys")
    context.state.put(record_key_key(key), encode(KeyState(name, holder, context.height)))
    if host is not None:
        return _host(context, name, Host(host, key))
    keys = (*owner.record_keys, key)
    _put_member(context, name, msgspec.structs.replace(owner, record_keys=keys))
    return None


def _host(context: Context, name: str, host: Host) -> Refusal | None:
    """Let another department's nodes serve a department."""
    serving = member(context.state, host.department)
    if serving is None or not serving.nodes:
        return Refusal("unknown-node", f"{host.department} has none that could serve {name}")
    refusal = out_of_force(context.state, host.department)
    if refusal is not None:
        return refusal
    owner = member(context.state, name)
    assert owner is not None
    if owner.host is not None:
        revoke_key(context, owner.host.key)
    _put_member(context, name, msgspec.structs.replace(owner, host=host))
    return None


def _change_setting(context: Context, action: ChangeSetting) -> Refusal | None:
    rule = settings_under(context.rules).get(action.name)
    if rule is None:
        return Refusal("invalid-setting", f"there is no setting {action.name}")
    if action.name == "rules":
        return Refusal("invalid-setting", "propose `raise-rules` instead")
    if rule.is_fixed:
        return Refusal("invalid-setting", f"genesis fixed {action.name}; no ballots change it")
    if not rule.least <= action.value <= rule.greatest:
        return Refusal(
            "invalid-setting",
            f"{action.name} = {action.value} is not within {rule.least} … {rule.greatest}",
        )
    if action.value == context.setting(action.name):
        return Refusal("nothing-to-change", f"{action.name} is {action.value}")
    context.state.put(setting_key(action.name), action.value.to_bytes(8, "big"))
    if context.setting("voters-min") > context.setting("voters-max"):
        return Refusal("invalid-setting", "voters-min would be more than voters-max")
    return None


# Enrolments.


def _enrolled(context: Context, signed: SignedEnrolment) -> EnrolledDepartment | Refusal:
    """Return the department of an enrolment for this ledger that every key in it has signed."""
    try:
        file = open_enrolment(signed)
        file.check()
        allowed(file.enrolment, context.rules)
        for key in file.enrolment.department.keys():
            check_public_key(key)
    except LedgerError as error:
        return Refusal("invalid-enrolment", str(error))
    if file.enrolment.ledger_id != context.ledger_id:
        return Refusal("invalid-enrolment", "it is for another ledger")
    return file.enrolment.department


def _enrol(context: Context, enrolled: EnrolledDepartment) -> Refusal | None:
    """Give a department in the state the title, keys and nodes of an enrolment."""
    name = enrolled.department
    for record_key_ in enrolled.record_keys:
        refusal = add_key(context, name, record_key_.key, record_key_.holder)
        if refusal is not None:
            return refusal
    owner = member(context.state, name)
    assert owner is not None
    if len(owner.nodes) + len(enrolled.nodes) > DEPARTMENT_NODES_MAX:
        return Refusal("limit-reached", f"a department has at most {DEPARTMENT_NODES_MAX} nodes")
    in_force = nodes(context.state)
    added = tuple(described.node_id for described in enrolled.nodes)
    if len(in_force) + len(added) > NODES_MAX:
        return Refusal("limit-reached", f"a consortium has at most {NODES_MAX} nodes")
    for described in enrolled.nodes:
        for key in described.keys():
            refusal = _enrol_key(context, name, key)
            if refusal is not None:
                return refusal
        state = NodeState(name, described, context.height)
        context.state.put(node_key(described.node_id), encode(state))
    recovery_key = enrolled.recovery_key
    if recovery_key is not None:
        refusal = _enrol_key(context, name, recovery_key)
        if refusal is not None:
            return refusal
    changed = msgspec.structs.replace(
        owner,
        title=enrolled.title,
        nodes=owner.nodes + added,
        recovery_key=recovery_key or owner.recovery_key,
    )
    _put_member(context, name, changed)
    context.state.put(NODES, encode(tuple(sorted(in_force + added))))
    return None


def _enrol_key(context: Context, name: str, key: PublicKey) -> Refusal | None:
    """Mark a key as enrolled. Refuses a key that was enrolled before."""
    where = enrolled_key(key)
    if context.state.get(where) is not None:
        return Refusal("key-in-use", key.hex())
    context.state.put(where, name.encode("ascii"))
    return None
