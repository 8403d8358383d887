"""Table cells that name departments, datasets, fields and purposes in the reader's language."""

from collections.abc import Collection, Set
from dataclasses import asdict
from functools import cache, partial
from urllib.parse import urlencode

from contracts.catalogue import get_dataset
from contracts.consortium import get_member
from contracts.grants import Grant
from contracts.vocabularies import get_current_terms
from node.replication.storage.ledger_view import LedgerView
from node.web.console.dashboard import Period
from node.web.console.page_context import PageContext
from node.web.console.tables import Cell
from node.web.handlers.grant_descriptions import load_field_titles
from node.web.statistics.reader import Selection

FIELDS_SHOWN_MAX = 12
"""Number of fields that a cell shows on the page. The download has all of them."""


def grant_url(ctx: PageContext, grant_id: str) -> str:
    """Return the URL of a grant's page, or "" if the user's role may not open it."""
    return f"/console/requests/{grant_id}" if ctx.token.role == "steward" else ""


def exchanges_url(
    period: Period | None = None, selection: Selection | None = None, **filters: object
) -> str:
    """Return the URL of a list of exchanges. `views.exchange_list` describes the filters."""
    values = asdict(selection or Selection()) | filters
    query = urlencode({name: value for name, value in values.items() if value is not None})
    parts = [query, "" if period is None else period.query]
    return "/console/exchanges?" + "&".join(filter(None, parts))


def total_cell(
    total: float | None,
    outcome: str,
    period: Period | None = None,
    selection: Selection | None = None,
    **filters: object,
) -> Cell:
    """Return a number of requests, with a link to them unless there are none."""
    url = exchanges_url(period, selection, **filters, outcome=outcome) if total else ""
    return Cell(total, url=url)


class CellBuilder:
    """Builds cells from a state snapshot. Names link to their drill-down pages.

    Args:
        query: The query string of these links, which selects the period.
    """

    def __init__(self, ctx: PageContext, view: LedgerView, query: str = "") -> None:
        self._ctx = ctx
        self._query = f"?{query}" if query else ""
        self._load_field_titles = cache(partial(load_field_titles, view, language=ctx.translator))
        self._terms = get_current_terms(view)
        # A table can have thousands of rows, which name the same few departments and datasets.
        self._get_member = cache(partial(get_member, view))
        self._get_dataset = cache(partial(get_dataset, view))

    def department(self, name: str) -> Cell:
        """Return a department's title."""
        member = self._get_member(name)
        if member is None:
            return Cell(name)
        return self._link(self._ctx.translator.localize(member) or name, f"departments/{name}")

    def dataset(self, dataset_id: str) -> Cell:
        """Return the title of the dataset or service "publisher/name"."""
        publisher, _, name = dataset_id.partition("/")
        dataset = self._get_dataset(publisher, name) if name else None
        if dataset is None:
            return Cell(dataset_id)
        return self._link(self._ctx.translator.localize(dataset), f"datasets/{dataset_id}")

    def application(self, application_id: str) -> Cell:
        """Return the title of the application "department/name". The name is empty for none."""
        department, _, name = application_id.partition("/")
        if not name:
            return Cell(self._ctx._("not named"))
        return self._link(self.applications(department, [name]), f"applications/{application_id}")

    def applications(self, department: str, names: Collection[str]) -> str:
        """Return the titles of a department's applications."""
        return self._ctx.translator.format_applications(department, names, self._terms)

    def fields(self, dataset_id: str, names: Collection[str]) -> Cell:
        """Return the titles of a dataset's fields. Of a service, only the operations are named."""
        known = self._load_field_titles(dataset_id)
        titles = [known.get(name) or name.replace("_", " ") for name in names]
        join, hidden = self._ctx._(", ").join, len(titles) - FIELDS_SHOWN_MAX
        more = f" {self._ctx._('and %(count)s more', count=hidden)}" if hidden > 0 else ""
        return Cell(join(titles), join(titles[:FIELDS_SHOWN_MAX]) + more)

    def purpose(self, grant: Grant, versions: Set[int] = frozenset()) -> Cell:
        """Return a grant's purpose and the consumer's own words, with a link for stewards.

        Args:
            versions: The versions to describe, by default the current one. The words are shown
                only if these versions agree on them.
        """
        _, request = self._ctx.translator, grant.request
        descriptions = {grant.get_terms(version).description for version in versions}
        description, *others = descriptions or {request.description}
        text = _.format_term(request.purpose, self._terms, "" if others else description)
        return Cell(text, url=grant_url(self._ctx, grant.grant_id.hex()))

    def grant(self, grant: Grant, description: str) -> Cell:
        """Like `purpose` with these words, and marks an emergency."""
        text = self._ctx.translator.format_term(grant.request.purpose, self._terms, description)
        if grant.emergency is not None:
            text = self._ctx._("Emergency: %(purpose)s", purpose=text)
        return Cell(text, url=grant_url(self._ctx, grant.grant_id.hex()))

    def identify_grant(self, grant: Grant) -> list[Cell]:
        """Return a grant's purpose, consumer, dataset, provider and fields."""
        request = grant.request
        return [
            self.grant(grant, request.description),
            self.department(grant.consumer),
            self.dataset(request.dataset_name),
            self.department(request.provider),
            self.fields(request.dataset_name, request.fields),
        ]

    def _link(self, text: str, path: str) -> Cell:
        return Cell(text, url=f"/console/overview/{path}{self._query}")
