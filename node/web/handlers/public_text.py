"""Applies `node.replication.credentials.public_text` to the records of API and console users."""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from contracts.catalogue import get_dataset
from contracts.emergencies import EmergencyStart
from contracts.grants import GrantAmend, get_grant
from contracts.registry import CONTRACTS, decode_body, list_grant_ids
from contracts.resident_number import get_patterns
from ledger.codec import Format
from ledger.errors import Malformed
from ledger.records import Record
from node.replication.credentials.public_text import find_number_error
from node.system.threads import in_thread
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem

INLINE_LENGTH_MAX = 4_096
"""Longer records are scanned in a thread, so that a leader does not miss its heartbeats."""


async def check_public_text(
    department: DepartmentContext, body: Format, *, actor: str = "", document: bytes | None = None
) -> None:
    """Raise Problem if a record would put a new resident number on the ledger."""
    view = department.node.view()

    def list_published() -> Iterator[object]:
        for grant_id in list_grant_ids(body):
            if (grant := get_grant(view, grant_id)) is not None:
                yield from (grant.request, grant.latest_request)
        terms = body.request if isinstance(body, GrantAmend | EmergencyStart) else body
        name = getattr(terms, "dataset", getattr(terms, "name", ""))
        if dataset := get_dataset(view, getattr(terms, "provider", department.name), name):
            yield from (dataset.offer, view.read_description(dataset))

    find = partial(find_number_error, get_patterns(view), body, actor=actor, document=document)
    if len(repr(body)) + len(document or b"") <= INLINE_LENGTH_MAX and find() is None:
        return
    if (error := await in_thread(find, published=list_published())) is not None:
        raise Problem("invalid-request", error)


async def check_signed_text(department: DepartmentContext, record: Record) -> None:
    """Like `check_public_text`, for a record that a client has signed, which nobody can mask."""
    header = record.header
    if (contract := CONTRACTS.get(header.kind)) is not None:
        document = record.attached if contract.attachment_type == "document" else None
        with suppress(Malformed):  # The ledger refuses it, and says why.
            body = decode_body(header)
            await check_public_text(department, body, actor=header.actor, document=document)
