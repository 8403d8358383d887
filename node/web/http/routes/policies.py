"""Policy routes: publish, look up, simulate and withdraw."""

from typing import Annotated

from fastapi import APIRouter, Path
from starlette.responses import PlainTextResponse

from common.cedar import SCHEMA
from contracts import policies as contract
from node.web.handlers import policies
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.policies import PolicyBody, PolicySimulationResult
from node.web.handlers.schemas.sharing import Decision, DryRunResult, Name, WriteResult
from node.web.handlers.scope import check_scope
from node.web.handlers.submit import write
from node.web.http.authorization import DepartmentDep, Reader, Steward
from node.web.http.parameters import Consistent, Options
from node.web.http.routing import StrictRoute

router = APIRouter(prefix="/policies", tags=["policies"], route_class=StrictRoute)

NamePath = Annotated[Name, Path()]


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
    return await policies.publish_policy(department, token, name, payload, options)


@router.post("/{name}/simulate")
def simulate_policy(
    department: DepartmentDep, token: Steward, name: NamePath, payload: PolicyBody
) -> list[PolicySimulationResult]:
    """Simulate a policy on all requests for the dataset, without writing anything."""
    return policies.simulate_policy(department, token, name, payload)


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
