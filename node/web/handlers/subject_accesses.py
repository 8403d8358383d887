"""Finds all accesses to one person's data at a provider, for an auditor or an access report."""

from collections.abc import Sequence

from common.subject_search import InvalidSearch, parse_searched_number
from contracts.usage_index_proofs import SubjectAccesses
from node.gateway.sources.base import SourceUnavailable
from node.privacy.access_logs.access_history import FoundAccesses
from node.web.handlers.access_logging import log_data_access
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem
from node.web.handlers.scope import check_unscoped
from node.web.tokens import Token

RETRY_AFTER_MS = 10_000


def parse_number(
    department: DepartmentContext, number: str, dataset: str | None, field: str | None
) -> str:
    """Like `parse_searched_number`, but only for the department's own datasets."""
    if dataset is not None and not dataset.startswith(f"{department.name}/"):
        raise InvalidSearch(
            f"this node can search only datasets named {department.name}/NAME; for any other, ask "
            "its publisher"
        )
    return parse_searched_number(department.node.view(), number, dataset=dataset, field=field)


async def find_subject_accesses(
    department: DepartmentContext,
    token: Token,
    identifiers: Sequence[str],
    reason: str,
    *,
    dataset: str | None,
) -> FoundAccesses:
    """Return all retained accesses to a person's data, once that is logged. Raises Problem."""
    check_unscoped(token)
    try:
        found = await department.access_logs.history.find(identifiers, dataset=dataset)
    except SourceUnavailable as error:
        raise Problem("busy", str(error), retry_after_ms=RETRY_AFTER_MS) from None
    await log_data_access(department, token, reason, act="subject-shown")
    return found


async def audit_subject_accesses(
    department: DepartmentContext,
    token: Token,
    identifier: str,
    period: int | None,
    reason: str,
    *,
    dataset: str | None,
) -> SubjectAccesses:
    """Return one period's accesses with their proofs, once that is logged. Raises Problem."""
    try:
        found = await department.access_logs.history.audit_subject(
            identifier, period, dataset=dataset
        )
    except SourceUnavailable as error:
        raise Problem("busy", str(error), retry_after_ms=RETRY_AFTER_MS) from None
    await log_data_access(department, token, reason, act="subject-shown")
    return found
