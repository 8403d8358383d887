"""The page that publishes or changes a dataset, based on the columns of its source."""

import asyncio
import hashlib
import math
import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple, get_args

from pydantic import ValidationError
from starlette.datastructures import FormData

from common.i18n import N_
from common.terms.dataset_grants import describe_closing
from common.terms.datasets import list_dataset_rows
from contracts.calendars import DAY_MS
from contracts.catalogue import (
    PERSONAL_CLASSIFICATIONS,
    RETENTION_DEFAULT_MS,
    RETENTION_MAX_MS,
    Dataset,
    Description,
    Field,
    FieldType,
    SubjectKind,
    get_dataset,
)
from contracts.consortium import get_active_departments, get_member, get_setting
from contracts.dataset_lifecycle import CHANGE_FIELD_CHANGED, SUBJECT_FIELD_CHANGED
from contracts.refusals import Refusal
from contracts.resident_number import get_resident_number
from contracts.retention import retention_min_ms
from node.gateway.sources.service import ServiceSource
from node.web.console.confirmation import require_confirmation
from node.web.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
    invalid_form,
    validate_characters,
    validation_problem,
)
from node.web.console.views.dataset_withdrawal import list_open_grants
from node.web.console.views.translation_inputs import TranslationInputs
from node.web.handlers.datasets import (
    change_dataset,
    draft_dataset,
    list_blocking_grants,
    publish_dataset,
)
from node.web.handlers.grant_descriptions import get_department_title
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import (
    DatasetBody,
    DatasetDraft,
    PublishDryRunResult,
    PublishResult,
)
from node.web.handlers.serializers import to_jsonable
from node.web.handlers.submit import WriteOptions, refusal_problem

CLASSIFICATIONS = ("public", "internal", "personal", "sensitive")
SHARING_CLASSES = ("open", "conditional", "closed")


class ColumnRow(NamedTuple):
    """A source column in the form."""

    name: str
    type: str
    title: str
    meaning: str
    is_selected: bool
    is_published: bool
    about: str
    kind: str


class SourceCheckFailed(Problem):
    """The findings about a source, which the form shows.

    Attributes:
        waiver: The value of "Publish anyway", which identifies each of them. Empty if one of them
            cannot be waived.
    """

    def __init__(self, findings: Sequence[str], *, may_waive: bool) -> None:
        super().__init__("source-check-failed", "\n".join(findings))
        self.waiver = " ".join(map(_identify_finding, findings)) if may_waive else ""


def _identify_finding(finding: str) -> str:
    return hashlib.sha256(finding.encode()).hexdigest()[:16]


async def _handle_publish(ctx: PageContext) -> PageResponse:
    """Show a source's columns, or publish the selected ones as a dataset."""
    name = ctx.path_params["name"]
    dataset = get_dataset(ctx.department.node.view(), ctx.department.name, name)
    if dataset is not None and dataset.status == "withdrawn" and not ctx.form:
        return ctx.redirect(f"/console/catalogue/{ctx.department.name}/{name}")
    source = ctx.department.sources.for_dataset(name)
    if dataset.service if dataset else isinstance(source, ServiceSource):
        return ctx.redirect(f"/console/publish-service?name={name}")
    problem: Problem | None = None
    warnings: tuple[str, ...] = ()
    if ctx.submitted:
        try:
            warnings = tuple(await submit_dataset(ctx, name, partial(_parse_dataset, ctx, name)))
        except Problem as error:
            problem = error
        else:
            if not warnings:
                return ctx.redirect(f"/console/catalogue/{ctx.department.name}/{name}")
    draft = await _load_draft(ctx, name)
    submitted_form = ctx.form
    if ctx.submitted and (problem is None or problem.kind == "edit-conflict"):
        ctx.form = FormData()  # make the form show the published values
    context = _build_context(ctx, name, draft) | {"idempotency_key": ctx.idempotency_key(problem)}
    context["unsent"] = (
        _unsent_text(submitted_form, context) if problem is not None and not ctx.form else ""
    )
    if problem is not None and problem.code == "field-in-use":
        context |= await asyncio.to_thread(_describe_blocking_grants, ctx, name)
    context["waiver"] = problem.waiver if isinstance(problem, SourceCheckFailed) else ""
    status = 200 if problem is None else 422
    return ctx.render(
        "publish_dataset.html", status=status, problem=problem, warnings=warnings, **context
    )


