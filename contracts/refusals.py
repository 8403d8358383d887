"""The refusal codes of records, with their meanings.

Every node refuses the same record with the same code. A refused record never enters the ledger.
Codes are stable. Their texts are for people and may change.
"""

import unicodedata
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from contracts.catalogue import QueryRefused


@dataclass(frozen=True, slots=True)
class Explanation:
    """The meaning of a code, and advice on what to do."""

    meaning: str
    remedy: str


@dataclass(frozen=True, slots=True)
class Refusal:
    """The reason why a record is refused. detail: the particular case, for people."""

    code: str
    detail: str

    def __post_init__(self) -> None:
        assert self.code in REFUSALS, f"{self.code} is not in the table of refusals"


def moment(time_ms: int) -> str:
    """Return a time as people read it, such as 2027-01-31 09:30:00 UTC.

    time_ms: Unix time in milliseconds. After the year 9999, returns the number.
    """
    try:
        at = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=time_ms)
    except OverflowError:
        return f"{time_ms} ms"
    return f"{at:%Y-%m-%d %H:%M:%S} UTC"


def visible(text: str, *, kept: str = "") -> str:
    """Escape control and format characters, which could hide or reverse the text beside them.

    Characters that join or separate letters stay, because many languages need them. kept: further
    ones that stay.
    """
    return "".join(
        each.encode("unicode_escape").decode("ascii")
        if unicodedata.category(each) in ("Cc", "Cf") and each not in "\u200c\u200d" + kept
        else each
        for each in text
    )


_RESEND = "Build the record again and sign it again."

