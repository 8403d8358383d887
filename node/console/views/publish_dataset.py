"""The page that publishes a dataset from a table: its columns are read from the source."""

from typing import Any, NamedTuple

from pydantic import ValidationError
from starlette.datastructures import FormData

from contracts.catalogue import ABOUT_PERSONS, Dataset, dataset, parse_description
from contracts.consortium import departments_in_force, member, setting
from ledger.store_keys import read_document
from node.console.i18n import N_
from node.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
    check_texts,
    fault_of,
    faulty,
)
from node.http.problems import Problem
from node.http.routes.catalogue import change_dataset, propose_dataset, publish_dataset
from node.http.schemas.sharing import DatasetBody, SourceProposal
from node.http.submit import WriteOptions

CLASSES = ("public", "internal", "personal", "sensitive")
SHARING = ("open", "conditional", "closed")


class OfferedColumn(NamedTuple):
    """One column of the form. fixed: it is published already, and stays."""

    name: str
    type: str
    meaning: str
    chosen: bool
    fixed: bool


async def _publish(visit: PageContext) -> PageResponse:
    """Show the columns of a source, or publish the chosen ones as a dataset."""
    name = visit.named["name"]
    refused: Problem | None = None
    warnings: tuple[str, ...] = ()
    if visit.sent:
        try:
            warnings = tuple(await _offer(visit, name))
        except Problem as problem:
            refused = problem
        else:
            own = visit.service.author.department
            if not warnings:
                return visit.go(f"/console/catalogue/{own}/{name}")
    draft = await _draft(visit, name)
    typed = visit.typed
    if visit.sent and (refused is None or refused.kind == "already-changed"):
        visit.typed = FormData()  # the form shows what is published now
    values = _values(visit, name, draft) | {"once": visit.once(refused)}
    values["unsent"] = _unsent(typed, values) if refused is not None and not visit.typed else ""
    status = 200 if refused is None else 422
    return visit.show("publish.html", status=status, refused=refused, warnings=warnings, **values)


async def _draft(visit: PageContext, name: str) -> SourceProposal:
    """Read the columns of the source. If that fails, those of the form that was sent stay."""
    try:
        return await propose_dataset(visit.service, visit.token, name)
    except Problem:
        types = [each for each in visit.typed.multi_items() if each[0].startswith("type.")]
        if not types:
            raise
        fields = [{"name": key.removeprefix("type."), "type": kind} for key, kind in types]
        return SourceProposal(offer={"fields": fields}, columns={}, left_out=[])


def _unsent(typed: FormData, values: dict[str, Any]) -> str:
    """Return the typed texts that the form does not show any more, a line each."""
    form = values["form"]
    shown = {"title": form["title"], "description": form["description"]}
    shown |= {f"meaning.{column.name}": column.meaning for column in values["columns"]}
    return "\n".join(
        f"{key.removeprefix('meaning.')}: {text}"
        for key, text in typed.multi_items()
        if text and key in shown and text != shown[key]
    )


async def _offer(visit: PageContext, name: str) -> list[str]:
    """Publish or change the dataset. Returns warnings about its source. Raises Problem.

    The form names the version that the person saw. If there is another one by now, nothing is
    written: the form has all terms, and would undo what somebody else has changed.
    """
    service, token = visit.service, visit.token
    known = dataset(service.node.view(), service.author.department, name)
    version, key = (str(visit.typed.get(each, "")) for each in ("version", "once"))
    is_retry = key and service.author.first_try(token.name, key) is not None
    if not is_retry and version != str(known.version if known else 0):
        raise Problem("already-changed", "")
    wanted = _wanted(visit, name, known)
    options = WriteOptions(wait="certified", dry_run=False, key=key or None)
    if version == "0":
        done = await publish_dataset(service, token, wanted, options)
    else:
        done = await change_dataset(service, token, name, wanted, options)
    return done.warnings


