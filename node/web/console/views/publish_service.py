"""The page that publishes or changes a service, based on its OpenAPI or WSDL file.

The node keeps nothing between the upload and the confirmation: the form carries the file.
"""

import asyncio
import base64
import re
import zlib
from functools import partial
from typing import Any

from msgspec.structs import replace
from starlette.datastructures import FormData

from common.i18n import N_
from contracts.catalogue import Dataset, get_dataset
from node.gateway.drafting.config_editor import format_source
from node.gateway.drafting.interfaces import InvalidDescription
from node.gateway.drafting.published_files import compute_digest
from node.gateway.drafting.reachability import is_batch_operation
from node.gateway.drafting.review import (
    OperationReview,
    add_subject_field,
    apply_review,
    correct_operation,
    start_review,
)
from node.gateway.drafting.services import ServiceProposal, propose_service
from node.gateway.sources.service import DESCRIPTION_BYTES_MAX
from node.roles import READER_ROLES
from node.web.console.page_context import PageContext, PageResponse, WebPage, invalid_form
from node.web.console.views.publish_dataset import (
    build_terms_context,
    parse_kind,
    parse_offer,
    submit_dataset,
)
from node.web.handlers.datasets import find_spelling_error
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import DatasetBody
from node.web.handlers.scope import check_scope
from node.web.handlers.serializers import to_jsonable
from node.web.handlers.service_files import (
    get_description_file,
    get_file_name,
    read_configured_file,
)


async def _handle_publish(ctx: PageContext) -> PageResponse:
    """Ask for a file, show the operations in it, or publish the confirmed ones."""
    name = str(ctx.form.get("name", ctx.query.get("name", ""))).strip()
    try:
        data = await _load_file(ctx, name)
        if not data:
            return ctx.render("upload_service.html", name=name, problem=None)
        proposal = await asyncio.to_thread(_propose, ctx, name, data)
    except Problem as error:
        return ctx.render("upload_service.html", status=422, name=name, problem=error)
    if "file" not in ctx.form:
        ctx.form = FormData({"identifier": str(ctx.form.get("identifier", ""))})
    problem: Problem | None = None
    warnings: list[str] | None = None
    if ctx.submitted and "file" in ctx.form:
        try:
            parse = partial(_parse_service, ctx, name, data, proposal)
            warnings = await submit_dataset(ctx, name, parse)
        except Problem as error:
            problem = error
    has_source = name in ctx.department.sources.datasets
    if warnings == [] and has_source:
        return ctx.redirect(f"/console/catalogue/{ctx.department.name}/{name}")
    if problem is not None and problem.kind == "edit-conflict":
        ctx.form = FormData()  # make the form show the published values
    context = await asyncio.to_thread(_build_context, ctx, name, data, proposal)
    return ctx.render(
        "publish_service.html",
        status=200 if problem is None else 422,
        problem=problem,
        is_published=warnings is not None,
        warnings=warnings if has_source else [],  # the page explains how to add the source
        has_source=has_source,
        idempotency_key=ctx.idempotency_key(problem),
        **context,
    )


async def _load_file(ctx: PageContext, name: str) -> bytes | None:
    """Return the file that is in the form, or else the one that node.toml names."""
    if not (name or ctx.form):
        return None
    if not re.fullmatch("[a-z0-9]([a-z0-9-]{0,62}[a-z0-9])?", name):
        message = ctx._(N_("Use only lowercase letters, digits and inner hyphens."))
        raise invalid_form({"name": message})
    check_scope(ctx.token, f"{ctx.department.name}/{name}")
    try:
        if "file" in ctx.form:
            packed = base64.b64decode(str(ctx.form["file"]))
            return await asyncio.to_thread(
                zlib.decompressobj().decompress, packed, DESCRIPTION_BYTES_MAX
            )
        uploaded = base64.b64decode(str(ctx.form.get("upload", "")))
        data = uploaded or await read_configured_file(ctx.department, name)
    except ValueError, zlib.error, OSError:
        raise invalid_form({"upload": ctx._(N_("The file cannot be read."))}) from None
    if ctx.submitted and not data:
        raise invalid_form({"upload": ctx._(N_("This field is required."))})
    return data


