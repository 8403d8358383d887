"""Finds what a department has to do next before it shares data, for `next_step.html`."""

from typing import Literal, NamedTuple

from contracts.catalogue import get_dataset
from contracts.consortium import get_active_departments
from contracts.grants import find_grant_usability_refusal, serves_my_data
from node.replication.storage.ledger_view import LedgerView
from node.web.console.page_context import PageContext
from node.web.handlers.catalogue_search import is_internal


class NextStep(NamedTuple):
    """A step towards the first exchange. `target` is the name of a dataset, or a grant's id."""

    kind: Literal["admit", "connect", "publish", "request", "use", "wait"]
    target: str = ""


def find_next_step(ctx: PageContext, view: LedgerView) -> NextStep | None:
    """Return the user's next step, or None if there is none for her role. Blocks."""
    role, members = ctx.token.role, get_active_departments(view)
    if role not in ("steward", "operator", "delegate") or ctx.department.name not in members:
        return None
    is_alone = len(members) == 1
    if role == "delegate":
        return NextStep("admit") if is_alone else None
    step = _find_stewards_step(ctx, view, is_alone=is_alone)
    return step if role == "steward" or step == NextStep("connect") else None


def _find_stewards_step(ctx: PageContext, view: LedgerView, *, is_alone: bool) -> NextStep | None:
    name, now_ms = ctx.department.name, ctx.department.node.ledger_clock.now_ms()
    has_grants, held = False, []
    for grant in ctx.open_grants.involving(view, name, now_ms=now_ms):
        if serves_my_data(view, grant):
            continue
        if grant.receipts.count:
            return None
        has_grants = True
        if grant.consumer == name:
            held.append(grant)
    for grant in reversed(held):
        if find_grant_usability_refusal(view, grant, time_ms=now_ms) is None:
            return NextStep("use", grant.grant_id.hex())
    if has_grants:
        return None
    if unpublished := list_unpublished_datasets(ctx):
        return NextStep("publish", unpublished[0])
    datasets = view.iter_offered_datasets()
    publishers = {each.publisher for each in datasets if not is_internal(each, name)}
    if publishers - {name}:
        return NextStep("request")
    if not publishers:
        return NextStep("connect")
    return NextStep("admit" if is_alone else "wait")


def list_unpublished_datasets(ctx: PageContext) -> list[str]:
    """Return the datasets that the department has a source for but has not published."""
    own_department, view = ctx.department.name, ctx.department.node.view()
    return [
        name
        for name in ctx.department.sources.datasets
        if get_dataset(view, own_department, name) is None
    ]
