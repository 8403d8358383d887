"""Refusal codes for records, with their meanings and remedies.

Every node refuses the same record with the same code, and a refused record never enters the ledger.
Codes are for programs. The messages are for humans and may change.

Each code has the class that applies when it ends an exchange. A receipt that is malformed or dated
wrongly is a failure of the provider's node, and not a denial of the request.
"""

from dataclasses import dataclass

from contracts.catalogue import QueryRefused
from contracts.error_classes import Denied, ErrorCode, Failure, InvalidRequest


@dataclass(frozen=True, slots=True)
class Refusal:
    """The reason why a record is refused.

    Attributes:
        code: A key of `REFUSALS`.
        detail: A human-readable description of the specific case.
    """

    code: str
    detail: str

    def __post_init__(self) -> None:
        assert self.code in REFUSALS, f"{self.code} is not in the table of refusals"


_RESEND = "Rebuild the record and sign it again."

_RENEW = (
    "Ask for a renewal of the grant: `concordat grant amend`. An emergency cannot be renewed, so "
    "request a grant or declare another."
)

REFUSALS: dict[str, ErrorCode] = {
    "malformed-record": Failure("The record is malformed or not canonically encoded.", _RESEND),
    "wrong-ledger": Failure(
        "The record is for a different ledger.", "Check which genesis file the signer uses."
    ),
    "unknown-department": InvalidRequest(
        "The department is not a member of the consortium.", "Check the department's short name."
    ),
    "department-suspended": Denied(
        "The department is suspended. It may still end grants and settle earlier exchanges, but "
        "may not request or provide data.",
        "If it was merged, use its successor's datasets. Otherwise ask the other departments to "
        "resume it: `concordat consortium status`.",
    ),
    "department-retired": Denied(
        "The department has left the consortium permanently, and its datasets and grants have "
        "ended with it.",
        "Do not try again. Request the data from the department that took over its tasks. If it "
        "was a co-approver, ask the publisher to choose another one.",
    ),
    "unknown-key": Failure(
        "The key is not an active record key of the department.",
        "Sign with an enrolled record key.",
    ),
    "not-yet-valid": Failure(
        "The record's creation time is ahead of the ledger's time.",
        "Correct the signer's clock, then sign again.",
    ),
    "expired": Failure(
        "The record's validity window has passed.",
        "Correct the signer's clock. Then rebuild the record with a time no earlier than the "
        "latest block, and sign it.",
    ),
    "window-too-long": Failure(
        "The record's validity window is empty or longer than the consortium allows.",
        "Choose valid_until within the setting record-window-ms.",
    ),
    "replayed": Failure(
        "A record with this key and nonce is already on the ledger.",
        "No action is needed: the first record was accepted. Use a new nonce for a new record.",
    ),
    "bad-signature": Failure("The signature does not match the key and the header.", _RESEND),
    "attachment-mismatch": Failure(
        "The attachment is missing, unexpected, or does not match the header.", _RESEND
    ),
    "unknown-kind": Failure(
        "The record kind does not exist in the current rules version.",
        "See docs/reference/format-fields.md for the kinds.",
    ),
    "malformed-body": Failure(
        "The body is not a canonical encoding for this record kind under the current rules.",
        f"{_RESEND} If it needs later rules, wait until they are in force.",
    ),
    "quota-exceeded": Failure(
        "The department has exceeded its quota of records for this block.",
        "Try again shortly.",
        is_transient=True,
        ejects=None,
    ),
    "internal-error": Failure(
        "A contract failed on this record.", "Report the record to the Concordat maintainers."
    ),
    "department-exists": InvalidRequest(
        "A current or former member already has this name.",
        "To add a node to a member, propose `replace-node` or `admit-node` with the same file. "
        "For a new department, choose a different short name.",
    ),
    "last-department": InvalidRequest(
        "This is the only active department.", "Resume or admit another department first."
    ),
    "invalid-enrolment": InvalidRequest(
        "The enrolment is for a different ledger or purpose, or is not signed by all its keys.",
        "Use the file from the new node's directory, and verify its fingerprint by telephone. A "
        "new department creates it with `concordat-node init` and `--join`.",
    ),
    "key-in-use": InvalidRequest(
        "A key has already been enrolled.",
        "If `concordat consortium status` lists it for your department, it is valid and you can "
        "continue. Otherwise generate a new key.",
    ),
    "last-key": InvalidRequest(
        "This is the department's only active record key.", "Add another record key first."
    ),
    "host-key-not-allowed": Denied(
        "This key is held by the department's host. It cannot cast ballots or change keys or "
        "nodes, and is valid only while the host is active.",
        "Sign with a record key that the department holds itself. That key can also appoint a "
        "different host.",
    ),
    "unknown-node": InvalidRequest(
        "The node does not exist or is retired.", "List the nodes: `concordat consortium status`."
    ),
    "not-a-voter": InvalidRequest(
        "The node is not one of the target voters.",
        "List the voters: `concordat consortium status`.",
    ),
    "invalid-voters": InvalidRequest(
        "There would be too few or too many voters, or they are not sorted.",
        "Add a voter (`change-voters --join`, or --votes for a replacement), or first change the "
        "setting voters-min or voters-max.",
    ),
    "voter-change-in-progress": InvalidRequest(
        "A change of voters is in progress.", "Try again shortly, when it has finished."
    ),
    "invalid-setting": InvalidRequest(
        "The setting does not exist, is fixed by genesis, or cannot have this value.",
        "See docs/reference/settings.md for the settings and their bounds.",
    ),
    "limit-reached": Denied(
        "The consortium or department already has the maximum number of these.",
        "Retire or revoke one first.",
    ),
    "recovery-superseded": InvalidRequest(
        "This key recovery, or a more recent one, has already been applied.",
        "No action is needed if that is intended. Otherwise sign a new recovery with "
        "`concordat-node record-key new` and --recover.",
    ),
    "nothing-to-change": InvalidRequest(
        "The requested change is already in effect.", "No action is needed."
    ),
    "unknown-proposal": InvalidRequest(
        "There is no such proposal.", "Check the proposal's id: `concordat consortium status`."
    ),
    "proposal-closed": InvalidRequest(
        "The proposal no longer accepts ballots.",
        "Check its outcome, and propose it again if it is still needed.",
    ),
    "already-voted": InvalidRequest(
        "The department has already cast this ballot or a later one.",
        "No action is needed: the latest ballot counts.",
    ),
    "not-the-proposer": Denied(
        "Only the proposing department may withdraw a proposal.", "Vote against it instead."
    ),
    "too-many-proposals": Denied(
        "The department has reached its limit of open proposals.",
        "Withdraw one, or wait until one is decided.",
    ),
    "dataset-exists": InvalidRequest(
        "The department has already published a dataset with this name.",
        "Change the dataset, or choose another name.",
    ),
    "invalid-document": InvalidRequest(
        "The document is inconsistent or of the wrong kind.",
        "Correct the problem described in the detail.",
    ),
    "unknown-document": InvalidRequest(
        "The department has not published this document, or has replaced it.",
        "Publish it again, or propose the newer one.",
    ),
    "invalid-resident-number": InvalidRequest(
        "The declaration of the resident number is invalid, or changes one that is in use.",
        "Correct the patterns. Once a dataset has a resident field, patterns can only be added.",
    ),
    "no-resident-number": InvalidRequest(
        "The consortium has not declared the number with which people sign in.",
        "Propose it with `concordat consortium propose set-resident-number`, and repeat this after "
        "the vote.",
    ),
    "invalid-issuer": InvalidRequest(
        "The description of the sign-in issuer is incomplete or inconsistent, or its keys "
        "cannot be fetched.",
        "Correct the description. If the node needs a proxy or a private CA to reach the issuer, "
        "set it under [outgoing] in node.toml.",
    ),
    "portal-exists": InvalidRequest(
        "A consortium has one portal, and another department runs it with other issuers.",
        "Name that department. To move the portal, remove its other issuers first.",
    ),
    "unknown-issuer": InvalidRequest(
        "No trusted sign-in issuer has this URL or registration.",
        "Compare it with `issuers` in GET /v1/consortium.",
    ),
    "unknown-dataset": InvalidRequest(
        "There is no such dataset.", "List the catalogue: `concordat dataset list`."
    ),
    "dataset-withdrawn": Denied(
        "The publisher withdrew the dataset.", "Ask the publisher what replaces it."
    ),
    "invalid-dataset": InvalidRequest(
        "The description is inconsistent or violates the catalogue's rules.",
        "Correct the problem described in the detail.",
    ),
    "incompatible-change": InvalidRequest(
        "The change would remove or alter something that grants or access logs rely on.",
        "Leave that part as it is, or withdraw the dataset and publish another one.",
    ),
    "field-in-use": InvalidRequest(
        "A field cannot be removed while a grant names it or filters on it, even an expired one.",
        "Have each consumer amend or withdraw its grant, and approve those amendments. Or refuse "
        "the requests, and revoke the other grants. Then repeat the change.",
    ),
    "field-removed": InvalidRequest(
        "The name belongs to a removed field. Old receipts refer to it, so it is never used again.",
        "Give the field another name, and map that to the column with `columns` in node.toml.",
    ),
    "onward-not-allowed": Denied(
        "The grant under which the data was received does not allow onward sharing.",
        "Ask its provider for a version of the grant that does.",
    ),
    "co-approver-required": Denied(
        "A publisher cannot remove a co-approver from its dataset.",
        "Keep the co-approver in the list. To remove it, run `concordat consortium propose "
        "remove-co-approver`; the co-approver's own ballot, or enough others, decide that.",
    ),
    "not-shared": Denied(
        "The dataset's sharing class allows no grants.", "Ask the publisher to change the class."
    ),
    "own-dataset": InvalidRequest(
        "A department needs no grant for its own data.", "Read it directly."
    ),
    "self-approval": Denied(
        "A department cannot approve or review access for itself, its host, a department that it "
        "hosts, or a department with the same host.",
        "Have another department review it, or ask the publisher to choose another co-approver.",
    ),
    "unknown-purpose": InvalidRequest(
        "The purpose is not in the current vocabulary.",
        "Choose a term: GET /v1/vocabulary lists them.",
    ),
    "unknown-legal-basis": InvalidRequest(
        "The legal basis is not in the current vocabulary.",
        "Choose a term: GET /v1/vocabulary lists them.",
    ),
    "invalid-modes": InvalidRequest(
        "The access modes are malformed or contradict the limits or the dataset.",
        "List at least one of export, lookup and search. Drop either export or subjects_max. For a "
        "service, leave out the modes.",
    ),
    "consent-not-applicable": Denied(
        "Consent covers only lookups in a table, through the nodes, of fields about the person who "
        "gave it, without onward sharing, deferred disclosure or an emergency.",
        "Request a table without what `detail` names, or use a legal basis that a law provides, "
        "such as dpv:LegalObligation.",
    ),
    "consent-exists": InvalidRequest(
        "The consent id was already used.", "Request new terms, and have the person sign in again."
    ),
    "unknown-consent": Denied(
        "There is no such consent.", "List the person's consents, and use one of their ids."
    ),
    "consent-withdrawn": Denied(
        "The consent was already withdrawn, or its portal or issuer was deregistered.",
        "To consent again, start with new terms.",
    ),
    "not-the-portal": Denied(
        "Only the portal records a consent, and only that portal or the provider withdraws it.",
        "Use the department that is the `portal` in GET /v1/consortium.",
    ),
    "invalid-applications": InvalidRequest(
        "The applications of a grant are not sorted, or one is listed twice.",
        "Sort them, and list each one once.",
    ),
    "invalid-limits": InvalidRequest(
        "The limits are inconsistent or do not apply to this dataset.",
        "Correct the limit described in the detail.",
    ),
    "unknown-field": InvalidRequest(
        "A field is not in the dataset, or is listed twice.",
        "See the dataset's fields: `concordat dataset show`.",
    ),
    "invalid-row-filter": Denied(
        "The row filter does not fit the dataset, can match no row, or is too large.",
        "Use fields of a table that do not identify people, with values of their types: `concordat "
        "dataset show` lists them.",
    ),
    "exceeds-request": InvalidRequest(
        "The approval allows more than the consumer requested.",
        "Approve fewer fields or tighter limits. `concordat grant show` displays the request.",
    ),
    "approvals-disjoint": InvalidRequest(
        "The approvals have nothing in common.",
        "Approve more of the request, or refuse it. `concordat grant show` displays what the "
        "other departments approved.",
    ),
    "invalid-validity": InvalidRequest(
        "The validity period ends before it starts, has passed, or is too long, or a renewal "
        "starts in the future.",
        "Request it again with different times. By default it starts now and lasts 365 days. A "
        "renewal starts when it is approved.",
    ),
    "unknown-grant": Denied(
        "There is no such grant.", "Check the grant's id: `concordat grant list`."
    ),
    "not-the-provider": Denied(
        "Only the dataset's publisher or one of its co-approvers may do this.", "Ask the provider."
    ),
    "not-the-consumer": Denied("Only the grant's consumer may do this.", "Ask the consumer."),
    "already-decided": InvalidRequest(
        "The grant's current status does not allow this action.",
        "Check its status: `concordat grant show`.",
    ),
    "version-mismatch": Denied(
        "The specified version is not the grant's current or pending version.",
        "Check its versions: `concordat grant show`.",
    ),
    "already-pending": InvalidRequest(
        "A version of the grant is already awaiting a decision.",
        "Wait for the decision, or retract that version first.",
    ),
    "dataset-mismatch": InvalidRequest(
        "An amendment cannot change the grant's dataset.",
        "Request a separate grant for the other dataset.",
    ),
    "disclosure-mismatch": InvalidRequest(
        "An amendment cannot change the grant's disclosure mode.",
        "Keep the grant's disclosure mode, or request a new grant. Approvers can change the end "
        "of a deferral.",
    ),
    "invalid-disclosure": InvalidRequest(
        "The dataset has no subject field, or the deferral ends too early or too late.",
        "Choose an end time within the setting deferral-max-ms.",
    ),
    "not-deferred": InvalidRequest(
        "The grant's exchanges are already visible to data subjects.",
        "No action is possible: exchanges cannot be hidden once they have been disclosed.",
    ),
    "policy-mismatch": InvalidRequest(
        "The cited policy is not the dataset's current policy, or the dataset has none.",
        "No action is needed: a steward or the current policy will decide the request.",
    ),
    "steward-required": Denied(
        "A policy cannot approve the request, because a grant of this consumer on the dataset was "
        "revoked or suspended, or because it relies on consent and has a nested field.",
        "No action is needed: a steward will decide the request.",
    ),
    "not-the-suspender": Denied(
        "The grant was suspended by other departments, not by this one.",
        "Ask each of them to resume it.",
    ),
    "not-an-emergency": InvalidRequest(
        "The grant is not an emergency grant.", "Use the actions for ordinary grants."
    ),
    "emergency-too-broad": Denied(
        "The request exceeds the scope or duration allowed for an emergency grant.",
        "Narrow the request as described in the detail, or request an ordinary grant.",
    ),
    "emergency-expired": Denied(
        "The emergency was not confirmed in time.", "Declare it again if it is ongoing."
    ),
    "emergency-not-ended": InvalidRequest(
        "An emergency can be ruled justified only after it has ended.",
        "Wait until its grant expires, or have it withdrawn or revoked first.",
    ),
    "review-missing": Denied(
        "An emergency was not reviewed in time.",
        "Ask any other department to review it: `concordat emergency review`.",
    ),
    "invalid-write": Failure(
        "The write's operation, node or status does not match the service, the provider or the "
        "outcome.",
        "Compare the record with the service's description in the catalogue.",
    ),
    "write-exists": Denied(
        "A write with this id was already requested, and it is not safe to repeat.",
        "Get its outcome from `GET /v1/writes/{key}`. Use a new `Idempotency-Key` for a new write.",
    ),
    "write-not-open": Failure(
        "The write has no such request, or it already has an outcome.", "No action is needed."
    ),
    "grant-not-active": Denied("The grant is not approved.", "Wait for the provider's decision."),
    "grant-suspended": Denied(
        "The grant is suspended.", "Contact each department that suspended it."
    ),
    "grant-revoked": Denied("The grant was revoked.", "Request another grant."),
    "grant-withdrawn": Denied("The consumer withdrew the grant.", "Request another grant."),
    "grant-not-started": Denied(
        "The grant's validity period has not started.", "Try again once it has started."
    ),
    "grant-expired": Denied("The grant has expired.", _RENEW),
    "outside-hours": Denied(
        "The grant does not allow exchanges at this time of day.",
        "Try again during the grant's hours.",
    ),
    "origin-grant-invalid": Denied(
        "The data was derived under a grant that is no longer valid.",
        "Ask the publisher to renew the grant from which the dataset is derived.",
    ),
    "legal-basis-mismatch": Denied(
        "The legal basis is not that of the grant, which no amendment can change.",
        "Use the grant's legal basis, or request a new grant on the other legal basis.",
    ),
    "purpose-mismatch": Denied(
        "The purpose is not that of the grant, which no amendment can change.",
        "Use the grant's purpose, or request a new grant for the other purpose.",
    ),
    "exchanges-exhausted": Denied("The grant's quota of exchanges is used up.", _RENEW),
    "rows-exhausted": Denied(
        "The grant's row quota would be exceeded.",
        "Narrow the query, or ask for a version with a higher limit.",
    ),
    "bytes-exhausted": Denied(
        "The grant's byte quota would be exceeded.",
        "Narrow the query, or ask for a version with a higher limit.",
    ),
    "rate-exceeded": Denied(
        "The grant's rate limit has been reached.", "Try again in the next window."
    ),
    "invalid-lines": Failure(
        "The lines list a grant twice, or their counts do not match the attachment.", _RESEND
    ),
    "exceeds-receipts": Failure(
        "The record acknowledges or voids more exchanges than there are receipts.",
        "Compare with the receipts of the grant: GET /v1/grants/{grant_id}/receipts.",
    ),
    "no-subjects-key": Failure(
        "The dataset has a subject field, but the provider has not recorded a subject tag key.",
        "Let the provider's node create the receipts: it records the key before the first one.",
    ),
    "epoch-mismatch": Failure(
        "The specified epoch does not match the grant's current subject tag key.",
        "Retry the request: the provider's node will use the latest key.",
        is_transient=True,
        ejects=None,
    ),
    "epochs-exhausted": Failure(
        "The grant's subject tag key has been replaced too many times.",
        "Request a new grant, and investigate why the provider's nodes keep losing their vaults.",
    ),
    "invalid-key": Failure(
        "The subject tag key is not a valid curve point.",
        "Use the key that the provider's node generates.",
    ),
    "not-a-party": Denied(
        "Only the provider and the consumer of a grant decide about its retention.",
        "Ask one of these departments.",
    ),
    "legal-hold": Denied(
        "The grant is under a legal hold, so nothing expires.",
        "Wait until each department has released its hold.",
    ),
    "retention-not-due": InvalidRequest(
        "The retention of this period has not ended.",
        "No action is needed: the nodes expire each period when it is due.",
    ),
    "invalid-index": InvalidRequest(
        "The usage index's cutoff is not a multiple of index-interval-ms in local time, is in "
        "the future, is too old, or is not after the previous cutoff or the latest expiry. Or its "
        "period has no unexpired receipts, or needs no new index.",
        "No action is needed: the provider's node will publish the next index on schedule.",
    ),
    "unknown-index": InvalidRequest(
        "The provider has no usage index with this period and cutoff time.",
        "Specify the period and cutoff of an index that is on the ledger.",
    ),
    "self-recount": Denied(
        "A usage index cannot be recounted by its provider or by a department with the same host.",
        "Have another department recount it.",
    ),
    "no-own-node": InvalidRequest(
        "The department has no node of its own to recount a usage index.",
        "Have a department with its own node recount it.",
    ),
    "already-recounted": InvalidRequest(
        "The department has already recounted this usage index.",
        "No action is needed: the first recount is final.",
    ),
    "mode-not-granted": Denied(
        "The grant does not allow this kind of query: a lookup names its data subjects, a search "
        "has other conditions, and an export has none.",
        "Request the mode in an amendment, or change the query. A lookup uses = or in on a subject "
        "field, or on any field if the dataset has none.",
    ),
    "application-not-granted": Denied(
        "The grant does not name the application that requested the exchange.",
        "Use a grant that names it, or have a steward add it: "
        "concordat grant amend ID --add-application NAME.",
    ),
    "field-not-granted": Denied(
        "The exchange requests a field that the grant does not include.",
        "Request only granted fields and operations, or have the grant amended.",
    ),
    "consent-required": Denied(
        "A person whom the request names has not consented to the grant's current fields and "
        "purpose, or her consent was withdrawn or has ended.",
        "Send the person to `consent_url`, then send a new request.",
    ),
    "delivered-externally": Denied(
        "The publisher delivers this dataset through its own system, not through the nodes.",
        "Request the data from that system. The publisher reports the exchanges.",
    ),
    "subjects-exhausted": Denied(
        "The grant's quota of distinct data subjects would be exceeded.",
        "Ask for a version of the grant with a higher limit.",
    ),
    "query-refused": InvalidRequest(
        "The query is invalid, or it or its result is too large.",
        QueryRefused.remedy,
    ),
}
"""All refusal codes. Only providers use the last four, in denials. Contracts use the rest."""
