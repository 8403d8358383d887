"""Schemas of the consortium routes: actions, proposals and members."""

from typing import Annotated, Any, Literal

from pydantic import BaseModel, Field

from contracts.issuers import ACR_PATTERN, ACR_VALUES_MAX, DEFAULT_SCOPE, SCOPE_PATTERN
from ledger.genesis import GENESIS_FILE_BYTES_MAX, PATTERNS_MAX
from node.web.handlers.schemas.sharing import (
    Hex32,
    Hex64,
    Name,
    Reason,
    RequestModel,
    TitlesByLanguage,
)

FileText = Annotated[str, Field(max_length=GENESIS_FILE_BYTES_MAX)]


class EnrolmentJson(RequestModel):
    """The content of an enrolment file created by `concordat-node init`."""

    concordat: Literal["enrolment/1"]
    fingerprint: FileText
    enrolment: FileText
    signatures: list[FileText] = Field(max_length=64)


class AdmitDepartmentJson(RequestModel):
    """Admits a new department, with the nodes and keys in its enrolment."""

    action: Literal["admit-department"]
    enrolment: EnrolmentJson


class SuspendDepartmentJson(RequestModel):
    """Suspends a department, which may then no longer vote, request, release or receive data.

    Attributes:
        keep_access_log: It goes on serving My data, as after a merger. Otherwise it gets no
            resident's ID token. Suspend it again to change this.
    """

    action: Literal["suspend-department"]
    department: Name
    keep_access_log: bool = False


class ResumeDepartmentJson(RequestModel):
    """Lifts a department's suspension."""

    action: Literal["resume-department"]
    department: Name


class RetireDepartmentJson(RequestModel):
    """Permanently removes a department and its nodes.

    Attributes:
        abandon_evidence: Required while it holds evidence whose retention has not ended.
    """

    action: Literal["retire-department"]
    department: Name
    abandon_evidence: bool = False


class RenameDepartmentJson(RequestModel):
    """Changes a department's title. Its ID stays.

    Attributes:
        translations: The new title by language tag. They replace all earlier ones.
    """

    action: Literal["rename-department"]
    department: Name
    title: str = Field(min_length=1, max_length=200)
    translations: TitlesByLanguage = {}


class AdmitNodeJson(RequestModel):
    """Admits an additional node of a member, as a learner."""

    action: Literal["admit-node"]
    enrolment: EnrolmentJson


class RetireNodeJson(RequestModel):
    """Permanently removes a node."""

    action: Literal["retire-node"]
    node_id: Hex32


class ReplaceNodeJson(RequestModel):
    """Replaces a node with another of the same department. `votes` makes the new node a voter."""

    action: Literal["replace-node"]
    node_id: Hex32
    enrolment: EnrolmentJson
    votes: bool = False


class ChangeVotersJson(RequestModel):
    """Changes the set of voters.

    Attributes:
        joining: Learners that become voters.
        leaving: Voters that become learners.
    """

    action: Literal["change-voters"]
    joining: list[Hex32] = Field(default_factory=list, max_length=64)
    leaving: list[Hex32] = Field(default_factory=list, max_length=64)


class RevokeKeyJson(RequestModel):
    """Revokes a record key of any department."""

    action: Literal["revoke-key"]
    key: Hex32


class ChangeSettingJson(RequestModel):
    """Changes a consortium setting."""

    action: Literal["change-setting"]
    name: Name
    value: int = Field(ge=0, lt=2**63)


class AdoptDocumentJson(RequestModel):
    """Adopts the latest document of this kind that a department has published."""

    action: Literal["adopt-document"]
    kind: Literal["calendar", "vocabulary"]
    publisher: Name
    document: Hex32


class UpgradeRulesJson(RequestModel):
    """Upgrades the ledger to the next rules version.

    Attributes:
        number: The setting `rules` plus one.
        cancel: Cancel the pending upgrade to this version instead.
    """

    action: Literal["upgrade-rules"]
    number: int = Field(ge=1, lt=2**32)
    cancel: bool = False


