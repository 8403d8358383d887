"""Policy routes: publish, look up, simulate and withdraw."""

from typing import Annotated

from fastapi import APIRouter, Path
from pydantic import BaseModel, Field
from starlette.responses import PlainTextResponse

from audit.cedar import SCHEMA, evaluate_policy, validate_policy
from contracts import policies as contract
from contracts.catalogue import get_dataset
from contracts.grants import get_grant
from contracts.policies import POLICY_BYTES_MAX
from contracts.state import grants_list
from node.handlers.ledger_reads import iter_latest_items, open_snapshot
from node.handlers.problems import Problem
from node.handlers.schemas.sharing import (
    Decision,
    DryRunResult,
    Hex32,
    Name,
    RequestModel,
    WriteResult,
)
from node.handlers.scope import check_scope
from node.handlers.submit import write
from node.http.authorization import DepartmentDep, Reader, Steward
from node.http.parameters import Consistent, Options
from node.http.routing import StrictRoute

router = APIRouter(prefix="/policies", tags=["policies"], route_class=StrictRoute)

NamePath = Annotated[Name, Path()]

SIMULATED_MAX = 1_000
"""How many of the latest grant requests a simulation covers."""


class PolicyBody(RequestModel):
    """A policy in the Cedar language."""

    policy: str = Field(min_length=1, max_length=POLICY_BYTES_MAX)


class PolicySimulationResult(BaseModel):
    """A policy's decision on a past request, with that request's actual status."""

    grant_id: Hex32
    consumer: str
    purpose: str
    status: str
    verdict: str
    policies: list[str]


@router.get("/schema", response_class=PlainTextResponse)
def get_policy_schema(_: Reader) -> str:
    """Get the Cedar schema of the attributes that a policy may use."""
    return SCHEMA


@router.get("/{publisher}/{name}", response_class=PlainTextResponse, dependencies=[Consistent])
def get_policy(
    department: DepartmentDep, token: Reader, publisher: NamePath, name: NamePath
) -> str:
    """Get a dataset's current policy."""
    check_scope(token, f"{publisher}/{name}")
    state = contract.get_policy(department.node.view(), publisher, name)
    if state is None or state.document is None:
        raise Problem("not-found", f"{publisher}/{name} has no policy")
    return department.approver.read_policy(state.document)


@router.post("/{name}", status_code=201)
async def publish_policy(
    department: DepartmentDep,
    token: Steward,
    name: NamePath,
    payload: PolicyBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Publish the policy that decides requests for this department's dataset from now on."""
    _validate(payload)
    body, document = contract.PolicyPublish(name), payload.policy.encode()
    return await write(
        department, token, options, kind="policy.publish", body=body, document=document
    )


@router.post("/{name}/simulate")
def simulate_policy(
    department: DepartmentDep, token: Steward, name: NamePath, payload: PolicyBody
) -> list[PolicySimulationResult]:
    """Simulate a policy on the latest 1,000 requests for the dataset, without writing anything."""
    _validate(payload)
    publisher = department.name
    check_scope(token, f"{publisher}/{name}")
    with open_snapshot(department) as view:
        offered = get_dataset(view, publisher, name)
        if offered is None:
            raise Problem("not-found", f"there is no dataset {publisher}/{name}")
        results: list[PolicySimulationResult] = []
        for grant_id in iter_latest_items(view.reader, grants_list(publisher, name), SIMULATED_MAX):
            grant_state = get_grant(view, grant_id)
            assert grant_state is not None, "a listed grant is in the state"
            request = grant_state.latest_request
            decision = evaluate_policy(
                payload.policy, consumer=grant_state.consumer, request=request, dataset=offered
            )
            results.append(
                PolicySimulationResult(
                    grant_id=grant_id.hex(),
                    consumer=grant_state.consumer,
                    purpose=request.purpose,
                    status=grant_state.status,
                    verdict=decision.verdict,
                    policies=list(decision.policies),
                )
            )
    return results


@router.post("/{name}/withdraw")
async def withdraw_policy(
    department: DepartmentDep,
    token: Steward,
    name: NamePath,
    decision: Decision,
    options: Options,
) -> WriteResult | DryRunResult:
    """Withdraw the policy of this department's dataset, so that a steward decides its requests."""
    body = contract.PolicyWithdraw(name, decision.reason)
    return await write(department, token, options, kind="policy.withdraw", body=body)


def _validate(payload: PolicyBody) -> None:
    errors = validate_policy(payload.policy)
    if errors:
        raise Problem("invalid-request", "; ".join(errors)[:2_000])
