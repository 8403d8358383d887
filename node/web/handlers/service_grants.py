"""Finds the service and the grant of a call, which an unmodified client does not name."""

import asyncio
import time
from functools import partial

from contracts.catalogue import Dataset, get_dataset
from contracts.grants import Grant, find_grant_refusal, get_grant
from contracts.state import consumer_grants_list
from node.replication.runtime.node import Node
from node.system.threads import in_thread
from node.web.handlers.catch_up import is_invalid, read_with_catch_up
from node.web.handlers.context import DepartmentContext
from node.web.handlers.id_resolution import resolve_id
from node.web.handlers.problems import Problem
from node.web.handlers.scope import check_may_use, check_scope, may_see_grant
from node.web.tokens import Token

RECENT_GRANTS_MAX = 128
"""Only this many of a department's latest grants on a service are found without being named."""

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


def list_grants(
    department: DepartmentContext, token: Token, dataset: Dataset, named: str
) -> list[Grant]:
    """Return the grants on a service that a token may use, valid or not, newest first.

    Args:
        named: The ID or ID prefix of the only grant to consider, or empty.

    Raises:
        Problem: The named grant does not exist, or is not for this token.
    """
    node = department.node
    provider = dataset.publisher
    name = dataset.offer.name
    view = node.executed_view()
    if named:
        grant_id = resolve_id(department, named, what="grant", token=token)
        grant = get_grant(view, bytes.fromhex(grant_id))
        if grant is None:
            raise Problem("not-found", f"there is no grant {grant_id}")
        check_may_use(department.name, token, grant)
        return [grant] if grant.request.dataset_name == f"{provider}/{name}" else []
    list_key = consumer_grants_list(department.name, provider, name)
    grant_ids = node.view().list_items(list_key).latest(RECENT_GRANTS_MAX)
    grants = (get_grant(view, grant_id) for grant_id in grant_ids)
    return [grant for grant in grants if grant and may_see_grant(token, department.name, grant)]


async def find_call_grant(
    department: DepartmentContext, token: Token, dataset: Dataset, named: str, operation: str
) -> Grant:
    """Return the grant for a call. Raises the same as `list_grants` and `select_grant`."""
    service = f"{dataset.publisher}/{dataset.offer.name}"

    def read() -> Grant:
        grants = list_grants(department, token, dataset, named)
        return select_grant(department.node, grants, service, operation)

    return await read_with_catch_up(department, read, lambda grant: is_invalid(department, grant))


def select_grant(node: Node, grants: list[Grant], service: str, operation: str) -> Grant:
    """Return the only valid grant that covers an operation of `service` (provider/name).

    If none is valid, return the one that most likely was meant. The provider then decides, and
    records its denial.

    Raises:
        Problem: No grant covers the operation, or several valid ones do.
    """
    covering = [grant for grant in grants if operation in grant.request.fields]
    if not covering:
        detail = f"no grant for this token covers the operation {operation}"
        command = f"request {service} --application NAME --purpose TERM --legal-basis TERM --field"
        if approved := [grant for grant in grants if grant.status == "approved"]:
            command = f"amend {approved[0].grant_id.hex()[:16]} --add-field"
        detail += (
            ". Your steward can ask the provider for it with: "
            f"concordat grant {command} {operation}"
        )
        raise Problem("denied", detail, code="field-not-granted")
    view = node.executed_view()
    now_ms = node.ledger_clock.now_ms()
    valid = [grant for grant in covering if find_grant_refusal(view, grant, time_ms=now_ms) is None]
    if len(valid) > 1:
        choices = ", ".join(
            f"{each.grant_id.hex()[:16]} ({each.request.purpose})" for each in valid
        )
        detail = f"several grants cover {operation}; name one in Concordat-Grant: {choices}"
        raise Problem("invalid-call", detail)
    return valid[0] if valid else max(covering, key=_was_approved)


def _was_approved(grant: Grant) -> bool:
    return grant.status not in ("requested", "refused")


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
        self, department: DepartmentContext, token: Token, xroad_id: str, named_grant: str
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
        if len({dataset.publisher for dataset in found}) > 1:
            raise ambiguous_xroad_id(found)
        return [dataset for dataset in found if dataset.status == "offered"] or found[:1]

    def _find(
        self, department: DepartmentContext, token: Token, xroad_id: str, named_grant: str
    ) -> list[Dataset]:
        view = department.node.executed_view()
        return [
            dataset
            for dataset in (get_dataset(view, *name) for name in self._names.get(xroad_id, ()))
            if dataset and dataset.service and dataset.service.xroad_id == xroad_id
            if any(map(_was_approved, list_grants(department, token, dataset, named_grant)))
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
        f"{names} have the same X-Road ID; limit the token to one, or send Concordat-Grant",
    )
