"""JSON models of the consortium's routes: actions, proposals and members."""

from typing import Annotated, Any, Literal

from pydantic import BaseModel, Field

from contracts.issuers import PORTALS_MAX
from ledger.genesis import GENESIS_FILE_BYTES_MAX
from node.http.schemas.sharing import Hex32, Hex64, Model, Name, Reason

FileText = Annotated[str, Field(max_length=GENESIS_FILE_BYTES_MAX)]


class EnrolmentJson(Model):
    """The content of an enrolment file that `concordat-node init` made."""

    concordat: Literal["enrolment/1"]
    fingerprint: FileText
    enrolment: FileText
    signatures: list[FileText] = Field(max_length=64)


class AdmitDepartmentJson(Model):
    """Admission of a new department, with the nodes and keys of its enrolment."""

    action: Literal["admit-department"]
    enrolment: EnrolmentJson


class SuspendDepartmentJson(Model):
    """Suspension of a department: it may no longer decide, request, release or receive."""

    action: Literal["suspend-department"]
    department: Name


class ResumeDepartmentJson(Model):
    """End of a department's suspension."""

    action: Literal["resume-department"]
    department: Name


class RetireDepartmentJson(Model):
    """Removal of a department and its nodes for good."""

    action: Literal["retire-department"]
    department: Name


class AdmitNodeJson(Model):
    """Admission of another node of a member, as a learner."""

    action: Literal["admit-node"]
    enrolment: EnrolmentJson


class RetireNodeJson(Model):
    """Removal of a node for good."""

    action: Literal["retire-node"]
    node_id: Hex32


class ReplaceNodeJson(Model):
    """Replacement of a node by another one of its department. votes: whether that one votes."""

    action: Literal["replace-node"]
    node_id: Hex32
    enrolment: EnrolmentJson
    votes: bool = False


class ChangeVotersJson(Model):
    """Change of voters. joining: learners that will vote. leaving: voters that become learners."""

    action: Literal["change-voters"]
    joining: list[Hex32] = Field(default_factory=list, max_length=64)
    leaving: list[Hex32] = Field(default_factory=list, max_length=64)


class RevokeKeyJson(Model):
    """Revocation of a record key of any department."""

    action: Literal["revoke-key"]
    key: Hex32


class ChangeSettingJson(Model):
    """Change of a setting of the consortium."""

    action: Literal["change-setting"]
    name: Name
    value: int = Field(ge=0, lt=2**63)


class AdoptDocumentJson(Model):
    """Adoption of the last document of this kind that a department published."""

    action: Literal["adopt-document"]
    kind: Literal["calendar", "vocabulary"]
    publisher: Name
    document: Hex32


class RaiseRulesJson(Model):
    """Decision that later rules come into force. number: one more than the setting `rules`.

    calls_off: decide that these rules, which wait, do not come into force.
    """

    action: Literal["raise-rules"]
    number: int = Field(ge=1, lt=2**32)
    calls_off: bool = False


class PortalJson(Model):
    """A department's portal. client_id: its name at the issuer."""

    department: Name
    client_id: str = Field(min_length=1, max_length=200)


class JwkSetJson(Model):
    """A set of public keys (RFC 7517), as the issuer's `jwks_uri` answers."""

    keys: list[dict[str, Any]] = Field(min_length=1, max_length=64)


class IssuerJson(Model):
    """A sign-in issuer.

    keys: for ES256, EdDSA, PS256 or RS256; those for encryption are left out. person_claim: has the
    person's identifier. represented_claim, represented_until_claim: have the identifier of the
    person whom she represents, and until when she does, in seconds since 1970.
    """

    url: str = Field(max_length=200, pattern="^https://[!-~]+$", examples=["https://id.example"])
    keys: JwkSetJson
    person_claim: str = Field(default="sub", min_length=1, max_length=100)
    represented_claim: str = Field(default="", max_length=100)
    represented_until_claim: str = Field(default="", max_length=100)
    portals: list[PortalJson] = Field(min_length=1, max_length=PORTALS_MAX)


