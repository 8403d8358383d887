"""The pages that tell a data subject which department is responsible for a dataset.

The ledger has no addresses of departments, so a publisher gives one in the dataset's description.
The catalogue is not public, so the pages require a sign-in and show nothing else of that text.
"""

import re
from itertools import islice

from contracts.catalogue import Dataset, Description, get_dataset
from node.errors import LocalizedText
from node.web.console.field_labels import load_description
from node.web.console.page_context import PUBLIC, PageContext, PageResponse, WebPage
from node.web.console.subject_sessions import (
    HOME,
    await_session,
    parse_return_url,
    render_sign_in,
    run_in_thread,
)
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem

DATASETS_MAX = 200
"""Datasets on one page of the list from which a person chooses."""

# Chinese text has no spaces, so its characters and punctuation also separate words.
_WORD = re.compile(r"[^\s\u2e80-\u9fff\uff00-\uffef]+")
_PUNCTUATION = ".,;:!?()[]<>\"'“”„‘’«»"

_LABEL = r"[\w-]+:"
_WEB_ADDRESS = r"https?://[\w.:-]+(?:[/?#]\S*)?"  # without a user name or password
_EMAIL_ADDRESS = r"[\w.+'-]{1,64}@[\w-]+(?:\.[\w-]+)+"
_ADDRESS = re.compile(f"(?:{_LABEL})?({_WEB_ADDRESS}|{_EMAIL_ADDRESS})")


def find_addresses(text: str) -> list[str]:
    """Return the words of a description that are web or email addresses.

    Only whole words count, because a part of an address would lead to somebody else.
    """
    matches = (_ADDRESS.fullmatch(word.strip(_PUNCTUATION)) for word in _WORD.findall(text))
    return [match[1] for match in matches if match]


async def _show_registers(ctx: PageContext) -> PageResponse:
    """List the personal datasets, whether or not anybody has read them."""
    session = await await_session(ctx)
    if session is None:
        return await render_sign_in(ctx)
    datasets = await run_in_thread(ctx, _list_datasets, ctx)
    return ctx.render(
        "my_data_registers.html",
        subject_session=session,
        datasets=datasets[:DATASETS_MAX],
        has_more=len(datasets) > DATASETS_MAX,
    )


def _list_datasets(ctx: PageContext) -> list[Dataset]:
    with open_snapshot(ctx.department) as view:
        offered = view.iter_offered_datasets(after=ctx.query.get("after", ""))
        listed = (each for each in offered if each.is_personal and _is_about_people(each))
        return list(islice(listed, DATASETS_MAX + 1))


def _is_about_people(dataset: Dataset) -> bool:
    return dataset.is_about_people and not dataset.is_access_log


async def _show_contact(ctx: PageContext) -> PageResponse:
    """Show a dataset's publisher and addresses. An application links here with `return_to`."""
    return_to, session = parse_return_url(ctx), await await_session(ctx)
    if session is None:
        return await render_sign_in(ctx)
    publisher, name = ctx.path_params["publisher"], ctx.path_params["name"]
    description = await run_in_thread(ctx, _describe_dataset, ctx, publisher, name)
    return ctx.render(
        "my_data_contact.html",
        subject_session=session,
        publisher=publisher,
        dataset_title=description.title,
        addresses=find_addresses(description.description),
        return_to=return_to,
    )


def _describe_dataset(ctx: PageContext, publisher: str, name: str) -> Description:
    """Describe a dataset about people, even a withdrawn one. Blocks. Raises Problem."""
    with open_snapshot(ctx.department) as view:
        dataset = get_dataset(view, publisher, name)
        if dataset is None or not _is_about_people(dataset):
            raise Problem("not-found", LocalizedText("there is no such register about people"))
        return load_description(view, publisher, name, ctx.translator)


PAGES = (
    WebPage(f"{HOME}/contacts", _show_registers, roles=PUBLIC),
    WebPage(f"{HOME}/contacts/{{publisher}}/{{name}}", _show_contact, roles=PUBLIC),
)