def _wanted(visit: PageContext, name: str, known: Dataset | None) -> DatasetBody:
    """Return what was typed, with the terms of the published dataset that stay. Raises Problem."""
    typed = visit.typed
    check_texts(typed.values())
    chosen = [str(each) for each in typed.getlist("field")]
    subject = str(typed.get("subject", ""))
    faults = {
        name: visit._(N_("Choose one of these."))
        for name in ("classification", "sharing")
        if name not in typed
    }
    if not str(typed.get("title", "")).strip():
        faults["title"] = visit._(N_("Fill this in."))
    if not chosen:
        faults["field"] = visit._(N_("Choose at least one field."))
    elif subject and subject not in chosen:
        faults["subject"] = visit._(N_("Publish this field too, or choose another one."))
    elif not subject and typed.get("classification") in ABOUT_PERSONS:
        faults["subject"] = visit._(
            N_("This data is about people. Choose the field that says who.")
        )
    if faults:
        raise faulty(faults)
    try:
        return DatasetBody.model_validate(
            {
                "name": name,
                "title": str(typed.get("title", "")).strip(),
                "description": str(typed.get("description", "")).strip(),
                "fields": [
                    {
                        "name": field,
                        "type": str(typed.get(f"type.{field}", "")),
                        "meaning": str(typed.get(f"meaning.{field}", "")).strip(),
                    }
                    for field in chosen
                ],
                "subject_field": subject or None,
                "classification": str(typed.get("classification", "")),
                "sharing": str(typed.get("sharing", "")),
                "authoritative": "authoritative" in typed,
                "co_approvers": [str(each) for each in typed.getlist("approver") if each],
            }
            | _fixed(known)
        )
    except ValidationError as error:
        raise fault_of(error) from None


def _fixed(known: Dataset | None) -> dict[str, Any]:
    """Return the terms of a published dataset that no change may touch."""
    if known is None:
        return {}
    origins = [grant_id.hex() for grant_id in known.offer.derived_from]
    return {"derived_from": origins, "carried": known.offer.carried}


def _values(visit: PageContext, name: str, draft: SourceProposal) -> dict[str, Any]:
    """Return what the form shows: what was typed, else what is published, else the draft."""
    view, own = visit.service.node.view(), visit.service.author.department
    known = dataset(view, own, name)
    form: dict[str, Any] = dict(draft.offer) | {"approvers": (), "authoritative": False}
    published: dict[str, Any] = {}
    if known is not None:
        described = parse_description(read_document(visit.service.node.store.get, known.document))
        published = {field.name: field for field in described.fields}
        form |= {
            "title": described.title,
            "description": described.description,
            "subject_field": described.subject_field,
            "classification": known.offer.classification,
            "sharing": known.offer.sharing,
            "authoritative": known.offer.authoritative,
            "approvers": known.offer.co_approvers,
        }
    typed = visit.typed
    if typed:
        form |= {
            "title": typed.get("title", ""),
            "description": typed.get("description", ""),
            "subject_field": typed.get("subject", ""),
            "classification": typed.get("classification"),
            "sharing": typed.get("sharing"),
            "authoritative": "authoritative" in typed,
            "approvers": typed.getlist("approver"),
        }
    approvers = known.offer.co_approvers if known else ()
    standings = {each: member(view, each) for each in approvers}
    stay = {each for each, found in standings.items() if found and found.status != "retired"}
    types = {field["name"]: field["type"] for field in draft.offer["fields"]}
    types |= {field.name: field.type for field in published.values()}  # also without a source
    columns = []
    for field, kind in types.items():
        there = published.get(field)
        chosen = field in typed.getlist("field") if typed else there is not None
        meaning = typed.get(f"meaning.{field}", there.meaning if there else "")
        columns.append(OfferedColumn(field, kind, str(meaning), chosen, there is not None))
    return {
        "name": name,
        "known": known,
        "form": form,
        "columns": columns,
        "left_out": draft.left_out,
        "renamed": draft.columns,
        "classes": CLASSES,
        "days": {each: setting(view, f"decide-days-{each}") for each in SHARING},
        "accept_days": {each: setting(view, f"accept-days-{each}") for each in SHARING},
        "others": sorted({*departments_in_force(view), *stay} - {own}),
        "own": own,
    }


PAGES = (WebPage("/console/publish/{name}", _publish, roles=("steward",)),)