def _describe_blocking_grants(ctx: PageContext, name: str) -> dict[str, Any]:
    """Return the template variables for the grants that use deselected fields. Blocks."""
    kept = [str(item) for item in ctx.form.getlist("field")]
    with open_snapshot(ctx.department) as view:
        grants = list_blocking_grants(view, ctx.department.name, name, kept)
        dataset = get_dataset(view, ctx.department.name, name)
    rows = [(each, [field for field in each.fields_in_use if field not in kept]) for each in grants]
    uses = sum(count for field, count in (dataset.in_use if dataset else ()) if field not in kept)
    return {
        "blocking_grants": rows,
        "has_more_blocking_grants": sum(len(fields) for _, fields in rows) < uses,
    }


async def _load_draft(ctx: PageContext, name: str) -> DatasetDraft:
    """Read the source's columns. If that fails, fall back on those in the submitted form."""
    try:
        return await draft_dataset(ctx.department, ctx.token, name)
    except Problem:
        fields = [
            {"name": key.removeprefix("type."), "type": field_type}
            for key, field_type in ctx.form.multi_items()
            if key.startswith("type.")
        ]
        if not fields:
            raise
        return DatasetDraft(offer={"fields": fields}, columns={}, skipped_columns=[])


def _unsent_text(form: FormData, context: dict[str, Any]) -> str:
    """Return the submitted texts that the form no longer shows, one per line."""
    initial = context["initial"]
    shown = {"title": initial["title"], "description": initial["description"]}
    shown |= {f"meaning.{column.name}": column.meaning for column in context["columns"]}
    shown |= {f"title.{column.name}": column.title for column in context["columns"]}
    return "\n".join(
        f"{key.rpartition('.')[2]}: {text}"
        for key, text in form.multi_items()
        if text and key in shown and text != shown[key]
    )


async def submit_dataset(
    ctx: PageContext, name: str, parse: Callable[[Dataset | None], DatasetBody]
) -> list[str]:
    """Publish or change the dataset, with optimistic concurrency control.

    The form contains the version that the user saw. If it is outdated, nothing is written, because
    the form contains all terms and would overwrite someone else's change.

    Args:
        parse: Parses the form, given the published dataset.

    Returns:
        Warnings about the source.

    Raises:
        Problem: The form is invalid or outdated, or the check of the source or the write failed.
    """
    department, token = ctx.department, ctx.token
    dataset = get_dataset(department.node.view(), department.name, name)
    version, key = (str(ctx.form.get(field, "")) for field in ("version", "idempotency_key"))
    is_retry = key and department.signer.find_first_attempt(token.name, key) is not None

    def check_version() -> None:
        current = get_dataset(department.node.view(), department.name, name)
        if not is_retry and version != str(current.version if current else 0):
            raise Problem("edit-conflict", "")

    check_version()
    body = await asyncio.to_thread(parse, dataset)

    async def write(*, dry_run: bool) -> PublishResult | PublishDryRunResult:
        options = WriteOptions(wait="certified", dry_run=dry_run, key=key or None)
        if version == "0":
            return await publish_dataset(department, token, body, options)
        return await change_dataset(department, token, name, body, options)

    if not is_retry:
        preview = await write(dry_run=True)
        assert isinstance(preview, PublishDryRunResult), "it is a dry run"
        if preview.code is not None:
            raise _explain_refusal(ctx, Refusal(preview.code, preview.detail or ""))
        if body.service is None:  # an operator installs a service's file after its upload here
            _check_findings(ctx, preview)
            body = body.model_copy(update={"accepted_warnings": preview.warnings})
    await asyncio.to_thread(_confirm_dataset, ctx, body, dataset)
    check_version()  # reading the source can take seconds
    return (await write(dry_run=False)).warnings


