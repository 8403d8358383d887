"""Verification that the holder of corrected data left out none of its recipients.

`audit.proofs.verify` has already verified the statement's state values and its access log. This
module performs no I/O. `client/concordat_client/browser/notices.js` derives the same facts.

The access log may be from any index at or after the cutoff that the holder named. So the same root
is checked again when a deferral ends and that grant's accesses appear in the log.
"""

from collections.abc import Iterator
from typing import Any

from audit.notices import (
    CONFIRMATION,
    NOTICE,
    Notice,
    NoticeOpening,
    compute_notices_root,
    get_corrected_fields,
    get_notice_state,
    iter_accesses,
    list_recipients,
)
from audit.proofs.certified_view import CertifiedView, Description
from audit.proofs.format import InvalidProof, ListedNotice, NoticesStatement
from audit.usage_index import ACCESS_LOG
from contracts.exchanges import commitment
from contracts.grants import get_grant
from contracts.state import department_key, record_key_key, subject_request_key
from contracts.subject_requests import RequestContent, SubjectRequestState, get_subject_request
from ledger.codec import Decoder
from ledger.timestamps import format_time
from ledger.tree import hashes_of

_CONTENT = Decoder[RequestContent](RequestContent, what="request", bytes_max=128 * 1024)

_STATE_TEXTS = {
    "pending": "has no confirmation in this proof",
    "confirmed": "has confirmed",
    "key-revoked": "has confirmed with a key that has since been revoked",
    "retired": "has left the consortium, and has no confirmation in this proof",
}


def describe_notices(
    statement: NoticesStatement, certified: CertifiedView, log_facts: dict[str, Any]
) -> Description:
    """Verify the notices of a request, and return what they prove as sentences and JSON values.

    Args:
        log_facts: The facts of the statement's verified access log.

    Raises:
        LedgerError: A recipient is left out, a confirmation is forged, an index is too early, or
            the parts do not belong together.
    """
    request, content = _verify_request(statement, certified)
    holder, draft, notices = request.body.addressee, content.draft, request.notices
    if notices is None or notices.root != compute_notices_root(statement.leaves):
        raise InvalidProof("notices", f"{holder} has not recorded them")
    if notices.until_ms < (request.ended_ms or 0):
        raise InvalidProof("notices", f"{holder} named a usage index from before the correction")
    entry = next((each for each in statement.access_log.indexes if each.provider == holder), None)
    if entry is None or entry.log is None or entry.until_ms < notices.until_ms:
        raise InvalidProof("notices", "the access log ends before the index that they name")
    log, dataset = ACCESS_LOG.decode(entry.log), f"{holder}/{draft.dataset}"
    if content.identifiers and {*content.identifiers}.isdisjoint(log.identifiers):
        raise InvalidProof("notices", "the access log is that of another person")
    if len({each.notice for each in statement.notices}) < len(statement.notices):
        raise InvalidProof("notices", "a notice is listed twice")
    recipients = [
        _verify_notice(each, certified, request, content, statement.leaves)
        for each in statement.notices
    ]
    covered = (get_grant(certified, grant_id) for grant_id in log.grant_ids)
    grants = {x.grant_id: x for x in covered if x and x.request.dataset_name == dataset}
    for grant_id in list_recipients(grants.values(), iter_accesses(log), draft, notices.until_ms):
        if all(each["grant_id"] != grant_id.hex() for each in recipients):
            raise InvalidProof(
                "notices",
                f"{grants[grant_id].consumer} received the data under grant {grant_id.hex()}, but "
                "is left out",
                remedy=f"Ask the data protection officer of {holder} to notify that department.",
            )
    [index] = (each for each in log_facts["providers"] if each["provider"] == holder)
    is_whole = index["is_whole"] and not index["differing"] and not index["unopened"]
    facts = {
        "request_id": statement.request_id,
        "request_kind": request.body.kind,
        "holder": holder,
        "dataset": draft.dataset,
        "fields": list(get_corrected_fields(draft)),
        "identifiers": list(log.identifiers),
        "until_ms": notices.until_ms,
        "recipients": recipients,
        "is_whole": is_whole and {*content.identifiers} <= {*log.identifiers},
        "is_recounted": index["is_newest"] and bool(index["confirmed"]),
    }
    return tuple(_to_sentences(facts)), facts


def _verify_request(
    statement: NoticesStatement, certified: CertifiedView
) -> tuple[SubjectRequestState, RequestContent]:
    request_id = bytes.fromhex(statement.request_id)
    certified.verify_state(subject_request_key(request_id), statement.request)
    request = get_subject_request(certified, request_id)
    content = _CONTENT.decode(statement.content)
    if request is None or request.body.commitment not in (
        commitment(each, role="question", blinding=content.blinding, content=statement.content)
        for each in certified.ledger_ids
    ):
        raise InvalidProof("notices", "the ledger has no request with this content")
    return request, content


def _verify_notice(
    listed: ListedNotice,
    certified: CertifiedView,
    request: SubjectRequestState,
    content: RequestContent,
    leaves: bytes,
) -> dict[str, Any]:
    notice = NOTICE.decode(listed.notice)
    grant = certified.verify_grant(notice.grant_id, listed.grant)
    if (
        notice.notice_id not in hashes_of(leaves)
        or notice.request_id != request.request_id
        or grant.request.dataset_name != f"{request.body.addressee}/{content.draft.dataset}"
        or not _matches_request(notice, content)
    ):
        raise InvalidProof("notices", f"the notice to {grant.consumer} is not one of them")
    certified.verify_state(department_key(grant.consumer), listed.department)
    confirmation = None
    if listed.confirmation is not None:
        confirmation = CONFIRMATION.decode(listed.confirmation.content)
        certified.verify_state(record_key_key(confirmation.key), listed.confirmation.key)
    opening = NoticeOpening(notice, confirmation)
    return {
        "grant_id": notice.grant_id.hex(),
        "department": grant.consumer,
        "is_named": notice.subject is not None,
        "state": get_notice_state(certified, certified.ledger_ids, grant.consumer, opening),
        "confirmed_ms": None if confirmation is None else confirmation.confirmed_ms,
    }


def _matches_request(notice: Notice, content: RequestContent) -> bool:
    subject, fields = notice.subject, get_corrected_fields(content.draft)
    return subject is None or (
        subject.kind == content.draft.kind
        and {*subject.identifiers} <= {*content.identifiers}
        and (not fields or {*subject.fields} <= {*fields})
    )


def _to_sentences(facts: dict[str, Any]) -> Iterator[str]:
    yield (
        f"{facts['holder']} fulfilled a request for {facts['request_kind']} concerning "
        f"{', '.join(facts['fields']) or 'all fields'} of {facts['dataset']}, for the person with "
        f"ID number {facts['identifiers'][0]}."
    )
    until = format_time(facts["until_ms"])
    yield f"It recorded a notice for every recipient in the person's access log up to {until}."
    if not facts["is_whole"] or not facts["is_recounted"]:
        yield "That log is not proven to be complete."
    for each in facts["recipients"]:
        unnamed = "" if each["is_named"] else " Its notice does not name the person."
        yield f"{each['department']} {_STATE_TEXTS[each['state']]}.{unnamed}"
    yield "Onward copies, expired receipts and grants that are still deferred are not covered."