def _propose(ctx: PageContext, name: str, data: bytes) -> ServiceProposal:
    node = ctx.department.node
    dataset = get_dataset(node.view(), ctx.department.name, name)
    previous = node.view().read_description(dataset) if dataset else None
    identifiers = str(ctx.form.get("identifier", ""))[:200].replace(",", " ").split()
    try:
        return propose_service(data, identifiers=identifiers, previous=previous)
    except InvalidDescription as error:
        raise invalid_form({"upload": f"{error}. {error.remedy}"}) from None


def _read_reviews(form: FormData, proposal: ServiceProposal) -> dict[str, OperationReview]:
    """Return the submitted decisions, or the proposed ones if there are none yet."""

    def read_lines(key: str) -> tuple[str, ...]:
        return tuple(filter(None, map(str.strip, str(form.get(key, "")).split("\n"))))

    if "file" not in form:
        return start_review(proposal)
    return {
        name: OperationReview(
            publish=name in form.getlist("operation"),
            effect="read" if form.get(f"effect.{name}") == "read" else "write",
            idempotent=form.get(f"effect.{name}") == "idempotent",
            request=read_lines(f"request.{name}"),
            response=read_lines(f"response.{name}"),
            closed=name in form.getlist("closed"),
        )
        for name in start_review(proposal)
    }


def _parse_service(
    ctx: PageContext, name: str, data: bytes, proposal: ServiceProposal, dataset: Dataset | None
) -> DatasetBody:
    """Parse the review form. Raises Problem."""
    reviews, field_errors = _read_reviews(ctx.form, proposal), {}
    for operation in proposal.service.operations:
        try:
            if reviews[operation.name].publish:
                correct_operation(operation, reviews[operation.name])
        except InvalidDescription as error:
            field_errors[f"operation.{operation.name}"] = f"{error}. {error.remedy}"
    if not any(review.publish for review in reviews.values()):
        field_errors["operation"] = ctx._(N_("Select at least one operation."))
    if field_errors:
        return parse_offer(ctx, name, dataset, {}, field_errors)
    try:
        description = apply_review(proposal, reviews)
        assert description.service is not None
        content = to_jsonable(description) | {"classification": ctx.form.get("classification")}
        add_subject_field(content)
        digest = compute_digest(data, description.service.operations, content["subject_field"])
    except InvalidDescription as error:
        raise invalid_form({"operation": f"{error}. {error.remedy}"}) from None
    content["service"]["description_digest"] = digest.hex()
    content["service"]["xroad_id"] = str(ctx.form.get("xroad_id", "")).strip()
    spelling = content["service"]["spelling"] = str(ctx.form.get("spelling", "")).strip()
    service = replace(description.service, spelling=spelling)
    if (spelling_error := find_spelling_error(ctx.department, service)) is not None:
        field_errors["spelling"] = spelling_error
    if subject := content["subject_field"]:
        content["subject_kinds"] = {subject: parse_kind(ctx, "subject_kind", field_errors)}
    return parse_offer(ctx, name, dataset, content, field_errors)


def _build_context(
    ctx: PageContext, name: str, data: bytes, proposal: ServiceProposal
) -> dict[str, Any]:
    description = proposal.description
    settings = {
        "kind": "service",
        "dataset": name,
        "url": proposal.url if proposal.url.startswith("http") else "https://…",
        "description": get_file_name(name, proposal.service, data),
    }
    drafted = to_jsonable(description)
    return build_terms_context(ctx, name, drafted, is_edited="file" in ctx.form) | {
        "proposal": proposal,
        "reviews": _read_reviews(ctx.form, proposal),
        "batch_operations": [
            op.name for op in proposal.service.operations if is_batch_operation(op)
        ],
        "meanings": {field.name: field.meaning for field in description.fields},
        "file": base64.b64encode(zlib.compress(data)).decode(),
        "source": format_source(name, settings),
    }


async def _download_file(ctx: PageContext) -> PageResponse:
    publisher, name = ctx.path_params["publisher"], ctx.path_params["name"]
    return ctx.attach(await get_description_file(ctx.department, ctx.token, publisher, name))


PAGES = (
    WebPage("/console/publish-service", _handle_publish, roles=("steward",), accepts_files=True),
    WebPage(
        "/console/catalogue/{publisher}/{name}/description", _download_file, roles=READER_ROLES
    ),
)