class IssuerJson(RequestModel):
    """An issuer of ID tokens.

    Attributes:
        url: The `iss` claim of its tokens. Nodes discover its signing keys from this URL.
        person_claim: The claim with the person's resident number.
        represented_claim: The claim with the number of a person whom the user represents.
        represented_until_claim: The claim with the end of that representation, in Unix seconds.
        client_id: The portal's OpenID Connect client ID at the issuer.
        scope: The scopes that the portal requests, separated by spaces. It must include `openid`.
        spelling: How the claims write the number, such as `EE###########`, if not officially.
        acr_values: The accepted values of the `acr` claim (levels of assurance), weakest first.
            Under rules 2, a proposal has these or `provider_enforces_level`.
        provider_enforces_level: The issuer itself allows only sign-ins that are strong enough, so
            nodes do not check `acr`. Needs rules 2.
        iat_is_auth_time: The issuer has neither sessions nor refresh tokens, so `iat` is the time
            of the sign-in if a token has no `auth_time`. Needs rules 2.
    """

    url: str = Field(max_length=200, pattern="^https://[!-~]+$", examples=["https://id.example"])
    person_claim: str = Field(min_length=1, max_length=100)
    represented_claim: str = Field(default="", max_length=100)
    represented_until_claim: str = Field(default="", max_length=100)
    client_id: str = Field(min_length=1, max_length=200)
    scope: str = Field(default=DEFAULT_SCOPE, max_length=500, pattern=f"^{SCOPE_PATTERN}$")
    spelling: str = Field(default="", max_length=100)
    acr_values: list[Annotated[str, Field(pattern=f"^{ACR_PATTERN}$")]] = Field(
        default=[],
        max_length=ACR_VALUES_MAX,
        strict=False,  # a response is built from the ledger's tuple
    )
    provider_enforces_level: bool = False
    iat_is_auth_time: bool = False


class AddIssuerJson(RequestModel):
    """Adds an issuer of ID tokens, or updates the one with the same URL.

    Changing the portal, a claim or the spelling ends the consents given through it.

    Attributes:
        portal: The portal's department. It can change only if there is no other issuer.
    """

    action: Literal["add-issuer"]
    portal: Name
    issuer: IssuerJson


class RemoveIssuerJson(RequestModel):
    """Removes an issuer of ID tokens, and permanently ends the consents given through it."""

    action: Literal["remove-issuer"]
    url: str = Field(max_length=200)


class RemoveCoApproverJson(RequestModel):
    """Removes `department` as a co-approver of a dataset. Its own approval is enough."""

    action: Literal["remove-co-approver"]
    publisher: Name
    dataset: Name
    department: Name


class ResidentNumberJson(RequestModel):
    """The number with which people sign in to My data.

    Attributes:
        title: What people call it.
        patterns: Regular expressions of fixed length, such as `[0-9]{9}`.
        translations: The title by language tag.
    """

    title: str = Field(min_length=1, max_length=200)
    patterns: list[Annotated[str, Field(min_length=1, max_length=200)]] = Field(
        min_length=1, max_length=PATTERNS_MAX
    )
    translations: TitlesByLanguage = {}


class SetResidentNumberJson(RequestModel):
    """Declares the resident number. Once a dataset uses it, patterns can only be added."""

    action: Literal["set-resident-number"]
    resident_number: ResidentNumberJson


ActionJson = Annotated[
    AdmitDepartmentJson
    | SuspendDepartmentJson
    | ResumeDepartmentJson
    | RetireDepartmentJson
    | RenameDepartmentJson
    | AdmitNodeJson
    | RetireNodeJson
    | ReplaceNodeJson
    | ChangeVotersJson
    | RevokeKeyJson
    | ChangeSettingJson
    | AdoptDocumentJson
    | UpgradeRulesJson
    | AddIssuerJson
    | RemoveIssuerJson
    | RemoveCoApproverJson
    | SetResidentNumberJson,
    Field(discriminator="action"),
]


class ProposalBody(RequestModel):
    """A new proposal and its reason. It also counts as this department's approval."""

    action: ActionJson
    reason: Reason


class VoteBody(RequestModel):
    """This department's ballot on a proposal."""

    approves: bool


class RecordKeyBody(RequestModel):
    """A record key of this department. `signature` is made with that key, in hexadecimal."""

    key: Hex32
    holder: str = Field(min_length=1, max_length=200)
    signature: Hex64


class AddKeyBody(RecordKeyBody):
    """A record key to add to this department.

    Attributes:
        host: The department whose node holds the key and uses it to host this department. Null if
            this department holds the key itself.
    """

    host: Name | None = None