def _check_findings(ctx: PageContext, preview: PublishDryRunResult) -> None:
    """Raise SourceCheckFailed unless the user has waived every finding about the source."""
    shown = str(ctx.form.get("skip_source_check", "")).split()
    if preview.refusals or any(_identify_finding(each) not in shown for each in preview.warnings):
        raise SourceCheckFailed(preview.warnings, may_waive=not preview.refusals)


def _explain_refusal(ctx: PageContext, refusal: Refusal) -> Problem:
    """Return the problem for a refusal, which marks the input at fault if there is one."""
    inputs = {SUBJECT_FIELD_CHANGED: "subject", CHANGE_FIELD_CHANGED: "change_field"}
    if refusal in inputs and "file" not in ctx.form:
        message = N_(
            "This cannot be changed once the dataset is published. Restore the earlier choice, or "
            "withdraw the dataset and publish another one."
        )
        return invalid_form({inputs[refusal]: ctx._(message)})
    return refusal_problem(refusal)


def _confirm_dataset(ctx: PageContext, body: DatasetBody, dataset: Dataset | None) -> None:
    """Require confirmation of a new dataset's terms, or of all changes to them. Blocks."""
    view, published = ctx.department.node.view(), None
    if dataset is not None:
        published = to_jsonable(dataset.offer) | to_jsonable(view.read_description(dataset))
    rows = list_dataset_rows(
        ctx.translator,
        body.model_dump(mode="json"),
        published,
        department_title=partial(get_department_title, view, language=ctx.translator),
    )
    closing_rows = []
    if dataset is not None and body.sharing == "closed":
        with open_snapshot(ctx.department) as snapshot:
            grants = list_open_grants(ctx, snapshot, dataset)
        closing_rows = describe_closing(ctx.translator, grants)
    require_confirmation(
        ctx,
        "confirm_dataset.html",
        affects=closing_rows or None,
        dataset=dataset,
        offer=body,
        rows=rows,
        closing_rows=closing_rows,
    )


def _parse_dataset(ctx: PageContext, name: str, dataset: Dataset | None) -> DatasetBody:
    """Parse the form of a table. Raises Problem."""
    form = ctx.form
    selected = [str(item) for item in form.getlist("field")]
    subject = str(form.get("subject", ""))
    field_errors = {}
    if not selected:
        field_errors["field"] = ctx._(N_("Select at least one field."))
    elif subject and subject not in selected:
        field_errors["subject"] = ctx._(N_("Publish this field too, or select another one."))
    elif not subject and form.get("classification") in PERSONAL_CLASSIFICATIONS:
        field_errors["subject"] = ctx._(
            N_("This dataset is about individuals. Select the field that identifies them.")
        )
    if form.get("change_field") and form["change_field"] not in selected:
        field_errors["change_field"] = ctx._(N_("Publish this field too, or select another one."))
    about = {field: str(form.get(f"about.{field}", "")) or None for field in selected}
    kinds = {subject: parse_kind(ctx, "subject_kind", field_errors)} if subject else {}
    denied = [each for each in selected if each != subject and form.get(f"kind.{each}") == "none"]
    for field in selected:
        is_identifier = form.get(f"kind.{field}") and field not in denied
        if field != subject and (is_identifier or field in about.values()):
            kinds[field] = parse_kind(ctx, f"kind.{field}", field_errors)
            about[field] = field
    accepted = str(form.get("accepted_malformed", "")).strip() or "0"
    if not re.fullmatch("[0-9]{1,12}", accepted):
        field_errors["accepted_malformed"] = ctx._(N_("Enter a whole number."))
    content = {
        "fields": [
            {
                "name": field,
                "type": "text" if field in kinds else str(form.get(f"type.{field}", "")),
                "title": str(form.get(f"title.{field}", "")).strip(),
                "meaning": str(form.get(f"meaning.{field}", "")).strip(),
                "about": about[field],
            }
            for field in selected
        ],
        "subject_field": subject or None,
        "subject_kinds": kinds,
        "not_resident_numbers": denied,
        "accepted_malformed": 0 if field_errors else int(accepted),
    }
    return parse_offer(ctx, name, dataset, content, field_errors)


