"""Text search among grants, in the words that the reader's list shows.

A grant's text is cached under everything that it is built from. So nothing has to be invalidated,
and a search always reflects the snapshot that it reads. Callers check who may see a grant.
"""

from collections.abc import Hashable
from functools import cache, cached_property
from hashlib import sha256

from contracts.catalogue import get_dataset
from contracts.grants import Grant
from contracts.vocabularies import get_current_terms
from node.replication.storage.ledger_view import LedgerView
from node.system.scan_cache import cache_for_scans
from node.web.console.cells import CellBuilder
from node.web.console.page_context import PageContext

TEXT_CACHE_BYTES = 16 * 1024 * 1024
"""Enough for about 10,000 grants in one language. Others are described for each search."""

_ENTRY_BYTES = 500
"""What a cache entry takes besides its text."""


class GrantSearch:
    """One query in one snapshot."""

    def __init__(self, ctx: PageContext, view: LedgerView, cells: CellBuilder, query: str) -> None:
        self._translator = ctx.translator
        self._view = view
        self._cells = cells
        self._identify_dataset = cache(self._read_dataset_key)
        self._words = [each.encode() for each in query.casefold().split()]

    def matches(self, grant: Grant) -> bool:
        """Return whether each word occurs in a grant's text. Blocks."""
        text = _describe(self._get_key(grant), self._cells, grant)
        return all(map(text.__contains__, self._words))

    @cached_property
    def _wording(self) -> bytes:
        """A digest of what all texts depend on: language, vocabulary and departments' titles."""
        members = self._view.read_members()
        titles = [(name, self._translator.localize(each)) for name, each in members.items()]
        terms = get_current_terms(self._view)
        return sha256(repr((self._translator.tag, titles, terms)).encode()).digest()

    def _read_dataset_key(self, provider: str, name: str) -> Hashable:
        dataset = get_dataset(self._view, provider, name)
        assert dataset is not None, "datasets are never deleted"
        return dataset.document, dataset.removed

    def _get_key(self, grant: Grant) -> Hashable:
        request = grant.request
        return (
            self._wording,
            self._identify_dataset(request.provider, request.dataset),
            grant.grant_id,  # determines the parties, the dataset and whether it is an emergency
            grant.reason,
            request.purpose,
            request.description,
            request.legal_reference,
            request.fields,
        )


@cache_for_scans(
    TEXT_CACHE_BYTES,
    size_of=lambda text: 2 * len(text) + _ENTRY_BYTES,
    key=lambda key, _cells, _grant: key,
)
def _describe(_key: Hashable, cells: CellBuilder, grant: Grant) -> bytes:
    """Return a grant's distinct words in UTF-8, folded."""
    request = grant.request
    texts = [str(cell.value) for cell in cells.identify_grant(grant)]
    texts += [grant.grant_id.hex(), grant.reason, request.legal_reference, *request.fields]
    return " ".join(set(" ".join(texts).casefold().split())).encode()
