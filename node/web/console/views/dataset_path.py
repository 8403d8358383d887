"""Resolves the dataset that a page's path names."""

from contracts.catalogue import Dataset, get_dataset
from contracts.state import View
from node.errors import LocalizedText
from node.web.console.page_context import PageContext
from node.web.handlers.problems import Problem


def get_path_dataset(ctx: PageContext, view: View) -> Dataset:
    """Return the dataset of the path parameters `publisher` and `name`. Raises Problem."""
    publisher, name = ctx.path_name("publisher"), ctx.path_name("name")
    dataset = get_dataset(view, publisher, name)
    if dataset is None:
        dataset_id = f"{publisher}/{name}"
        raise Problem(
            "not-found", LocalizedText("dataset %(name)s does not exist", name=dataset_id)
        )
    return dataset
