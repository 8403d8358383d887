"""Finds the warnings (`common.terms.grant_warnings`) for the HTTP API and the console."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from common.i18n import Language
from common.terms.grant_warnings import (
    Distinction,
    list_warnings,
    warn_of_emergency_in_use,
    warn_of_other_grant,
)
from common.terms.rows import Row
from contracts.catalogue import get_dataset
from contracts.emergencies import EmergencyConfirm, EmergencyStart
from contracts.grants import GrantAmend, GrantApprove, GrantRequest, get_grant
from contracts.registry import decode_body
from contracts.state import View
from ledger.records import Record
from node.replication.storage.ledger_view import LedgerView
from node.system.threads import in_thread
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_choice import (
    INLINE_GRANTS_MAX,
    is_counted,
    list_differences,
    list_held_grants,
)
from node.web.handlers.grant_directory import GrantName
from node.web.handlers.grant_overlap import warn_of_readable_fields
from node.web.handlers.grant_versions import (
    GrantVersion,
    find_held_terms,
    list_versions,
    narrow_terms,
)

_ENGLISH = Language("en")

_ENDING_KINDS = ("grant.suspend", "grant.revoke", "grant.withdraw")


def list_terms_warnings(
    view: View,
    terms: GrantRequest,
    *,
    current: GrantRequest | None = None,
    requested: GrantRequest | None = None,
) -> list[str]:
    """Return the warnings about a version of a grant, in English. See `list_warnings`."""
    dataset = get_dataset(view, terms.provider, terms.dataset)
    nested_fields = () if dataset is None else dataset.nested_fields
    rows = list_warnings(_ENGLISH, terms, nested_fields, current=current, requested=requested)
    return [row.text for row in rows]


async def list_record_warnings(department: DepartmentContext, record: Record) -> list[str]:
    """Return the warnings about the terms that a valid record requests, approves or ends.

    The result is the same before and after the record is executed.
    """
    if not record.header.kind.startswith(("grant.", "emergency.")):
        return []
    view, body = department.node.view(), decode_body(record.header)
    grant_id, terms, current = getattr(body, "grant_id", record.record_id), body, None
    if isinstance(body, GrantAmend | EmergencyStart):
        terms = body.request
    grant = get_grant(view, grant_id)

    async def warn_of_readable(withheld: set[str]) -> list[str]:
        if grant is None or not withheld:
            return []
        now_ms = department.node.ledger_clock.now_ms()
        warn = partial(warn_of_readable_fields, titles={}, now_ms=now_ms)
        return [row.text for row in await in_thread(warn, _ENGLISH, view, grant, withheld)]

    if grant is not None and record.header.kind in _ENDING_KINDS:
        return await warn_of_readable(set(grant.request.fields))
    if isinstance(body, GrantAmend | GrantApprove | EmergencyConfirm):
        versions = (
            [] if grant is None else await _read(grant.events.count, list_versions, view, grant)
        )
        if not isinstance(body, GrantAmend):
            warnings, withheld = _describe_approval(view, versions, body)
            return warnings + await warn_of_readable(withheld)
        ids = [each.record_id for each in versions] + [record.record_id]
        current = _get_last_approved(versions[: ids.index(record.record_id)])
    if not isinstance(terms, GrantRequest):
        return []
    rows = await list_choice_warnings(
        department,
        _ENGLISH,
        terms,
        grant_id=grant_id,
        current=current,
        is_emergency=isinstance(body, EmergencyStart),
    )
    return [
        *(row.text for row in rows),
        *list_terms_warnings(view, terms, current=current),
        *await warn_of_readable({*(current or terms).fields} - {*terms.fields}),
    ]


async def _read[Result](count: int, read: Callable[..., Result], *arguments: object) -> Result:
    """Call a function that reads `count` grants or records, in a thread unless they are few."""
    return read(*arguments) if count <= INLINE_GRANTS_MAX else await in_thread(read, *arguments)


def _describe_approval(
    view: View, versions: list[GrantVersion], body: GrantApprove | EmergencyConfirm
) -> tuple[list[str], set[str]]:
    """Return the warnings about the approved terms, and the fields that they leave out."""
    number, part = (body.version, body.part) if isinstance(body, GrantApprove) else (1, None)
    if number > len(versions):  # not durable here yet
        return [], set()
    version, current = versions[number - 1], _get_last_approved(versions[: number - 1])
    terms = narrow_terms(view, version.allowed, part)
    withheld = {*version.requested.fields, *(current or terms).fields} - {*terms.fields}
    return list_terms_warnings(view, terms, current=current, requested=version.requested), withheld


def _get_last_approved(versions: list[GrantVersion]) -> GrantRequest | None:
    return next((each.allowed for each in reversed(versions) if each.approval is not None), None)


async def list_choice_warnings(
    department: DepartmentContext,
    language: Language,
    terms: GrantRequest,
    *,
    grant_id: bytes = b"",
    current: GrantRequest | None = None,
    is_emergency: bool = False,
) -> list[Row]:
    """Warn of each application that will have to name more in its requests (`grant_choice`).

    Args:
        grant_id: The grant that has or will have `terms`, if it exists.
        current: The version that an amendment replaces.
    """
    node, rows = department.node, []
    for application in terms.applications:
        name = GrantName(application)
        descriptions = {None, terms.description, (current or terms).description}
        names = [name, *(GrantName(application, terms.purpose, each) for each in descriptions)]
        others: dict[GrantName, list[bytes]] = {}
        for each in names:
            ids = await department.grant_directory.find(
                node, department.name, terms.dataset_name, each
            )
            others[each] = [other for other in reversed(ids) if other != grant_id]
        if not others[name]:
            continue
        find = partial(_read, len(others[name]), _find_conflict, node.view(), others, name)
        found = await find(terms, is_emergency)
        if found and current is not None and application in current.applications:
            before = await find(current, False)
            if before and before[0] >= found[0]:
                continue
        if found:
            distinction, other = found
            if is_emergency and distinction == Distinction.DESCRIPTION and not terms.description:
                distinction = Distinction.GRANT_ID
            rows.append(
                warn_of_other_grant(language, application, distinction, other, is_emergency)
            )
        elif not is_emergency and await _depends_on_emergency(department, terms, name):
            rows.append(warn_of_emergency_in_use(language, application))
    return rows


async def _depends_on_emergency(
    department: DepartmentContext, terms: GrantRequest, name: GrantName
) -> bool:
    """Return whether an emergency is in force for an application that has had no other grant."""
    held = await list_held_grants(department, terms.dataset_name, name)
    counted = [grant for grant, _ in held if is_counted(grant)]
    now_ms = department.node.ledger_clock.now_ms()
    return all(grant.emergency for grant in counted) and any(
        grant.status == "approved" and now_ms < grant.end_ms for grant in counted
    )


def _find_conflict(
    view: LedgerView,
    others: Mapping[GrantName, Sequence[bytes]],
    application: GrantName,
    terms: GrantRequest,
    is_emergency: bool,
) -> tuple[Distinction, GrantRequest] | None:
    """Return the other ordinary grant that is hardest to tell from `terms`, and what it takes."""
    same_purpose = application._replace(purpose=terms.purpose)
    for distinction, name in (
        (Distinction.GRANT_ID, same_purpose._replace(description=terms.description)),
        (Distinction.DESCRIPTION, same_purpose),
        (Distinction.PURPOSE, application),
    ):
        for grant in filter(None, (get_grant(view, each) for each in others[name])):
            # A pending request counts, because nobody is warned again when it is approved.
            is_pending = grant.status == "requested" and not is_emergency
            if grant.emergency is None and (is_counted(grant) or is_pending):
                held = find_held_terms(view, grant, name.application)
                if (
                    held
                    and name.matches(held)
                    and (is_emergency or list_differences((held, terms)))
                ):
                    return distinction, held
    return None
