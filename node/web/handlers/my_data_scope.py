"""Describes what My data searched: which numbers, and which datasets it cannot fully cover."""

from collections.abc import Iterator

from contracts.coverage import find_uncovered
from contracts.grants import Grant
from contracts.periods import get_provider_periods
from contracts.resident_number import get_resident_number
from contracts.usage_index import is_disclosed
from contracts.usage_index_proofs import iter_period_grants
from node.privacy.oidc.id_token import VerifiedSubject
from node.replication.storage.ledger_view import LedgerView
from node.system.threads import REQUEST_POOL, in_thread
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.schemas.my_data import PersonView, UncoveredDataset


def describe_person(department: DepartmentContext, subject: VerifiedSubject) -> PersonView:
    """Return the signed-in person's numbers, and what the consortium calls them."""
    number = get_resident_number(department.node.view())
    assert number is not None, "the ledger accepts no issuer without it"
    return PersonView(
        identifiers=list(subject.identifiers),
        number_title=number.title,
        number_translations=dict(number.translations),
        represented_until_ms=subject.represents_until_ms,
    )


async def list_uncovered(department: DepartmentContext, *, since_ms: int) -> list[UncoveredDataset]:
    """List the datasets that an access log from this Unix time on covers partly or not at all."""
    return await in_thread(_list_uncovered, department, since_ms, executor=REQUEST_POOL)


def _list_uncovered(department: DepartmentContext, since_ms: int) -> list[UncoveredDataset]:
    now_ms = department.node.clock.now_ms()  # not ledger time, which a leader may postdate
    with open_snapshot(department) as view:
        datasets = {f"{each.publisher}/{each.offer.name}": each for each in view.datasets()}
        providers = {each.publisher for each in datasets.values() if each.status == "withdrawn"}
        used = _iter_used_grants(view, providers, since_ms)
        disclosed = (grant for grant in used if is_disclosed(grant, now_ms))
        uncovered = find_uncovered(datasets.values(), disclosed)
        members = view.read_members()
    return [
        UncoveredDataset(
            provider=dataset.publisher,
            provider_title=members[dataset.publisher].title or dataset.publisher,
            dataset=dataset.offer.name,
            dataset_title=dataset.title,
            coverage=uncovered[name],
        )
        for name, dataset in datasets.items()
        if name in uncovered
    ]


def _iter_used_grants(view: LedgerView, providers: set[str], since_ms: int) -> Iterator[Grant]:
    for provider in providers:
        for period in get_provider_periods(view, provider).retained.values():
            if period.end_ms > since_ms:
                for grant, _ in iter_period_grants(view.reader.get, view, provider, period.number):
                    yield grant