REFUSALS: dict[str, Explanation] = {
    "malformed-record": Explanation("The bytes are not a record in canonical form.", _RESEND),
    "wrong-ledger": Explanation(
        "The record names another ledger.", "Check which genesis file the signer uses."
    ),
    "unknown-department": Explanation(
        "No such department is a member.", "Check the department's short name."
    ),
    "department-suspended": Explanation(
        "The department is suspended. It may still end grants and settle earlier exchanges, but "
        "not request or provide data.",
        "Ask the other departments to resume it: `concordat consortium status`.",
    ),
    "department-retired": Explanation(
        "The department left the consortium for good.",
        "Join again under another name. If it was to approve grants, ask the publisher to name "
        "another co-approver.",
    ),
    "unknown-key": Explanation(
        "The ledger gives the department no such key for records.",
        "Sign with an enrolled record key.",
    ),
    "not-yet-valid": Explanation(
        "The record was created in the future, by the ledger's time.",
        "Set the signer's clock; then sign again.",
    ),
    "expired": Explanation(
        "The time within which the record was valid is over.",
        "Set the signer's clock. Then build the record again, dated no earlier than the newest "
        "block, and sign it.",
    ),
    "window-too-long": Explanation(
        "The record would be valid for longer than the consortium allows, or for no time at all.",
        "Choose valid_until within the setting record-window-ms.",
    ),
    "replayed": Explanation(
        "A record with this key and nonce is in the ledger.",
        "Nothing: the first one counts. For another record, draw another nonce.",
    ),
    "bad-signature": Explanation("The signature is not the key's over this header.", _RESEND),
    "attachment-mismatch": Explanation(
        "The attachment is missing, unexpected, or not the one that the header announces.", _RESEND
    ),
    "unknown-kind": Explanation(
        "No contract in force knows this kind of record.",
        "See docs/reference/format-fields.md for the kinds.",
    ),
    "malformed-body": Explanation(
        "The body is not in the canonical form of this kind of record.", _RESEND
    ),
    "quota-exceeded": Explanation(
        "The department has more records in this block than its quota.", "Try again a moment later."
    ),
    "internal-error": Explanation(
        "A contract failed on this record.", "Report the record to the makers of Concordat."
    ),
    "department-exists": Explanation(
        "A department of this name is or was a member.",
        "For a member's new node propose `replace-node` or `admit-node` with the same file; for a "
        "new department choose another short name.",
    ),
    "last-department": Explanation(
        "It is the only department in force.", "Resume or admit another one first."
    ),
    "invalid-enrolment": Explanation(
        "The enrolment is for another ledger or purpose, or one of its keys did not sign it.",
        "Take the file from the new node's folder, and compare its fingerprint by telephone. A new "
        "department makes it with `concordat-node init` and `--join`.",
    ),
    "key-in-use": Explanation(
        "A key is or was enrolled already.",
        "If `concordat consortium status` shows it for your department, it counts: go on. If not, "
        "make a new key.",
    ),
    "last-key": Explanation(
        "It is the department's only record key in force.", "Add another record key first."
    ),
    "hosts-key": Explanation(
        "The department's host has this key. It casts no ballots, changes no keys or nodes, and "
        "counts only while the host is active.",
        "Sign with a record key that the department keeps itself. It can also name another host.",
    ),
    "unknown-node": Explanation(
        "No such node is in force.", "See the nodes: `concordat consortium status`."
    ),
    "not-a-voter": Explanation(
        "The node is not among the voters that were decided.",
        "See the voters: `concordat consortium status`.",
    ),
    "invalid-voters": Explanation(
        "The voters would be fewer or more than allowed, or are not sorted.",
        "Let the new node vote (--votes), name others, or first change voters-min or voters-max.",
    ),
    "voter-change-open": Explanation(
        "A change of the voters is under way.", "Try again when it is over, in a moment."
    ),
    "invalid-setting": Explanation(
        "There is no such setting, genesis fixed it, or it cannot have this value.",
        "See docs/reference/format-fields.md for the settings and their bounds.",
    ),
    "limit-reached": Explanation(
        "There are as many of them as a consortium or department may have.",
        "Retire or revoke one first.",
    ),
    "recovery-superseded": Explanation(
        "This recovery of the department, or one that was signed later, is in force.",
        "Nothing, if that is as you want it. If not, sign another one with `concordat-node "
        "record-key new` and --recover.",
    ),
    "nothing-to-change": Explanation("It is so already.", "Nothing: it is as you want it."),
    "unknown-proposal": Explanation(
        "There is no such proposal.", "Check the proposal's id: `concordat consortium status`."
    ),
    "proposal-closed": Explanation(
        "The proposal takes no ballots any more.",
        "See what became of it; if it is still wanted, propose it again.",
    ),
    "already-voted": Explanation(
        "The department has cast this very ballot, or a later one.", "Nothing: the last one counts."
    ),
    "not-the-proposer": Explanation(
        "Only the department that proposed it may take it back.", "Vote against it instead."
    ),
    "too-many-proposals": Explanation(
        "The department has as many open proposals as it may have.",
        "Withdraw one, or wait until one is decided.",
    ),
    "dataset-exists": Explanation(
        "The department already published a dataset of this name.",
        "Change the dataset, or choose another name.",
    ),
    "invalid-document": Explanation(
        "The document contradicts itself, or is of another kind.",
        "Correct what the detail names.",
    ),
    "unknown-document": Explanation(
        "The department put forward no such document, or has replaced it.",
        "Publish it again, or propose the newer one.",
    ),
    "invalid-issuer": Explanation(
        "A key of the sign-in issuer is damaged, or its description contradicts itself.",
        "Take the keys from the address that the issuer names as `jwks_uri`.",
    ),
    "unknown-issuer": Explanation(
        "No sign-in issuer in force has this address.",
        "Compare it with `issuers` in GET /v1/consortium.",
    ),
    "unknown-dataset": Explanation(
        "There is no such dataset.", "List the catalogue: `concordat dataset list`."
    ),
    "dataset-withdrawn": Explanation(
        "The publisher withdrew the dataset.", "Ask the publisher what replaces it."
    ),
    "invalid-dataset": Explanation(
        "The description contradicts itself or the rules of the catalogue.",
        "Correct the description named in the detail.",
    ),
    "incompatible-change": Explanation(
        "The change would remove a field or alter its type, which grants rely on.",
        "Withdraw the dataset and publish another one.",
    ),
    "not-onward": Explanation(
        "The grant under which the data was received does not allow sharing it onward.",
        "Ask its provider for a version of the grant that does.",
    ),
    "not-shared": Explanation(
        "The dataset's sharing class allows no grants.", "Ask the publisher to change the class."
    ),
    "own-dataset": Explanation(
        "A department needs no grant for its own data.", "Read it directly."
    ),
    "own-approval": Explanation(
        "No department approves or reviews its own access, that of its host or guest, or that of a "
        "department with the same host.",
        "Let another department review it, or ask the publisher to name another co-approver.",
    ),
    "unknown-purpose": Explanation(
        "The purpose is no term of the vocabulary in force.",
        "Choose a term: GET /v1/vocabulary lists them.",
    ),
    "unknown-legal-basis": Explanation(
        "The legal basis is no term of the vocabulary in force.",
        "Choose a term: GET /v1/vocabulary lists them.",
    ),
    "invalid-limits": Explanation(
        "The limits contradict themselves, or the dataset has nothing to which they apply.",
        "Correct the limit named in the detail.",
    ),
    "unknown-field": Explanation(
        "A field is not in the dataset, or is named twice.",
        "See the dataset's fields: `concordat dataset show`.",
    ),
    "beyond-request": Explanation(
        "An approval allows something that its consumer has not requested.",
        "Approve fewer fields, or tighter limits: `concordat grant show` has the request.",
    ),
    "nothing-left": Explanation(
        "The approvals have nothing in common.",
        "Approve more of the request, or refuse it; `concordat grant show` has what the other "
        "departments approved.",
    ),
    "invalid-validity": Explanation(
        "The validity ends before it starts, is over, or is longer than allowed. Or a renewal "
        "starts later than now.",
        "Request it again with other times. Without any, it begins now and lasts 365 days. A "
        "renewal begins when it is approved.",
    ),
    "unknown-grant": Explanation(
        "There is no such grant.", "Check the grant's id: `concordat grant list`."
    ),
    "not-the-provider": Explanation(
        "Only the dataset's publisher may do this, or a department that it names as co-approver.",
        "Ask the provider.",
    ),
    "not-the-consumer": Explanation("Only the grant's consumer may do this.", "Ask the consumer."),
    "already-decided": Explanation(
        "The grant is no longer in the state that this needs.",
        "See where it stands: `concordat grant show`.",
    ),
    "other-version": Explanation(
        "Another version of the grant is in force, or waits for a decision, than the one named.",
        "See its versions: `concordat grant show`.",
    ),
    "already-pending": Explanation(
        "A version of the grant waits for its decision.",
        "Wait for the decision, or retract that version first.",
    ),
    "other-dataset": Explanation(
        "The new version names another dataset, and a grant keeps its dataset.",
        "Request another grant for the other dataset.",
    ),
    "other-disclosure": Explanation(
        "The new version names another disclosure, and a grant keeps its disclosure.",
        "Name the grant's, or request another grant. Deciders move the end of a deferral.",
    ),
    "invalid-disclosure": Explanation(
        "The dataset names no persons, or the deferral ends too early or too late.",
        "Name another end: the setting deferral-max-ms has the limit.",
    ),
    "not-deferred": Explanation(
        "The persons whom the data is about see the grant's exchanges already.",
        "Nothing: what they have seen cannot be deferred any more.",
    ),
    "other-policy": Explanation(
        "The decision cites another policy than the one in force, or there is none.",
        "Nothing: the request waits for a steward, or for the policy in force.",
    ),
    "not-the-suspender": Explanation(
        "Only other departments suspended the grant.", "Ask each department that did."
    ),
    "no-emergency": Explanation(
        "The grant did not begin as an emergency.", "Use the records of ordinary grants."
    ),
    "emergency-too-wide": Explanation(
        "The request is wider or longer than an emergency grant may be.",
        "Narrow what the detail names, or request an ordinary grant.",
    ),
    "emergency-lapsed": Explanation(
        "Nobody confirmed the emergency in time.", "Declare it again, if it still is one."
    ),
    "review-missing": Explanation(
        "An emergency was not reviewed in time.",
        "Ask any other department to review it: `concordat emergency review`.",
    ),
    "unknown-question": Explanation(
        "There is no such question.", "Check the question's id: `GET /v1/questions` lists them."
    ),
    "not-asked": Explanation(
        "Another department was asked.", "Let the department that the question names answer it."
    ),
    "already-answered": Explanation(
        "The question has its answer.", "To say more, ask a question of your own about it."
    ),
    "grant-not-active": Explanation(
        "The grant is not approved.", "Wait for the provider's decision."
    ),
    "grant-suspended": Explanation(
        "The grant is suspended.", "Ask each department that suspended it."
    ),
    "grant-revoked": Explanation("The grant was revoked.", "Request another grant."),
    "grant-withdrawn": Explanation("The consumer withdrew the grant.", "Request another grant."),
    "grant-not-started": Explanation(
        "The grant's validity has not begun.", "Try again when it has."
    ),
    "grant-expired": Explanation(
        "The grant's validity is over.", "Ask for a renewal of the grant: `concordat grant amend`."
    ),
    "outside-hours": Explanation(
        "The grant allows no exchange at this time of the day.",
        "Try again within the hours of the grant.",
    ),
    "origin-ended": Explanation(
        "The data was derived under a grant that no longer stands.",
        "Ask the publisher to renew the grant from which the dataset is derived.",
    ),
    "legal-basis-mismatch": Explanation(
        "The exchange states another legal basis than its grant.",
        "State the grant's legal basis.",
    ),
    "purpose-mismatch": Explanation(
        "The exchange states another purpose than its grant.",
        "State the grant's purpose, or request a grant for the other one.",
    ),
    "exchanges-exhausted": Explanation(
        "The grant's limit of exchanges is reached.",
        "Ask for a renewal of the grant: `concordat grant amend`.",
    ),
    "rows-exhausted": Explanation(
        "The grant's limit of rows would be exceeded; an exchange counts 10 at least.",
        "Narrow the query, or ask for a version with a higher limit.",
    ),
    "bytes-exhausted": Explanation(
        "The grant's limit of bytes would be exceeded; an exchange counts 10,000 at least.",
        "Narrow the query, or ask for a version with a higher limit.",
    ),
    "rate-exceeded": Explanation(
        "The grant's rate of exchanges is reached.", "Try again in the next window."
    ),
    "invalid-lines": Explanation(
        "The lines name a grant twice, or do not add up to what is attached.", _RESEND
    ),
    "more-than-received": Explanation(
        "The record acknowledges or voids more than the receipts say.",
        "Compare with the receipts of the grant: GET /v1/grants/{grant_id}/receipts.",
    ),
    "no-subjects-key": Explanation(
        "The dataset names persons, and its provider has recorded no key for their tags.",
        "Let the provider's node make the receipts: it records the key before the first one.",
    ),
    "other-epoch": Explanation(
        "Another key for the tags of the grant's data subjects is in force than the one named.",
        "Ask again: the provider's node takes the newest key.",
    ),
    "epochs-exhausted": Explanation(
        "The key for the tags of the grant's data subjects was replaced too often.",
        "Ask for another grant, and find out why the provider's nodes lose their vaults.",
    ),
    "invalid-key": Explanation(
        "The key for the tags of data subjects is no point of the curve that keys may be.",
        "Use the key that the provider's node draws.",
    ),
    "invalid-index": Explanation(
        "The index of uses ends at no multiple of index-every-ms, in the future, too long ago, or "
        "not after the one before.",
        "Nothing: the provider's node publishes the next one in time.",
    ),
    "unknown-index": Explanation(
        "The provider has no index of uses up to this moment.",
        "Name the moment of one that is on the ledger.",
    ),
    "own-index": Explanation(
        "A department cannot count its own index of uses again, nor can one with the same host.",
        "Let another department count it.",
    ),
    "no-own-node": Explanation(
        "The department has no node that could count an index of uses.",
        "Let a department with a node count it.",
    ),
    "already-counted": Explanation(
        "The department has counted this index of uses.", "Nothing: its first count stands."
    ),
    "carried-elsewhere": Explanation(
        "The publisher hands this dataset over by an exchange of its own, not between nodes.",
        "Ask the publisher for the data there. Its receipts come in bulk.",
    ),
    "not-granted-field": Explanation(
        "The exchange asks for a field that its grant does not name.",
        "Ask for granted fields only.",
    ),
    "subjects-not-named": Explanation(
        "The grant wants every query to name its data subjects.",
        "Name them: a condition = or in on the field that identifies the subject.",
    ),
    "subjects-exhausted": Explanation(
        "The grant's limit of distinct data subjects would be exceeded.",
        "Ask for a version of the grant with a higher limit.",
    ),
    "query-refused": Explanation(
        "The query names an unknown field or operator, has a wrong type, asks for a field twice, "
        "is longer than 65,536 bytes, or matches more rows or bytes than the provider serves at "
        "once.",
        QueryRefused.remedy,
    ),
}
"""All codes. A provider uses the last four in denials; contracts use the others."""