def parse_kind(ctx: PageContext, key: str, errors: dict[str, str]) -> str:
    """Return the subject kind in a form's input, and add an error if none is selected."""
    kind = str(ctx.form.get(key, ""))
    if kind not in get_args(SubjectKind):
        errors[key] = ctx._(N_("Select which number identifies the person."))
    return kind


def parse_offer(
    ctx: PageContext,
    name: str,
    dataset: Dataset | None,
    content: dict[str, Any],
    content_errors: dict[str, str],
) -> DatasetBody:
    """Add the form's terms and the immutable ones to a table's or service's own. Raises Problem."""
    form = ctx.form
    field_errors = {
        name: ctx._(N_("Select an option."))
        for name in ("classification", "sharing")
        if name not in form
    }
    field_errors |= ctx.text_errors("title", description=2_000)
    retention_ms = _parse_retention(ctx, dataset, field_errors)
    if field_errors or content_errors:
        raise invalid_form(field_errors | content_errors)
    validate_characters(form.multi_items())
    inputs = TranslationInputs(form, _load_published(ctx, dataset))
    try:
        return DatasetBody.model_validate(
            content
            | inputs.read_dataset()
            | {
                "name": name,
                "fields": [each | inputs.read_field(each["name"]) for each in content["fields"]],
                "title": str(form.get("title", "")).strip(),
                "description": str(form.get("description", "")).strip(),
                "change_field": str(form.get("change_field", "")) or None,
                "classification": str(form.get("classification", "")),
                "sharing": str(form.get("sharing", "")),
                "authoritative": "authoritative" in form,
                "retention_ms": retention_ms,
                "co_approvers": [str(item) for item in form.getlist("approver") if item],
            }
            | _immutable_terms(dataset)
        )
    except ValidationError as error:
        raise validation_problem(error) from None


def _load_published(ctx: PageContext, dataset: Dataset | None) -> Description | None:
    if dataset is None:
        return None
    return ctx.department.node.view().read_description(dataset)


def _get_retention_ms(dataset: Dataset | None) -> int:
    return RETENTION_DEFAULT_MS if dataset is None else dataset.offer.retention_ms


def _parse_retention(ctx: PageContext, dataset: Dataset | None, errors: dict[str, str]) -> int:
    """Return the retention in milliseconds, unchanged if the field is empty, or add an error."""
    text = str(ctx.form.get("retention", "")).strip()
    if not text:
        return _get_retention_ms(dataset)
    retention_ms = round(float(text) * DAY_MS) if re.fullmatch(r"\d{1,6}(\.\d+)?", text) else 0
    minimum_ms = retention_min_ms(ctx.department.node.view())
    if not minimum_ms <= retention_ms <= RETENTION_MAX_MS:
        message = N_("Enter a number of days from %(least)s to %(most)s.")
        least, most = math.ceil(minimum_ms / DAY_MS), RETENTION_MAX_MS // DAY_MS
        errors["retention"] = ctx._(message, least=least, most=most)
    return retention_ms


def _immutable_terms(dataset: Dataset | None) -> dict[str, Any]:
    """Return the terms of a published dataset that cannot be changed."""
    if dataset is None:
        return {}
    origins = [grant_id.hex() for grant_id in dataset.offer.derived_from]
    return {"derived_from": origins, "delivery": dataset.offer.delivery}


def _build_context(ctx: PageContext, name: str, draft: DatasetDraft) -> dict[str, Any]:
    context = build_terms_context(ctx, name, draft.offer, is_edited=bool(ctx.form))
    return context | {
        "field_types": get_args(FieldType),
        "permanent_fields": context["dataset"].permanent_fields if context["dataset"] else (),
        "columns": _list_columns(ctx.form, draft, context["published"], context["published_kinds"]),
        "skipped_columns": draft.skipped_columns,
        "renamed_columns": draft.columns,
    }


