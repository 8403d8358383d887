"""Finds all accesses to one person's data at a provider, for an auditor or an access request."""

import asyncio
from collections.abc import Sequence

from audit.usage_index import SubjectAccesses
from node.credentials.tokens import Token
from node.handlers.access_logging import log_data_access
from node.handlers.context import DepartmentContext
from node.handlers.problems import Problem
from node.sources.base import SourceUnavailable
from node.system.threads import in_thread


async def find_subject_accesses(
    department: DepartmentContext,
    token: Token,
    identifiers: Sequence[str],
    reason: str,
    *,
    about: bytes | None = None,
) -> list[SubjectAccesses]:
    """Log the access, and return the accesses under each identifier. Raises Problem.

    Args:
        about: The id of the data subject's request that is being answered.
    """
    await log_data_access(department, token, reason, act="subject-shown", about=about)
    service = department.access_log
    loop = asyncio.get_running_loop()
    try:
        async with service.audits:
            return [
                await in_thread(service.audit_subject, department.name, identifier, loop)
                for identifier in identifiers
            ]
    except SourceUnavailable as error:
        raise Problem("busy", str(error), retry_after_ms=10_000) from None
