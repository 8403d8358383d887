"""Vectors for governance: one proposal per action, a ballot and key management records."""

from collections.abc import Iterator

from support.factories import joining_enrolment, sign_in_issuer, signer

from conformance.vectors.plain import Vector, packed
from conformance.vectors.sample import CITY, NEW_VOTERS, OLD_VOTERS
from contracts.governance import Ballot, Propose
from contracts.keys import KeyAdd, KeyRecover
from contracts.membership import (
    ACTIONS,
    Action,
    AddIssuer,
    AdmitDepartment,
    AdmitNode,
    AdoptDocument,
    ChangeSetting,
    ChangeVoters,
    RemoveCoApprover,
    RemoveIssuer,
    RenameDepartment,
    ReplaceNode,
    ResumeDepartment,
    RetireDepartment,
    RetireNode,
    RevokeKey,
    SetResidentNumber,
    SuspendDepartment,
    UpgradeRules,
)
from ledger.genesis import RecordKey, ResidentNumber
from ledger.statements import key_recovery_statement, record_key_statement

NEWCOMER = joining_enrolment(CITY.ledger_id, "fisheries")
SECOND_NODE = joining_enrolment(CITY.ledger_id, "health", 1)
OLD_NODE = CITY.node_ids[1]
NEW_KEY = signer("health/records/next")

ISSUER = sign_in_issuer()

PROPOSED_ACTIONS: tuple[Action, ...] = (
    AdmitDepartment(NEWCOMER.signed()),
    SuspendDepartment("health"),
    ResumeDepartment("health"),
    RetireDepartment("health"),
    AdmitNode(SECOND_NODE.signed()),
    RetireNode(OLD_NODE),
    ReplaceNode(OLD_NODE, SECOND_NODE.signed(), True),
    ChangeVoters(
        tuple(node_id for node_id in NEW_VOTERS if node_id not in OLD_VOTERS),
        tuple(node_id for node_id in OLD_VOTERS if node_id not in NEW_VOTERS),
    ),
    RevokeKey(CITY.record_signer("health").public_key),
    AdoptDocument("calendar", "health", bytes(range(32))),
    ChangeSetting("voters-min", 1),
    UpgradeRules(2),
    UpgradeRules(2, cancel=True),
    AddIssuer("civil-affairs", ISSUER),
    RemoveIssuer(ISSUER.url),
    SetResidentNumber(ResidentNumber("ID number", ("[0-9]{9}",), (("nl", "BSN"),))),
    RemoveCoApprover("health", "residents", "housing"),
    RenameDepartment("health", "Public Health", (("de", "Gesundheitsamt"),)),
)

KEY_ADD = KeyAdd(
    RecordKey(NEW_KEY.public_key, "the registry"),
    NEW_KEY.sign(record_key_statement(CITY.ledger_id, department="health", key=NEW_KEY.public_key)),
)

SIGNED_MS = 1_000
RECOVERY = key_recovery_statement(
    CITY.ledger_id,
    department="health",
    key=NEW_KEY.public_key,
    holder="the registry",
    signed_ms=SIGNED_MS,
)
KEY_RECOVER = KeyRecover(
    "health",
    KEY_ADD.key,
    SIGNED_MS,
    NEW_KEY.sign(RECOVERY),
    signer("health/recovery").sign(RECOVERY),
)


def governance_vectors() -> Iterator[Vector]:
    """Yield the bodies of governance records."""
    for action in PROPOSED_ACTIONS:
        name = ACTIONS[type(action)].name
        if action == UpgradeRules(2, cancel=True):
            name += "-cancel"
        yield packed(
            f"propose/{name}",
            "propose",
            f"The body of a proposal: {name.replace('-', ' ')}.",
            Propose(action, "as agreed"),
        )
    cast = Ballot(bytes(range(32)), True)
    yield packed("ballot/yes", "ballot", "The body of a ballot for a proposal.", cast)
    yield packed(
        "key-add/health",
        "key add",
        "The body that enrols another record key, with that key's own signature.",
        KEY_ADD,
        ledger_id=CITY.ledger_id,
        department="health",
    )
    yield packed(
        "key-recover/health",
        "key recover",
        "The body that replaces all record keys, with the recovery key's signature.",
        KEY_RECOVER,
        ledger_id=CITY.ledger_id,
        department="health",
    )
