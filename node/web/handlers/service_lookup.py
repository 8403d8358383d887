"""Finds the service of a call, by its name or by its X-Road identifier."""

import asyncio
import time
from functools import partial

from contracts.application_grants import list_application_grants
from contracts.catalogue import Dataset, get_dataset
from contracts.dataset_lifecycle import is_offered
from node.replication.runtime.node import Node
from node.system.threads import in_thread
from node.web.handlers.catch_up import read_with_catch_up
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_choice import get_named_grant, is_counted, list_held_grants
from node.web.handlers.grant_directory import GrantName
from node.web.handlers.problems import Problem
from node.web.handlers.scope import check_scope
from node.web.tokens import Token

XROAD_INDEX_AGE_S_MAX = 10.0
"""Time after which the catalogue is scanned again for X-Road identifiers, if the ledger grew."""


def get_service(department: DepartmentContext, token: Token, provider: str, name: str) -> Dataset:
    """Return a service. Raises Problem if there is none, or it is outside the token's scope."""
    check_scope(token, f"{provider}/{name}")
    view = department.node.executed_view()
    dataset = get_dataset(view, provider, name) if (provider + name).isascii() else None
    if dataset is None or dataset.service is None:
        raise Problem("not-found", "there is no such service; GET /v1/datasets lists them")
    return dataset


def _was_granted(department: DepartmentContext, token: Token, dataset: Dataset, named: str) -> bool:
    """Return whether a token has or had a grant on a service, unless it names another service's."""
    name = f"{dataset.publisher}/{dataset.offer.name}"
    if named and get_named_grant(department, token, named).request.dataset_name != name:
        return False
    view = department.node.executed_view()
    grants = list_application_grants(view, department.name, name, token.application)
    return token.covers(name) and bool(grants)


async def _has_grant(department: DepartmentContext, dataset: Dataset, name: GrantName) -> bool:
    held = await list_held_grants(department, f"{dataset.publisher}/{dataset.offer.name}", name)
    return any(is_counted(each.grant) for each in held)


class XRoadIndex:
    """Resolves X-Road identifiers, for which the ledger's state has no index.

    Any publisher can claim any identifier. So only the services on which the caller has a grant
    count, and an ended grant counts too: its calls must not silently go to another claimant.
    """

    def __init__(self) -> None:
        self._names: dict[str, list[tuple[str, str]]] = {}
        self._height = -1
        self._scanned_s = 0.0
        self._lock = asyncio.Lock()

    async def resolve(
        self,
        department: DepartmentContext,
        token: Token,
        xroad_id: str,
        named_grant: str,
        description: str | None,
    ) -> list[Dataset]:
        """Return the services with an identifier on which a token has a grant. Never empty.

        All have the same publisher. There may be several, because X-Road addresses all SOAP
        services of a subsystem alike.

        Raises:
            Problem: There is no such service, or several publishers claim the identifier.
        """
        find = partial(self._find, department, token, xroad_id, named_grant)
        found = await read_with_catch_up(department, find, lambda found: not found)
        if not found or time.monotonic() - self._scanned_s > XROAD_INDEX_AGE_S_MAX:
            await self._refresh(department.node)
            found = find()
        if not found:
            raise Problem("not-found", "this token has no grant on a service with this X-Road ID")
        if len(found) > 1:
            name = GrantName(token.application, description=description)
            found = [each for each in found if await _has_grant(department, each, name)] or found
        view = department.node.executed_view()
        if len({dataset.publisher for dataset in found}) > 1:
            raise ambiguous_xroad_id(found)
        return [dataset for dataset in found if is_offered(view, dataset)] or found[:1]

    def _find(
        self, department: DepartmentContext, token: Token, xroad_id: str, named_grant: str
    ) -> list[Dataset]:
        view = department.node.executed_view()
        return [
            dataset
            for dataset in (get_dataset(view, *name) for name in self._names.get(xroad_id, ()))
            if dataset and dataset.service and dataset.service.xroad_id == xroad_id
            if _was_granted(department, token, dataset, named_grant)
        ]

    async def _refresh(self, node: Node) -> None:
        async with self._lock:
            height = node.tip().height
            if height != self._height:
                self._names = await in_thread(self._scan, node)
            self._height = height
            self._scanned_s = time.monotonic()

    def _scan(self, node: Node) -> dict[str, list[tuple[str, str]]]:
        names: dict[str, list[tuple[str, str]]] = {}
        for dataset in node.view().datasets():
            if dataset.service and dataset.service.xroad_id:
                name = dataset.publisher, dataset.offer.name
                names.setdefault(dataset.service.xroad_id, []).append(name)
        return names


def ambiguous_xroad_id(claimants: list[Dataset]) -> Problem:
    """Return the problem for an X-Road identifier that could mean several services."""
    names = ", ".join(f"{dataset.publisher}/{dataset.offer.name}" for dataset in claimants)
    return Problem(
        "invalid-call",
        f"{names} have the same X-Road ID; limit the token to one, or send Concordat-Description "
        "or Concordat-Grant",
    )
