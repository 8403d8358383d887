"""Verification that the holder of corrected data left out none of its recipients.

This module performs no I/O. `client/concordat_client/browser/notices.js` derives the same facts.

The access log must cover each of the holder's retained periods up to the cutoff that it named, and
may be from later indexes. So the same root is checked again when a deferral ends and that grant's
accesses appear in the log.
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
from audit.proofs.access_log import Logs, verify_access_log
from audit.proofs.certified_view import CertifiedView, Description
from audit.proofs.format import InvalidProof, ListedNotice, NoticesStatement
from audit.usage_index import VerifiableAccessLog
from contracts.exchanges import commitment
from contracts.grants import get_grant
from contracts.periods import Period, get_provider_periods
from contracts.state import View, department_key, record_key_key, subject_request_key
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


def describe_notices(statement: NoticesStatement, certified: CertifiedView) -> Description:
    """Verify the notices of a request, and return what they prove as sentences and JSON values.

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
    supplied, log_facts = verify_access_log(statement.access_log, certified, draft.dataset)
    logs = {}
    if any(each.provider == holder for each in statement.access_log.providers):
        logs = _select_logs(certified, supplied, holder, notices.until_ms)
    identifiers = log_facts["identifiers"] or list(content.identifiers)
    if content.identifiers and {*content.identifiers}.isdisjoint(identifiers):
        raise InvalidProof("notices", "the access log is that of another person")
    if len({each.notice for each in statement.notices}) < len(statement.notices):
        raise InvalidProof("notices", "a notice is listed twice")
    recipients = [
        _verify_notice(each, certified, request, content, statement.leaves)
        for each in statement.notices
    ]
    dataset = f"{holder}/{draft.dataset}"
    covered = (get_grant(certified, bytes.fromhex(x.grant_id)) for x in statement.access_log.grants)
    accesses = (access for log in logs.values() for access in iter_accesses(log))
    grants = {x.grant_id: x for x in covered if x and x.request.dataset_name == dataset}
    for grant_id in list_recipients(grants.values(), accesses, draft, notices.until_ms):
        if all(each["grant_id"] != grant_id.hex() for each in recipients):
            raise InvalidProof(
                "notices",
                f"{grants[grant_id].consumer} received the data under grant {grant_id.hex()}, but "
                "is left out",
                remedy=f"Ask the data protection officer of {holder} to notify that department.",
            )
    indexes = [x for x in log_facts["providers"] if x["provider"] == holder and x["period"] in logs]
    is_whole = all(_is_whole_for_dataset(each, draft.dataset) for each in indexes)
    facts = {
        "request_id": statement.request_id,
        "request_kind": request.body.kind,
        "holder": holder,
        "dataset": draft.dataset,
        "fields": list(get_corrected_fields(draft)),
        "identifiers": identifiers,
        "until_ms": notices.until_ms,
        "recipients": recipients,
        "is_whole": is_whole and {*content.identifiers} <= {*identifiers},
        "is_recounted": all(x["is_newest"] and x["is_current"] and x["confirmed"] for x in indexes),
    }
    return tuple(_to_sentences(facts)), facts


def _is_whole_for_dataset(index: dict[str, Any], dataset: str | None) -> bool:
    affected = {grant["dataset"] for grant in index["unopened_grants"]}
    has_unopened = dataset in affected if affected else index["unopened"] > 0
    return bool(index["is_whole"]) and not index["differing"] and not has_unopened


def list_notified_periods(view: View, holder: str, until_ms: int, now_ms: int) -> list[Period]:
    """Return the periods that a proof of notices with this cutoff must cover, newest first."""
    periods = get_provider_periods(view, holder).get_disclosed(now_ms).values()
    return [period for period in reversed(periods) if period.unused_until_ms < until_ms]


def reaches_cutoff(log: VerifiableAccessLog, period: Period, until_ms: int) -> bool:
    """Return True if a log has all of a period's accesses that were disclosed at `until_ms`."""
    is_long_enough = log.until_ms >= min(until_ms, period.end_ms)
    return is_long_enough and not period.has_disclosure_between(log.until_ms, until_ms)


def _select_logs(
    certified: CertifiedView, supplied: Logs, holder: str, until_ms: int
) -> dict[int, VerifiableAccessLog]:
    """Return the holder's log of each period up to the cutoff, or raise InvalidProof."""
    logs = {}
    for period in list_notified_periods(certified, holder, until_ms, certified.header.time_ms):
        log = supplied.get((holder, period.number))
        if log is None:
            raise InvalidProof("notices", f"the access log lacks period {period.number}")
        if not reaches_cutoff(log, period, until_ms):
            raise InvalidProof("notices", "the access log ends before the index that they name")
        logs[period.number] = log
    return logs


def _verify_request(
    statement: NoticesStatement, certified: CertifiedView
) -> tuple[SubjectRequestState, RequestContent]:
    request_id = bytes.fromhex(statement.request_id)
    certified.verify_state(subject_request_key(request_id), statement.request)
    request = get_subject_request(certified, request_id)
    content = _CONTENT.decode(statement.content)
    expected = commitment(
        certified.first_ledger_id,
        role="question",
        blinding=content.blinding,
        content=statement.content,
    )
    if request is None or request.body.commitment != expected:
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
    if not facts["is_whole"]:
        yield "This proof is incomplete: it cannot show who else received the data."
    yield (
        f"{facts['holder']} fulfilled a request for {facts['request_kind']} concerning "
        f"{', '.join(facts['fields']) or 'all fields'} of {facts['dataset']}, for the person with "
        f"ID number {next(iter(facts['identifiers']), 'unknown')}."
    )
    until = format_time(facts["until_ms"])
    yield f"It recorded a notice for every recipient in the person's access log up to {until}."
    if not facts["is_whole"] or not facts["is_recounted"]:
        yield "That log is not proven to be complete."
    for each in facts["recipients"]:
        unnamed = "" if each["is_named"] else " Its notice does not name the person."
        yield f"{each['department']} {_STATE_TEXTS[each['state']]}.{unnamed}"
    yield "Onward copies, expired receipts and grants that are still deferred are not covered."
