"""The pages of the catalogue: search, one dataset with its readers, and the request for a grant."""

import re
from datetime import UTC, datetime, timedelta
from typing import Any

from anyio.to_thread import run_sync
from pydantic import ValidationError

from contracts.catalogue import Dataset, dataset, parse_description
from contracts.grants import ended
from contracts.limits import ROWS_LEAST
from contracts.vocabularies import terms_in_force
from ledger.store_keys import read_document
from node.console.i18n import N_
from node.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
    check_texts,
    end_typed,
    fault_of,
    faulty,
)
from node.errors import LocalizedText
from node.http.pagination import offered, snapshot_of
from node.http.problems import Problem
from node.http.routes.grants import request_grant
from node.http.schemas.sharing import GrantRequestBody, WriteResult
from node.http.submit import WriteOptions
from node.roles import READERS

TEXT_MAX = 300
"""Letters of a purpose in own words, and of a law."""

SHOWN_MAX = 50
"""Datasets on one page."""


def _catalogue(visit: PageContext) -> PageResponse:
    """List the datasets that fit a search, by publisher and name."""
    wanted = visit.query.get("q", "").strip()[:100]
    after = visit.query.get("after", "")[:200]
    found: list[Dataset] = []
    with snapshot_of(visit.service) as view:
        names = wanted.casefold().split()
        for known in offered(view, after=after):
            if _fits(known, names):
                found.append(known)
            if len(found) > SHOWN_MAX:
                break
    following = ""
    if len(found) > SHOWN_MAX:
        found.pop()
        following = f"{found[-1].publisher}/{found[-1].offer.name}"
    is_first = not wanted and not after
    return visit.show(
        "catalogue.html",
        found=found,
        wanted=wanted,
        after=after,
        following=following,
        unpublished=_unpublished(visit) if is_first and visit.token.role == "steward" else [],
    )


def _unpublished(visit: PageContext) -> list[str]:
    """Return the department's sources whose datasets are not on the ledger."""
    own, view = visit.service.author.department, visit.service.node.view()
    return [name for name in visit.service.sources.datasets if dataset(view, own, name) is None]


def _fits(known: Dataset, names: list[str]) -> bool:
    """Return True if each word is in the title, the names or the fields of a dataset."""
    if not names:
        return True
    fields = " ".join(name for name, _ in known.fields)
    text = f"{known.title} {known.publisher} {known.offer.name} {fields}".casefold()
    return all(name in text for name in names)


async def _dataset(visit: PageContext) -> PageResponse:
    """Show one dataset, or request a grant for it."""
    refused = None
    if visit.sent:
        try:
            asked = await _ask(visit)
        except Problem as problem:
            refused = problem
        else:
            return visit.go(f"/console/requests/{asked}")
    return await run_sync(_shown, visit, refused)


async def _ask(visit: PageContext) -> str:
    """Request a grant. Returns its id. Raises Problem."""
    if visit.token.role != "steward":
        raise Problem("wrong-role", "", roles=("steward",))
    typed = visit.typed
    check_texts(typed.values())
    faults = {
        name: visit._(N_("Fill this in."))
        for name in ("description", "purpose", "basis")
        if not str(typed.get(name, "")).strip()
    }
    faults |= visit.too_long(description=TEXT_MAX, reference=TEXT_MAX)
    if "field" not in typed:
        faults["field"] = visit._(N_("Choose at least one field."))
    rows = str(typed.get("rows", "")).strip() or "0"
    if not re.fullmatch("[0-9]{1,15}", rows) or 0 < int(rows) < ROWS_LEAST:
        faults["rows"] = visit._(N_("Enter digits alone, at least %(least)s."), least=ROWS_LEAST)
    until_ms = end_typed(visit, faults)
    if faults:
        raise faulty(faults)
    try:
        wanted = GrantRequestBody.model_validate(
            {
                "provider": visit.named["publisher"],
                "dataset": visit.named["name"],
                "fields": [str(each) for each in typed.getlist("field")],
                "purpose": str(typed.get("purpose", "")),
                "description": str(typed.get("description", "")).strip(),
                "legal_basis": str(typed.get("basis", "")),
                "legal_reference": str(typed.get("reference", "")).strip(),
                "valid_until_ms": until_ms,
                "limits": {"rows_max": int(rows), "subjects_named": "named" in typed},
            }
        )
    except ValidationError as error:
        raise fault_of(error) from None
    options = WriteOptions(wait="certified", dry_run=False, key=str(typed.get("once", "")) or None)
    done = await request_grant(visit.service, visit.token, wanted, options)
    assert isinstance(done, WriteResult), "it was no trial"
    return done.record_id


def _shown(visit: PageContext, refused: Problem | None) -> PageResponse:
    publisher, name = visit.named["publisher"], visit.named["name"]
    now_ms = visit.service.node.ledger_clock.now_ms()
    with snapshot_of(visit.service) as view:
        known = dataset(view, publisher, name)
        if known is None:
            place = f"{publisher}/{name}"
            raise Problem("not-found", LocalizedText("there is no dataset %(name)s", name=place))
        described = parse_description(read_document(view.reader.get, known.document))
        readers = [
            each
            for each in visit.open_grants.under(view, publisher, name, now_ms=now_ms)
            if ended(view, each, time_ms=now_ms) is None
        ]
        terms = terms_in_force(view)
    own = visit.service.author.department
    values: dict[str, Any] = {
        "known": known,
        "described": described,
        "readers": sorted(readers, key=lambda each: (each.consumer, each.grant_id)),
        "terms": terms,
        "own": own,
        "may_ask": visit.token.role == "steward"
        and own != publisher
        and known.status != "withdrawn"
        and known.offer.sharing != "closed",
        "refused": refused,
        "once": visit.once(refused),
        "next_year": (datetime.now(UTC) + timedelta(days=364)).date().isoformat(),
        "tomorrow": (datetime.now(UTC) + timedelta(days=1)).date().isoformat(),
    }
    return visit.show("dataset.html", status=200 if refused is None else 422, **values)


PAGES = (
    WebPage("/console/catalogue", _catalogue, roles=READERS, menu=N_("Catalogue")),
    WebPage("/console/catalogue/{publisher}/{name}", _dataset, roles=READERS),
)
