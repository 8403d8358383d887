"""Governance actions and their effects on the state.

`execute_action` validates an action against the current state and applies it. It runs twice: as a
dry run when the action is proposed, and again when the deciding ballot is cast.

Every action preserves these invariants:

1. A key is enrolled only once and for one purpose. It cannot be reused, even after revocation.
2. Every new key has signed its enrolment, and the enrolment is bound to this ledger.
3. Retirement of departments and nodes is permanent. A new node has a new key.
4. The target voters are active nodes. Their number is between `voters-min` and `voters-max`, and
   greater than `byzantine-voters`. The target does not change during a joint configuration.
5. A member's title changes only by `RenameDepartment`, whatever a later enrolment says.
"""

from collections.abc import Mapping, Sequence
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
    DepartmentStatus,
    Host,
    KeyState,
    Member,
    NodeState,
    cancel_rules_upgrade,
    find_inactive_department_refusal,
    get_active_departments,
    get_active_nodes,
    get_departing_nodes,
    get_member,
    get_node,
    get_record_key,
    get_target_voters,
    schedule_rules_upgrade,
    settings_for_rules,
)
from contracts.dataset_lifecycle import remove_co_approver
from contracts.issuers import Issuer, issuer_from_json
from contracts.refusals import Refusal
from contracts.resident_number import set_resident_number
from contracts.shared_documents import DocumentKind, adopt
from contracts.state import (
    ACTIVE_DEPARTMENTS,
    DEPARTING_NODES,
    NODES,
    TARGET_VOTERS,
    Context,
    department_key,
    enrolled_key,
    node_key,
    record_key_key,
    setting_key,
)
from ledger.codec import Format, check_rules_version, encode
from ledger.errors import LedgerError
from ledger.genesis import (
    BYZANTINE_VOTERS,
    EnrolledDepartment,
    ResidentNumber,
    SignedEnrolment,
    Title,
    open_enrolment,
    parse_enrolment_file,
)
from ledger.signatures import check_public_key
from ledger.translations import Translations, check_order, to_translations
from ledger.types import Hash, Identifier, Natural, NodeId, PublicKey

NodeIds = Annotated[tuple[NodeId, ...], Meta(max_length=NODES_MAX)]


class AdmitDepartment(Format, frozen=True, tag=1):
    """Action that admits a department with its record keys, and its nodes as learners."""

    enrolment: SignedEnrolment


class SuspendDepartment(Format, frozen=True, tag=2):
    """Action that suspends a department.

    Until it is resumed, it may not vote, approve or request grants, or release or receive data. It
    may still refuse, suspend and revoke grants. A suspended department can be suspended again, to
    change `keep_access_log`.

    Attributes:
        keep_access_log: Whether it goes on serving My data, as after a merger. Otherwise it gets no
            resident's ID token.
    """

    department: Identifier
    keep_access_log: bool = False


class ResumeDepartment(Format, frozen=True, tag=3):
    """Action that lifts a department's suspension."""

    department: Identifier


class RetireDepartment(Format, frozen=True, tag=4):
    """Action that permanently removes a department, its nodes and, if it runs it, the portal.

    Attributes:
        abandon_evidence: The proposer's statement that it accepts the loss of evidence whose
            retention has not ended. Nodes require it for such a proposal. The contract ignores it.
    """

    department: Identifier
    abandon_evidence: bool = False


class AdmitNode(Format, frozen=True, tag=5):
    """Action that admits additional nodes of a member as learners, with their record keys.

    Attributes:
        enrolment: The member's enrolment, containing only the new nodes and keys.
    """

    enrolment: SignedEnrolment


class RetireNode(Format, frozen=True, tag=6):
    """Action that permanently removes a node, including from the target voters."""

    node_id: NodeId


class ReplaceNode(Format, frozen=True, tag=7):
    """Action that retires a node and admits a new one of the same department.

    Attributes:
        enrolment: The department's enrolment, containing only the new node.
        votes: Whether the new node immediately replaces the old one among the target voters.
            Otherwise it joins as a learner and the seat stays vacant. Must be false if the old node
            is not a target voter.
    """

    node_id: NodeId
    enrolment: SignedEnrolment
    votes: bool


class ChangeVoters(Format, frozen=True, tag=8):
    """Action that changes the target voters.

    Attributes:
        joining: Learners to promote to target voters. Sorted and unique.
        leaving: Target voters to demote to learners. Sorted and unique.
    """

    joining: NodeIds
    leaving: NodeIds


