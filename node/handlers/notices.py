"""Lists, confirms and proves the notices that follow a correction (`node.privacy.notices`)."""

from anyio.to_thread import run_sync

from audit.proofs.build import Unprovable
from audit.proofs.notices import list_notified_periods, reaches_cutoff
from contracts.subject_requests import SubjectRequestState, get_subject_request
from node.credentials.tokens import Token
from node.errors import LocalizedText
from node.handlers.access_logging import log_data_access
from node.handlers.context import DepartmentContext
from node.handlers.my_data import (
    SignedInPerson,
    authenticate_person,
    check_rate_limit,
    fetch_dataset_log,
)
from node.handlers.pagination import PAGE_ROWS_MAX, decode_cursor, encode_cursor
from node.handlers.problems import Problem
from node.handlers.proofs import wait_until_certified
from node.handlers.schemas.subject_requests import ConfirmedNotice, NoticePage
from node.handlers.scope import check_unscoped, may_see_grant_id
from node.privacy.id_token import VerifiedSubject
from node.privacy.notices import NoticeStatus, ReceivedNotice
from node.runtime.prover import CertifiedSnapshot, NotCertified, create_prover


async def list_notices(
    department: DepartmentContext,
    token: Token,
    unconfirmed: bool = False,
    grant_id: str | None = None,
    cursor: str | None = None,
    limit: int = 100,
) -> NoticePage:
    """List the notices that data which this department received was corrected, oldest first."""
    after = decode_cursor(cursor, prefix=b"notice/") or b""
    from_ms = int.from_bytes(after.removeprefix(b"notice/")[:8], "big")
    limit = min(limit, department.node.config.http.page_max)

    def read_page() -> NoticePage:
        """The scan is bounded, so a page may be short or even empty and still have a cursor."""
        received = department.notices.iter_received(unconfirmed=unconfirmed, from_ms=from_ms)
        view, last = department.node.view(), after
        items: list[ReceivedNotice] = []
        for scanned, notice in enumerate(each for each in received if _get_sort_key(each) > after):
            is_match = grant_id in (None, notice.grant_id) and may_see_grant_id(
                token, department.name, view, bytes.fromhex(notice.grant_id)
            )
            if scanned >= PAGE_ROWS_MAX or (is_match and len(items) >= limit):
                return NoticePage(items=items, next=encode_cursor(last))
            if is_match:
                items.append(notice)
            last = _get_sort_key(notice)
        return NoticePage(items=items, next=None)

    page = await run_sync(read_page)
    await log_notice_access(department, token, page.items)
    return page


def _get_sort_key(notice: ReceivedNotice) -> bytes:
    return b"notice/" + notice.received_ms.to_bytes(8, "big") + bytes.fromhex(notice.notice_id)


async def get_notice(department: DepartmentContext, token: Token, notice_id: str) -> ReceivedNotice:
    """Get a notice. Access by staff to identifiers is logged."""
    notice = await _get_visible_notice(department, token, notice_id)
    await log_notice_access(department, token, [notice])
    return notice


async def confirm_notice(
    department: DepartmentContext, token: Token, notice_id: str
) -> ConfirmedNotice:
    """Confirm that the department has acted on a notice. Repeating it has no effect."""
    await _get_visible_notice(department, token, notice_id)
    confirmed_ms = await department.notices.confirm(bytes.fromhex(notice_id))
    return ConfirmedNotice(notice_id=notice_id, confirmed_ms=confirmed_ms)


async def _get_visible_notice(
    department: DepartmentContext, token: Token, notice_id: str
) -> ReceivedNotice:
    notice = await run_sync(department.notices.get_received, bytes.fromhex(notice_id))
    view = department.node.view()
    if notice and may_see_grant_id(token, department.name, view, bytes.fromhex(notice.grant_id)):
        return notice
    raise Problem("not-found", f"there is no notice {notice_id}")


async def log_notice_access(
    department: DepartmentContext, token: Token, notices: list[ReceivedNotice]
) -> None:
    """Log that staff are about to see the identifiers in notices. Raises Problem if that fails."""
    if token.role != "app" and any(each.identifiers for each in notices):
        await log_data_access(department, token, "notices of corrections", act="subject-shown")


async def get_sent_notices(
    department: DepartmentContext, token: Token, request_id: str
) -> NoticeStatus:
    """Get whether a fulfilled request's notices were recorded in time."""
    check_unscoped(token)
    request = _get_correction(department, request_id)
    report = await department.notice_sender.build_report(request)
    return await department.notices.build_status(request, report)


async def get_my_notices(
    department: DepartmentContext, request_id: str, id_token: str
) -> NoticeStatus:
    """List who was notified of the signed-in person's correction, and who has confirmed."""
    subject = await authenticate_person(department, id_token)
    request = await _get_own_correction(department, subject, request_id)
    report = await department.notices.fetch_report(request, id_token)
    return await department.notices.build_status(request, report)


async def prove_my_notices(
    department: DepartmentContext, token: Token, request_id: str, id_token: str
) -> bytes:
    """Get the proof that no recipient was left out, for `concordat audit check` or `/verify`."""
    person = SignedInPerson(token, id_token, await authenticate_person(department, id_token))
    request = await _get_own_correction(department, person.subject, request_id)
    holder = request.body.addressee
    if request.notices is None:
        raise Problem("not-found", f"{holder} has not recorded the notices yet")
    check_rate_limit(department, person.subject)
    unavailable = Problem("busy", f"{holder} has not supplied the notices", retry_after_ms=60_000)
    report = await department.notices.fetch_report(request, id_token)
    if report is None:
        raise unavailable
    if report.is_incomplete and not report.leaves:
        detail = f"the list is incomplete: {holder} does not have the one that it recorded"
        raise Problem("not-found", f"{detail}; ask its data protection officer")
    until_ms, now_ms = request.notices.until_ms, department.node.ledger_clock.now_ms()
    logs, dataset = [], report.content.draft.dataset
    for period in list_notified_periods(department.node.view(), holder, until_ms, now_ms):
        log = await fetch_dataset_log(department, person, holder, period, dataset)
        if log is None or not reaches_cutoff(log, period, until_ms):
            raise unavailable
        logs.append(log)
    await wait_until_certified(department.node)
    certified = CertifiedSnapshot(department.node)

    def prove() -> bytes:
        with certified as reader:
            prover = create_prover(department.node, reader, certified.certificate)
            return prover.notices(request, report, logs)

    try:
        proof = await run_sync(prove, limiter=department.access_log.proofs)
    except (NotCertified, Unprovable) as error:
        raise Problem("busy", str(error), retry_after_ms=10_000) from None
    return proof


async def _get_own_correction(
    department: DepartmentContext, person: VerifiedSubject, request_id: str
) -> SubjectRequestState:
    """Return a fulfilled request that a person sent through this portal. Raises Problem."""
    service = department.subject_requests
    state = service.get_state(bytes.fromhex(request_id))
    content = None
    if state is not None and state.event.department == department.name:
        content = (await service.get(state)).content
    if content is None or not person.is_sender_of(content):
        raise Problem("not-found", LocalizedText("you sent no such request through this portal"))
    return _get_correction(department, request_id)


def _get_correction(department: DepartmentContext, request_id: str) -> SubjectRequestState:
    request = get_subject_request(department.node.view(), bytes.fromhex(request_id))
    if request is None or not request.requires_notices:
        raise Problem("not-found", f"there is no fulfilled request {request_id} with notices")
    return request