class KeyRecoveryBody(RecordKeyBody):
    """A record key that replaces all lost or stolen keys of a department.

    Attributes:
        signed_ms: Unix time of the signatures.
        recovery_signature: Made with the department's recovery key, in hexadecimal.
    """

    department: Name
    signed_ms: int = Field(ge=0, lt=2**63)
    recovery_signature: Hex64


class BallotView(BaseModel):
    """A department's latest ballot. `counts` is true if the department is currently active."""

    department: str
    approves: bool
    counts: bool


class RetainedEvidenceView(BaseModel):
    """A department's evidence of accesses to personal data, other than visits to My data.

    Attributes:
        until_ms: Unix time at which its retention ends.
        has_legal_hold: Whether a legal hold keeps some of it beyond that time.
    """

    until_ms: int
    has_legal_hold: bool


class OwnerView(BaseModel):
    """The department of a node or a record key. `label` is the node's address, or the holder."""

    department: str
    label: str


class ProposalView(BaseModel):
    """A proposal on the ledger.

    Attributes:
        status: open, expired, decided, rejected or withdrawn.
        needed: Number of approvals required.
        departments: Number of currently active departments.
        ends_consents_of: URLs of the issuers whose consents would end permanently if the proposal
            were adopted now. Empty unless it is open.
        retained_evidence: The evidence that would be lost if an open `retire-department` were
            adopted now. Otherwise null.
        previous: The members of `action` with the values that it replaces: the current ones while
            it is open, those just before its adoption, or else those at the time of the proposal.
            `document` is the earlier document's content. Empty if it replaces nothing.
        document: The content of the calendar or vocabulary to adopt. Otherwise null.
        owners: Whose each node and record key is that the action names, by ID.
        closed_ms: Unix time at which it was decided, rejected or withdrawn, or at which it
            expired. Null while it is open, or while this node lacks that block.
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
    ends_consents_of: list[str]
    retained_evidence: RetainedEvidenceView | None
    previous: dict[str, Any]
    document: dict[str, Any] | None
    owners: dict[str, OwnerView]
    closed_ms: int | None


class ProposalPage(BaseModel):
    """A page of proposals. `next` is the cursor of the next page, or null on the last."""

    items: list[ProposalView]
    next: str | None


class NodeView(BaseModel):
    """A node of a member.

    Attributes:
        role: voter, joining (a voter once the change completes), leaving or learner.
        rules: The latest rules version that its software supports.
    """

    node_id: Hex32
    rpc_address: str
    role: str
    since_height: int
    rules: int


class HostView(BaseModel):
    """A department's host. `key` is the hosted department's record key, which the host holds."""

    department: str
    key: Hex32


class MemberView(BaseModel):
    """A department in the consortium.

    Attributes:
        status: active, suspended or retired.
        keeps_access_log: Whether it is suspended, but goes on serving My data.
        recovery_key: Can add a record key when all are lost. Null if there is none.
        host: The department that hosts this one. Null if it runs its own nodes.
    """

    department: str
    title: str
    translations: dict[str, str]
    status: str
    keeps_access_log: bool
    nodes: list[NodeView]
    record_keys: list[Hex32]
    recovery_key: Hex32 | None
    host: HostView | None


class NextRulesView(BaseModel):
    """A rules upgrade that is approved but not yet in force.

    It takes effect after `earliest_ms`, the end of the notice period, once enough voters for a
    certificate support it.
    """

    number: int
    earliest_ms: int


class Consortium(BaseModel):
    """The consortium's members and settings. The setting `rules` is the current rules version.

    Attributes:
        voters: The current voters.
        incoming: The second voter set during joint consensus, otherwise empty.
        target_voters: The voter set that was approved.
        resident_number: Null until the consortium has declared it.
        portal: The department at which data subjects sign in, if there is one.
        issuers: In the same format as in proposals.
        time_ms: The newest block's Unix time. A client that signs its own records dates them no
            earlier than this.
    """

    ledger_id: Hex32
    title: str
    translations: dict[str, str]
    fingerprint: str
    departments: list[MemberView]
    voters: list[Hex32]
    incoming: list[Hex32]
    target_voters: list[Hex32]
    settings: dict[str, int]
    next_rules: NextRulesView | None
    resident_number: ResidentNumberJson | None
    portal: str | None
    issuers: list[IssuerJson]
    time_ms: int