class RevokeKey(Format, frozen=True, tag=9):
    """Action that revokes a record key of any department."""

    key: PublicKey


class ChangeSetting(Format, frozen=True, tag=10):
    """Action that changes a consortium setting, effective from the next record."""

    name: Identifier
    value: Natural


class AdoptDocument(Format, frozen=True, tag=11):
    """Action that adopts a published calendar or vocabulary.

    Attributes:
        publisher: The department that published the document.
        document: SHA-256 of its latest document of this kind.
    """

    kind: DocumentKind
    publisher: Identifier
    document: Hash


class UpgradeRules(Format, frozen=True, tag=12):
    """Action that schedules or cancels an upgrade of the rules version (`contracts.consortium`).

    Attributes:
        number: The current rules version plus one.
        cancel: Whether to cancel the scheduled upgrade to this version.
    """

    number: Natural
    cancel: bool = False


class AddIssuer(Format, frozen=True, tag=13):
    """Action that adds a sign-in issuer, or updates the one with the same URL.

    Attributes:
        portal: The portal's department. It can change only if there is no other issuer.
    """

    portal: Identifier
    issuer: Issuer


class RemoveIssuer(Format, frozen=True, tag=14):
    """Action that removes a sign-in issuer, and ends the consents given through it."""

    url: Annotated[str, Meta(max_length=200)]


class RemoveCoApprover(Format, frozen=True, tag=15):
    """Action that removes a co-approver from a dataset. Its own approval is enough to decide it.

    Attributes:
        department: The co-approver.
    """

    publisher: Identifier
    dataset: Identifier
    department: Identifier


class SetResidentNumber(Format, frozen=True, tag=16):
    """Action that declares the resident number, or replaces its declaration.

    Once a dataset has a resident field, the new declaration may differ only by further patterns.
    """

    resident_number: ResidentNumber


class RenameDepartment(Format, frozen=True, tag=17):
    """Action that replaces a department's title and all its translations. Its name stays."""

    department: Identifier
    title: Title
    translations: Translations = ()

    def __post_init__(self) -> None:
        check_order(self.translations)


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
    | UpgradeRules
    | AddIssuer
    | RemoveIssuer
    | RemoveCoApprover
    | SetResidentNumber
    | RenameDepartment
)


@dataclass(frozen=True, slots=True)
class ActionRule:
    """The public name and the voting threshold of an action type.

    Attributes:
        name: The name used in the HTTP API and on the command line.
        threshold: The name of the setting that holds the percentage which approvals must exceed.
    """

    name: str
    threshold: str


ACTIONS: dict[type[Action], ActionRule] = {
    AdmitDepartment: ActionRule("admit-department", "department-threshold-percent"),
    SuspendDepartment: ActionRule("suspend-department", "department-threshold-percent"),
    ResumeDepartment: ActionRule("resume-department", "department-threshold-percent"),
    RetireDepartment: ActionRule("retire-department", "department-threshold-percent"),
    AdmitNode: ActionRule("admit-node", "node-threshold-percent"),
    RetireNode: ActionRule("retire-node", "node-threshold-percent"),
    ReplaceNode: ActionRule("replace-node", "node-threshold-percent"),
    ChangeVoters: ActionRule("change-voters", "node-threshold-percent"),
    RevokeKey: ActionRule("revoke-key", "key-threshold-percent"),
    ChangeSetting: ActionRule("change-setting", "setting-threshold-percent"),
    AdoptDocument: ActionRule("adopt-document", "setting-threshold-percent"),
    UpgradeRules: ActionRule("upgrade-rules", "setting-threshold-percent"),
    AddIssuer: ActionRule("add-issuer", "key-threshold-percent"),
    RemoveIssuer: ActionRule("remove-issuer", "key-threshold-percent"),
    RemoveCoApprover: ActionRule("remove-co-approver", "department-threshold-percent"),
    SetResidentNumber: ActionRule("set-resident-number", "setting-threshold-percent"),
    RenameDepartment: ActionRule("rename-department", "department-threshold-percent"),
}
"""All governance actions."""


