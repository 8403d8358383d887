"""The pages on which a data subject sends requests, and follows each to its end.

One form serves all kinds of request. Its URL says what the request is about:

    /my-data/requests/new?access=…&session=…             explanation, to the access's consumer
    /my-data/requests/new?dataset=tax-office/incomes     the other kinds, to the dataset's holder

An application links to the second with `kind` and `field` to preselect, and with `return_to`.
Sending a form twice creates one request (`node.privacy.subject_requests`).
"""

from collections.abc import Sequence
from functools import cache, partial
from itertools import islice
from typing import NamedTuple, cast
from urllib.parse import urlencode

from common.i18n import N_
from contracts.catalogue import ACCESS_LOG_DATASET, Dataset, get_dataset
from contracts.consortium import get_setting
from contracts.grants import Grant, get_grant
from contracts.subject_requests import NOTIFIED_KINDS, TEXT_LENGTH_MAX, RequestDraft, RequestKind
from node.console.confirmation import require_confirmation
from node.console.field_labels import list_meanings, load_description
from node.console.page_context import PUBLIC, PageContext, PageResponse, WebPage, invalid_form
from node.console.subject_sessions import (
    HOME,
    SubjectSession,
    await_session,
    explain_unlisted,
    get_tagged_session,
    has_valid_csrf_token,
    in_thread,
    parse_return_url,
    render_sign_in,
)
from node.console.views.my_data import get_access
from node.errors import LocalizedText
from node.handlers.ledger_reads import iter_offered_datasets, open_snapshot
from node.handlers.my_data import authenticate_person
from node.handlers.problems import Problem
from node.handlers.schemas.my_data import AccessLogEntry
from node.handlers.subject_requests import submit_for_person
from node.privacy.document_sync import DocumentGaps
from node.privacy.request_documents import Access, SubjectRequest

REQUESTS = f"{HOME}/requests"

DATASETS_MAX = 200
"""Datasets on one page of the list from which a person chooses."""


class Register(NamedTuple):
    """A dataset in the words that a data subject sees.

    Attributes:
        fields: The meaning of each field that a request can name, by name.
    """

    holder: str
    name: str
    title: str
    fields: dict[str, str]


def _load_register(ctx: PageContext, holder: str, name: str) -> Register:
    """Describe a dataset about people, even a withdrawn one. Blocks. Raises Problem."""
    with open_snapshot(ctx.department) as view:
        dataset = get_dataset(view, holder, name)
        if dataset is None or dataset.subject_field is None:
            raise Problem("not-found", LocalizedText("there is no such register about people"))
        description = load_description(view, holder, name, ctx.translator)
    operations = () if description.service is None else description.service.operations
    fields = [field for each in operations for field in each.response_fields]
    names = [field.name for field in (fields if operations else description.fields)]
    meanings = {each: list_meanings(description, [each], ctx.translator)[0] for each in names}
    return Register(holder, name, description.title, meanings)


# Sending a request


async def _handle_form(ctx: PageContext) -> PageResponse:
    """Show the form for a request, or send it."""
    return_to, number = parse_return_url(ctx), ctx.query.get("access")
    session = await (await_session(ctx) if number is None else get_tagged_session(ctx))
    if session is None or (ctx.submitted and not has_valid_csrf_token(ctx, session)):
        return await render_sign_in(ctx, resume=number is None)
    if number is not None:
        entry = await get_access(ctx, session, number)
        about: AccessLogEntry | Register = entry
    elif "dataset" in ctx.query:
        holder, _, name = ctx.query["dataset"].partition("/")
        about = await in_thread(ctx, _load_register, ctx, holder, name)
    else:
        return await in_thread(ctx, _render_registers, ctx, session)
    problem = None
    if ctx.submitted:
        try:
            draft, access = _parse_form(ctx, about)
            if isinstance(about, Register) and draft.kind == "erasure":
                fields = [about.fields[name] for name in draft.fields]
                require_confirmation(
                    ctx,
                    "confirm_erasure.html",
                    register=about,
                    fields=fields,
                    subject_session=session,
                )
            request = await submit_for_person(ctx.department, session.id_token, draft, access)
        except Problem as error:
            if error.kind == "sign-in-refused":
                return await render_sign_in(ctx, resume=number is None)
            problem = error
        else:
            query = f"?{urlencode({'return_to': return_to})}" if return_to else ""
            return ctx.redirect(f"{REQUESTS}/{request.state.request_id.hex()}{query}")
    return ctx.render(
        "my_data_request_form.html",
        status=200 if problem is None else 409,
        subject_session=session,
        access=None if isinstance(about, Register) else about,
        register=about if isinstance(about, Register) else None,
        chosen=ctx.form or ctx.request.query_params,
        deadline_ms=get_setting(ctx.department.node.view(), "request-deadline-ms"),
        return_to=return_to,
        problem=problem,
    )