class NameIssuerJson(Model):
    """Naming of an issuer that signs people in, or replacement of the one with its address."""

    action: Literal["name-issuer"]
    issuer: IssuerJson


class EndIssuerJson(Model):
    """End of an issuer that signs people in."""

    action: Literal["end-issuer"]
    url: str = Field(max_length=200)


ActionWanted = Annotated[
    AdmitDepartmentJson
    | SuspendDepartmentJson
    | ResumeDepartmentJson
    | RetireDepartmentJson
    | AdmitNodeJson
    | RetireNodeJson
    | ReplaceNodeJson
    | ChangeVotersJson
    | RevokeKeyJson
    | ChangeSettingJson
    | AdoptDocumentJson
    | RaiseRulesJson
    | NameIssuerJson
    | EndIssuerJson,
    Field(discriminator="action"),
]


class ProposalBody(Model):
    """A proposal to make, with its reason. It is also this department's approval."""

    action: ActionWanted
    reason: Reason


class VoteBody(Model):
    """This department's ballot on a proposal."""

    approves: bool


class RecordKeyBody(Model):
    """A record key of this department. signature: by that key itself, in hexadecimal."""

    key: Hex32
    holder: str = Field(min_length=1, max_length=200)
    signature: Hex64


class AddKeyBody(RecordKeyBody):
    """A record key to add to this department.

    host: the department whose node has it and serves this one with it; null if this one keeps it.
    """

    host: Name | None = None


class KeyRecoveryBody(RecordKeyBody):
    """A record key that replaces all others of a department, whose keys are lost or stolen.

    signed_ms: Unix time of the signatures. recovery_signature: by the department's recovery key, in
    hexadecimal.
    """

    department: Name
    signed_ms: int = Field(ge=0, lt=2**63)
    recovery_signature: Hex64


class BallotView(BaseModel):
    """A department's newest ballot. counts: whether the department is active now."""

    department: str
    approves: bool
    counts: bool


class ProposalView(BaseModel):
    """A proposal as the ledger has it.

    status: open, expired, decided, rejected or withdrawn. needed: approvals that decide it.
    departments: number of departments that are active now.
    """

    proposal_id: Hex32
    proposer: str
    action: dict[str, Any]
    reason: str
    status: str
    opened_height: int
    decided_height: int
    expires_ms: int
    ballots: list[BallotView]
    approvals: int
    rejections: int
    needed: int
    departments: int


class ProposalPage(BaseModel):
    """A page. next: the cursor of the next one, null at the end."""

    items: list[ProposalView]
    next: str | None


class NodeView(BaseModel):
    """A node. role: voter, joining (votes once the change is complete), leaving or learner.

    rules: the newest rules that its software knows.
    """

    node_id: Hex32
    rpc_address: str
    role: str
    since_height: int
    rules: int


class HostView(BaseModel):
    """The host of a department. key: the department's record key in the host's hands."""

    department: str
    key: Hex32


class MemberView(BaseModel):
    """A department of the consortium. status: active, suspended or retired.

    recovery_key: adds a record key when all are lost; null if it has none. host: the department
    whose node serves this one; null if its own nodes do.
    """

    department: str
    title: str
    status: str
    nodes: list[NodeView]
    record_keys: list[Hex32]
    recovery_key: Hex32 | None
    host: HostView | None


class NextRulesView(BaseModel):
    """Rules that are decided and not in force yet. earliest_ms: the end of the notice period.

    They also wait until enough voters for a certificate know them.
    """

    number: int
    earliest_ms: int


class Consortium(BaseModel):
    """The members and settings of the consortium. The setting `rules` is the number in force.

    voters, incoming: the sets in force; the second is empty unless a change is joint.
    target_voters: the set that was decided. issuers: as proposals name them.
    """

    ledger_id: Hex32
    title: str
    fingerprint: str
    departments: list[MemberView]
    voters: list[Hex32]
    incoming: list[Hex32]
    target_voters: list[Hex32]
    settings: dict[str, int]
    next_rules: NextRulesView | None
    issuers: list[IssuerJson]