def action_from_json(values: Mapping[str, Any]) -> Action:
    """Build an action from its JSON form, as sent to `POST /v1/proposals`.

    Ids and keys are hexadecimal, and an enrolment is given as the content of its file.

    Raises:
        LedgerError: The enrolment is invalid.
    """
    action_type = next(
        action_type for action_type, rule in ACTIONS.items() if rule.name == values["action"]
    )
    return action_type(
        *(_parse_field(name, values[name]) for name in action_type.__struct_fields__)
    )


def _parse_field(name: str, value: Any) -> Any:
    if name == "enrolment":
        return parse_enrolment_file(msgspec.json.encode(value)).signed()
    if name == "issuer":
        return issuer_from_json(value)
    if name == "translations":
        return to_translations(value)
    if name == "resident_number":
        translations = to_translations(value["translations"])
        return ResidentNumber(value["title"], tuple(value["patterns"]), translations)
    if name in ("joining", "leaving"):
        return tuple(sorted({bytes.fromhex(node_id) for node_id in value}))
    return bytes.fromhex(value) if name in ("node_id", "key", "document") else value


def list_deregistered_issuers(
    action: Action, *, portal: str | None, trusted: Sequence[Issuer]
) -> list[str]:
    """Return the URLs of the issuers whose consents an action would end, to warn the voters.

    Args:
        portal: The department that is the portal now.
        trusted: Its issuers.
    """

    def is_deregistered(issuer: Issuer) -> bool:
        match action:
            case RetireDepartment():
                return action.department == portal
            case RemoveIssuer():
                return action.url == issuer.url
            case AddIssuer() if action.issuer.url == issuer.url:
                return action.portal != portal or not action.issuer.keeps_identities_of(issuer)
        return False

    return [issuer.url for issuer in trusted if is_deregistered(issuer)]


def execute_action(context: Context, action: Action) -> Refusal | None:
    """Apply an action to the state, or return a refusal if it is not currently possible."""
    match action:
        case AdmitDepartment():
            return _admit_department(context, action)
        case SuspendDepartment():
            return _suspend(context, action)
        case ResumeDepartment():
            return _resume(context, action.department)
        case RetireDepartment():
            return _retire_department(context, action.department)
        case RenameDepartment():
            return _rename(context, action)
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
        case UpgradeRules():
            handler = cancel_rules_upgrade if action.cancel else schedule_rules_upgrade
            return handler(context, action.number)
        case AddIssuer():
            return issuers.add_issuer(context, action.portal, action.issuer)
        case RemoveIssuer():
            return issuers.remove_issuer(context, action.url)
        case SetResidentNumber():
            return set_resident_number(context, action.resident_number)
        case RemoveCoApprover(publisher, name, department):
            return remove_co_approver(
                context, publisher=publisher, name=name, department=department
            )


# Departments.


def _admit_department(context: Context, action: AdmitDepartment) -> Refusal | None:
    enrolled = _evaluate_enrolment(context, action.enrolment)
    if isinstance(enrolled, Refusal):
        return enrolled
    name = enrolled.department
    if get_member(context.state, name) is not None:
        return Refusal("department-exists", name)
    if len(get_active_departments(context.state)) >= DEPARTMENTS_MAX:
        return Refusal("limit-reached", f"there are already {DEPARTMENTS_MAX} active departments")
    admitted = Member(
        enrolled.title, "active", (), (), context.height, translations=enrolled.translations
    )
    _put_member(context, name, admitted)
    _set_active(context, name, active=True)
    return _enrol(context, enrolled)


def _suspend(context: Context, action: SuspendDepartment) -> Refusal | None:
    name = action.department
    current = _get_unretired_member(context, name)
    if isinstance(current, Refusal):
        return current
    if current.status == "suspended" and current.keeps_access_log == action.keep_access_log:
        return Refusal("nothing-to-change", f"{name} is suspended")
    if get_active_departments(context.state) == (name,):
        return Refusal("last-department", name)
    _set_status(context, name, "suspended", keeps_access_log=action.keep_access_log)
    return None


def _resume(context: Context, name: str) -> Refusal | None:
    current = _get_unretired_member(context, name)
    if isinstance(current, Refusal):
        return current
    if current.status == "active":
        return Refusal("nothing-to-change", f"{name} is active")
    if len(get_active_departments(context.state)) >= DEPARTMENTS_MAX:
        return Refusal("limit-reached", f"there are already {DEPARTMENTS_MAX} active departments")
    _set_status(context, name, "active")
    return None