def _parse_form(
    ctx: PageContext, about: AccessLogEntry | Register
) -> tuple[RequestDraft, Access | None]:
    """Return the submitted request, and the access that it is about. Raises Problem."""
    errors = ctx.text_errors("text", text=TEXT_LENGTH_MAX)
    if isinstance(about, Register) and ctx.form.get("kind") not in NOTIFIED_KINDS:
        errors["kind"] = ctx._(N_("Choose the type of request."))
    if errors:
        raise invalid_form(errors)
    text = str(ctx.form["text"]).strip()
    if isinstance(about, Register):
        kind = cast("RequestKind", ctx.form["kind"])
        fields = tuple(name for name in about.fields if name in ctx.form.getlist("field"))
        return RequestDraft(kind, about.holder, text, about.name, fields), None
    receipt = about.receipts[0]
    exchange_id = None if receipt.exchange_id is None else bytes.fromhex(receipt.exchange_id)
    grant_id, record_id = bytes.fromhex(about.grant_id), bytes.fromhex(receipt.record_id)
    access = Access(grant_id, record_id, exchange_id, about.time_ms)
    return RequestDraft("explanation", about.consumer, text), access


def _render_registers(ctx: PageContext, session: SubjectSession) -> PageResponse:
    """Render the datasets about people, whether or not anybody has read them. Blocks."""
    with open_snapshot(ctx.department) as view:
        offered = iter_offered_datasets(view, after=ctx.query.get("after", ""))
        datasets = list(islice(filter(_is_about_people, offered), DATASETS_MAX + 1))
    return ctx.render(
        "my_data_registers.html",
        subject_session=session,
        datasets=datasets[:DATASETS_MAX],
        has_more=len(datasets) > DATASETS_MAX,
    )


def _is_about_people(dataset: Dataset) -> bool:
    return dataset.is_personal and dataset.offer.name != ACCESS_LOG_DATASET


# Following requests


async def _list_requests(
    ctx: PageContext, session: SubjectSession
) -> tuple[Sequence[SubjectRequest], DocumentGaps]:
    person = await authenticate_person(ctx.department, session.id_token)
    return await ctx.department.subject_requests.list_for_person(person)


async def _show_requests(ctx: PageContext) -> PageResponse:
    session = await await_session(ctx)
    if session is None:
        return await render_sign_in(ctx, resume=True)
    requests, gaps = await _list_requests(ctx, session)
    registers = await in_thread(ctx, _load_registers, ctx, requests)
    return ctx.render(
        "my_data_requests.html",
        subject_session=session,
        requests=list(zip(requests, registers, strict=True)),
        gaps=gaps,
    )


def _load_registers(ctx: PageContext, requests: Sequence[SubjectRequest]) -> list[Register | None]:
    """Return the dataset that each request is about, or None if it names none. Blocks."""
    load = cache(partial(_load_register, ctx))
    registers = []
    for request in requests:
        name = None if request.content is None else request.content.draft.dataset
        registers.append(None if name is None else load(request.state.body.addressee, name))
    return registers


def _load_recipient_grants(ctx: PageContext, grant_ids: Sequence[str]) -> dict[str, Grant | None]:
    """Return grants by their hexadecimal ids. Blocks."""
    with open_snapshot(ctx.department) as view:
        return {each: get_grant(view, bytes.fromhex(each)) for each in grant_ids}


async def _show_request(ctx: PageContext) -> PageResponse:
    """Show each step of a request, if the signed-in person sent it."""
    return_to, session = parse_return_url(ctx), await await_session(ctx)
    if session is None:
        return await render_sign_in(ctx, resume=True)
    requests, gaps = await _list_requests(ctx, session)
    own = {each.state.request_id.hex(): each for each in requests}
    request = own.get(ctx.path_params["request_id"])
    if request is None:
        raise explain_unlisted(gaps, LocalizedText("you sent no such request through this portal"))
    [register] = await in_thread(ctx, _load_registers, ctx, [request])
    notices = await ctx.department.notices.fetch_status(request.state.request_id, session.id_token)
    recipients = () if notices is None else notices.recipients or ()
    grants = await in_thread(ctx, _load_recipient_grants, ctx, [x.grant_id for x in recipients])
    return ctx.render(
        "my_data_request.html",
        subject_session=session,
        request=request,
        register=register,
        notices=notices,
        grants=grants,
        return_to=return_to,
    )


PAGES = (
    WebPage(REQUESTS, _show_requests, roles=PUBLIC),
    WebPage(f"{REQUESTS}/new", _handle_form, roles=PUBLIC),
    WebPage(f"{REQUESTS}/{{request_id}}", _show_request, roles=PUBLIC),
)