def build_terms_context(
    ctx: PageContext, name: str, drafted: dict[str, Any], *, is_edited: bool
) -> dict[str, Any]:
    """Return the context of `publish_macros.html`.

    The form's input, if it `is_edited`, overrides published values, which override drafted ones.
    """
    view, own_department = ctx.department.node.view(), ctx.department.name
    dataset = get_dataset(view, own_department, name)
    initial: dict[str, Any] = dict.fromkeys(("classification", "sharing", "subject_kind")) | drafted
    initial |= {"approvers": (), "authoritative": False, "change_field": None}
    days = f"{_get_retention_ms(dataset) / DAY_MS:.9f}".rstrip("0").rstrip(".")
    initial["retention"] = ctx.form.get("retention", days)
    published: dict[str, Field] = {}
    kinds = dict(dataset.subject_kinds) if dataset else {}
    description = _load_published(ctx, dataset)
    if dataset is not None and description is not None:
        published = {field.name: field for field in description.fields}
        initial |= {
            "title": description.title,
            "description": description.description,
            "subject_field": description.subject_field,
            "subject_kind": kinds.get(description.subject_field or ""),
            "accepted_malformed": description.accepted_malformed,
            "change_field": description.change_field,
            "classification": dataset.offer.classification,
            "sharing": dataset.offer.sharing,
            "authoritative": dataset.offer.authoritative,
            "approvers": dataset.offer.co_approvers,
        }
    form = ctx.form
    if is_edited:
        initial |= {
            "title": form.get("title", ""),
            "description": form.get("description", ""),
            "subject_field": form.get("subject", ""),
            "subject_kind": form.get("subject_kind"),
            "accepted_malformed": form.get("accepted_malformed", ""),
            "change_field": form.get("change_field", ""),
            "classification": form.get("classification"),
            "sharing": form.get("sharing"),
            "authoritative": "authoritative" in form,
            "approvers": form.getlist("approver"),
        }
    approvers = dataset.offer.co_approvers if dataset else ()
    members = {item: get_member(view, item) for item in approvers}
    current_approvers = {
        item for item, entry in members.items() if entry and entry.status != "retired"
    }
    return {
        "name": name,
        "dataset": dataset,
        "initial": initial,
        "published": published,
        "published_kinds": kinds,
        "number_title": get_number_title(ctx),
        "translation_inputs": TranslationInputs(form, description),
        "classifications": CLASSIFICATIONS,
        "decide_days": {item: get_setting(view, f"decide-days-{item}") for item in SHARING_CLASSES},
        "accept_days": {item: get_setting(view, f"accept-days-{item}") for item in SHARING_CLASSES},
        "other_departments": sorted(
            {*get_active_departments(view), *current_approvers} - {own_department}
        ),
    }


def get_number_title(ctx: PageContext) -> str:
    """Return what the consortium calls its resident number, in the reader's language."""
    number = get_resident_number(ctx.department.node.view())
    return ctx._(N_("resident number")) if number is None else ctx.translator.localize(number)


def _list_columns(
    form: FormData, draft: DatasetDraft, published: dict[str, Field], kinds: dict[str, str]
) -> list[ColumnRow]:
    """List the drafted fields, and the published ones even if the source is unavailable."""
    fields = {
        each["name"]: Field(each["name"], each["type"], "", title=each.get("title", ""))
        for each in draft.offer["fields"]
    }
    return [
        ColumnRow(
            name=name,
            type=str(form.get(f"type.{name}", field.type)),
            title=str(form.get(f"title.{name}", field.title)),
            meaning=str(form.get(f"meaning.{name}", field.meaning)),
            is_selected=name in (form.getlist("field") if form else published),
            is_published=name in published,
            about=str((field.about if name in published else form.get(f"about.{name}")) or ""),
            kind=kinds.get(name) or str(form.get(f"kind.{name}", "")),
        )
        for name, field in (fields | published).items()
    ]


PAGES = (WebPage("/console/publish/{name}", _handle_publish, roles=("steward",)),)