def _retire_department(context: Context, name: str) -> Refusal | None:
    current = _get_unretired_member(context, name)
    if isinstance(current, Refusal):
        return current
    if get_active_departments(context.state) == (name,):
        return Refusal("last-department", name)
    refusal = _update_target_voters(context, leaving=current.nodes)
    if refusal is not None:
        return refusal
    for node_id in current.nodes:
        _mark_node_retired(context, node_id)
    if issuers.get_portal(context.state).department == name:
        issuers.remove_portal(context)
    _set_status(context, name, "retired")
    return None


def _rename(context: Context, action: RenameDepartment) -> Refusal | None:
    current = _get_unretired_member(context, action.department)
    if isinstance(current, Refusal):
        return current
    renamed = msgspec.structs.replace(current, title=action.title, translations=action.translations)
    if renamed == current:
        return Refusal("nothing-to-change", f"{action.department} already has this title")
    _put_member(context, action.department, renamed)
    return None


def _set_status(
    context: Context, name: str, status: DepartmentStatus, *, keeps_access_log: bool = False
) -> None:
    current = get_member(context.state, name)
    assert current is not None
    changed = msgspec.structs.replace(
        current, status=status, changed_height=context.height, keeps_access_log=keeps_access_log
    )
    _put_member(context, name, changed)
    _set_active(context, name, active=status == "active")


def _get_unretired_member(context: Context, name: str) -> Member | Refusal:
    """Return a department that is not retired, or a refusal."""
    current = get_member(context.state, name)
    if current is None:
        return Refusal("unknown-department", name)
    if current.status == "retired":
        return Refusal("department-retired", f"{name} at height {current.changed_height}")
    return current


def _put_member(context: Context, name: str, value: Member) -> None:
    context.state.put(department_key(name), encode(value))


def _set_active(context: Context, name: str, *, active: bool) -> None:
    names = set(get_active_departments(context.state)) - {name}
    if active:
        names.add(name)
    context.state.put(ACTIVE_DEPARTMENTS, encode(tuple(sorted(names))))


# Nodes.


def _admit_node(context: Context, action: AdmitNode) -> Refusal | None:
    enrolled = _evaluate_enrolment(context, action.enrolment)
    if isinstance(enrolled, Refusal):
        return enrolled
    owner = _get_unretired_member(context, enrolled.department)
    if isinstance(owner, Refusal):
        return owner
    if not enrolled.nodes:
        return Refusal("invalid-enrolment", "it contains no node")
    return _enrol(context, enrolled)


def _retire_node(context: Context, node_id: NodeId) -> Refusal | None:
    node_state = _get_active_node(context, node_id)
    if isinstance(node_state, Refusal):
        return node_state
    refusal = _update_target_voters(context, leaving=(node_id,))
    if refusal is None:
        _mark_node_retired(context, node_id)
    return refusal


def _replace_node(context: Context, action: ReplaceNode) -> Refusal | None:
    node_state = _get_active_node(context, action.node_id)
    if isinstance(node_state, Refusal):
        return node_state
    enrolled = _evaluate_enrolment(context, action.enrolment)
    if isinstance(enrolled, Refusal):
        return enrolled
    if enrolled.department != node_state.department:
        return Refusal("invalid-enrolment", f"the node belongs to {node_state.department}")
    if len(enrolled.nodes) != 1:
        return Refusal("invalid-enrolment", "it must contain exactly one node")
    if action.votes and action.node_id not in get_target_voters(context.state):
        return Refusal("not-a-voter", action.node_id.hex())
    successor = enrolled.nodes[0].node_id
    joining = (successor,) if action.votes else ()
    refusal = _update_target_voters(context, joining=joining, leaving=(action.node_id,))
    if refusal is not None:
        return refusal
    _mark_node_retired(context, action.node_id)
    return _enrol(context, enrolled)


def _get_active_node(context: Context, node_id: NodeId) -> NodeState | Refusal:
    """Return a node that is not retired, or a refusal."""
    node_state = get_node(context.state, node_id)
    if node_state is None:
        return Refusal("unknown-node", node_id.hex())
    if node_state.retired_height is not None:
        return Refusal("unknown-node", f"{node_id.hex()} retired at {node_state.retired_height}")
    return node_state


def _mark_node_retired(context: Context, node_id: NodeId) -> None:
    node_state = _get_active_node(context, node_id)
    assert isinstance(node_state, NodeState)
    retired = msgspec.structs.replace(node_state, retired_height=context.height)
    context.state.put(node_key(node_id), encode(retired))
    owner = get_member(context.state, node_state.department)
    assert owner is not None
    remaining = tuple(other for other in owner.nodes if other != node_id)
    _put_member(context, node_state.department, msgspec.structs.replace(owner, nodes=remaining))
    active_nodes = tuple(other for other in get_active_nodes(context.state) if other != node_id)
    context.state.put(NODES, encode(active_nodes))
    departing = (*get_departing_nodes(context.state), node_id)[-DEPARTING_MAX:]
    context.state.put(DEPARTING_NODES, encode(departing))


# Voters.


def _change_voters(context: Context, action: ChangeVoters) -> Refusal | None:
    for node_ids in (action.joining, action.leaving):
        if list(node_ids) != sorted(set(node_ids)):
            return Refusal("invalid-voters", "the nodes are not sorted and unique")
    target = get_target_voters(context.state)
    active_nodes = get_active_nodes(context.state)
    for node_id in action.joining:
        if node_id not in active_nodes:
            return Refusal("unknown-node", node_id.hex())
        if node_id in target:
            return Refusal("nothing-to-change", f"{node_id.hex()} is already a voter")
    for node_id in action.leaving:
        if node_id not in target:
            return Refusal("not-a-voter", node_id.hex())
    if not action.joining and not action.leaving:
        return Refusal("nothing-to-change", "no node is specified")
    return _update_target_voters(context, joining=action.joining, leaving=action.leaving)


def _update_target_voters(
    context: Context, *, joining: tuple[NodeId, ...] = (), leaving: tuple[NodeId, ...] = ()
) -> Refusal | None:
    """Add and remove target voters. Does nothing if the set would stay the same."""
    before = get_target_voters(context.state)
    after = tuple(sorted({*before, *joining} - set(leaving)))
    if after == before:
        return None
    if context.voters.incoming:
        return Refusal("voter-change-in-progress", "the voters are in a joint configuration")
    minimum, maximum = context.setting("voters-min"), context.setting("voters-max")
    if not minimum <= len(after) <= maximum:
        return Refusal("invalid-voters", f"{len(after)} voters, {minimum} to {maximum} are allowed")
    byzantine = context.setting(BYZANTINE_VOTERS)
    if len(after) <= byzantine:
        return Refusal(
            "invalid-voters",
            f"{len(after)} voters cannot tolerate the {byzantine} Byzantine voters set in genesis",
        )
    context.state.put(TARGET_VOTERS, encode(after))
    return None


# Keys and settings.


def revoke_key(context: Context, key: PublicKey) -> Refusal | None:
    """Revoke a record key, effective from the next record."""
    key_state = get_record_key(context.state, key)
    if key_state is None:
        return Refusal("unknown-key", key.hex())
    if key_state.revoked_height is not None:
        return Refusal("nothing-to-change", f"revoked at height {key_state.revoked_height}")
    revoked = msgspec.structs.replace(key_state, revoked_height=context.height)
    context.state.put(record_key_key(key), encode(revoked))
    owner = get_member(context.state, key_state.department)
    assert owner is not None
    remaining = tuple(other for other in owner.record_keys if other != key)
    host = None if owner.host is None or owner.host.key == key else owner.host
    changed = msgspec.structs.replace(owner, record_keys=remaining, host=host)
    _put_member(context, key_state.department, changed)
    return None


def add_key(
    context: Context, name: str, key: PublicKey, holder: str, *, host: str | None = None
) -> Refusal | None:
    """Add a record key to a department, effective from the next record.

    The caller must have verified the proof of possession.

    Args:
        host: The department that will hold the key and serve this one. The key replaces that of any
            previous host.
    """
    refusal = _enrol_key(context, name, key)
    if refusal is not None:
        return refusal
    owner = get_member(context.state, name)
    assert owner is not None
    if len(owner.record_keys) >= DEPARTMENT_KEYS_MAX:
        return Refusal("limit-reached", f"{name} has {DEPARTMENT_KEYS_MAX} record keys")
    key_state = KeyState(name, holder, context.height, host=None if host == name else host)
    context.state.put(record_key_key(key), encode(key_state))
    if host is not None:
        return _set_host(context, name, Host(host, key))
    keys = (*owner.record_keys, key)
    _put_member(context, name, msgspec.structs.replace(owner, record_keys=keys))
    return None


def _set_host(context: Context, name: str, host: Host) -> Refusal | None:
    """Set a department's host, and revoke the previous host's key."""
    host_member = get_member(context.state, host.department)
    if host_member is None or not host_member.nodes:
        return Refusal("unknown-node", f"{host.department} has no node to host {name}")
    refusal = find_inactive_department_refusal(context.state, host.department)
    if refusal is not None:
        return refusal
    owner = get_member(context.state, name)
    assert owner is not None
    if owner.host is not None:
        revoke_key(context, owner.host.key)
    _put_member(context, name, msgspec.structs.replace(owner, host=host))
    return None


def _change_setting(context: Context, action: ChangeSetting) -> Refusal | None:
    rule = settings_for_rules(context.rules).get(action.name)
    if rule is None:
        return Refusal("invalid-setting", f"there is no setting {action.name}")
    if action.name == "rules":
        return Refusal("invalid-setting", "propose `upgrade-rules` instead")
    if rule.is_fixed:
        return Refusal(
            "invalid-setting", f"{action.name} is fixed by genesis and cannot be changed"
        )
    if not rule.minimum <= action.value <= rule.maximum:
        return Refusal(
            "invalid-setting",
            f"{action.name} = {action.value} is not within {rule.minimum} … {rule.maximum}",
        )
    if action.value == context.setting(action.name):
        return Refusal("nothing-to-change", f"{action.name} is {action.value}")
    context.state.put(setting_key(action.name), action.value.to_bytes(8, "big"))
    if context.setting("voters-min") > context.setting("voters-max"):
        return Refusal("invalid-setting", "voters-min would be greater than voters-max")
    return None


# Enrolments.


def _evaluate_enrolment(context: Context, signed: SignedEnrolment) -> EnrolledDepartment | Refusal:
    """Verify that an enrolment is for this ledger and signed by all its keys, and unpack it."""
    try:
        file = open_enrolment(signed)
        file.check()
        check_rules_version(file.enrolment, context.rules)
        for key in file.enrolment.department.keys():
            check_public_key(key)
    except LedgerError as error:
        return Refusal("invalid-enrolment", str(error))
    if file.enrolment.ledger_id != context.ledger_id:
        return Refusal("invalid-enrolment", "it is for another ledger")
    return file.enrolment.department


def _enrol(context: Context, enrolled: EnrolledDepartment) -> Refusal | None:
    """Add an enrolment's keys and nodes to a department in the state."""
    name = enrolled.department
    for new_key in enrolled.record_keys:
        refusal = add_key(context, name, new_key.key, new_key.holder)
        if refusal is not None:
            return refusal
    owner = get_member(context.state, name)
    assert owner is not None
    if len(owner.nodes) + len(enrolled.nodes) > DEPARTMENT_NODES_MAX:
        return Refusal("limit-reached", f"a department has at most {DEPARTMENT_NODES_MAX} nodes")
    active_nodes = get_active_nodes(context.state)
    added = tuple(description.node_id for description in enrolled.nodes)
    if len(active_nodes) + len(added) > NODES_MAX:
        return Refusal("limit-reached", f"a consortium has at most {NODES_MAX} nodes")
    for description in enrolled.nodes:
        for key in description.keys():
            refusal = _enrol_key(context, name, key)
            if refusal is not None:
                return refusal
        state = NodeState(name, description, context.height)
        context.state.put(node_key(description.node_id), encode(state))
    recovery_key = enrolled.recovery_key
    if recovery_key is not None:
        refusal = _enrol_key(context, name, recovery_key)
        if refusal is not None:
            return refusal
    changed = msgspec.structs.replace(
        owner, nodes=owner.nodes + added, recovery_key=recovery_key or owner.recovery_key
    )
    _put_member(context, name, changed)
    context.state.put(NODES, encode(tuple(sorted(active_nodes + added))))
    return None


def _enrol_key(context: Context, name: str, key: PublicKey) -> Refusal | None:
    """Mark a key as enrolled, or return a refusal if it has been enrolled before."""
    state_key = enrolled_key(key)
    if context.state.get(state_key) is not None:
        return Refusal("key-in-use", key.hex())
    context.state.put(state_key, name.encode("ascii"))
    return None
