"""Routes of policies: publish, look up, try on earlier requests, and withdraw."""

from itertools import islice
from typing import Annotated

from fastapi import APIRouter, Path
from pydantic import BaseModel, Field
from starlette.responses import PlainTextResponse

from audit.cedar import SCHEMA, decide, faults
from contracts import policies as contract
from contracts.catalogue import dataset
from contracts.grants import grant
from contracts.policies import POLICY_BYTES_MAX, policy
from contracts.state import grants_list
from ledger import store_keys
from ledger.store_keys import place_of
from node.http.authorization import Reader, ServiceDep, Steward
from node.http.pagination import Consistent, snapshot_of
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.schemas.sharing import Decision, DryRunResult, Hex32, Model, Name, WriteResult
from node.http.submit import Options, write
from node.replica.ports import StoreReader

router = APIRouter(prefix="/policies", tags=["policies"], route_class=StrictRoute)

NamePath = Annotated[Name, Path()]

TRIED_MAX = 1_000
"""Limit of the newest requests on which a policy is tried."""


class PolicyBody(Model):
    """A policy in Cedar."""

    policy: str = Field(min_length=1, max_length=POLICY_BYTES_MAX)


class PolicyTrialResult(BaseModel):
    """A policy's decision on an earlier request, and that request's real status."""

    grant_id: Hex32
    consumer: str
    purpose: str
    status: str
    verdict: str
    policies: list[str]


@router.get("/schema", response_class=PlainTextResponse)
def schema(_: Reader) -> str:
    """Get the Cedar schema of the facts that a policy may use."""
    return SCHEMA


@router.get("/{publisher}/{name}", response_class=PlainTextResponse, dependencies=[Consistent])
def show_policy(service: ServiceDep, _: Reader, publisher: NamePath, name: NamePath) -> str:
    """Get the policy in force for a dataset."""
    known = policy(service.node.view(), publisher, name)
    if known is None or known.document is None:
        raise Problem("not-found", f"{publisher}/{name} has no policy")
    return service.approver.document(known.document)


@router.post("/{name}", status_code=201)
async def publish_policy(
    service: ServiceDep,
    token: Steward,
    name: NamePath,
    wanted: PolicyBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Publish the policy that decides requests for this department's dataset from now on."""
    _check(wanted)
    body, document = contract.PolicyPublish(name), wanted.policy.encode()
    return await write(service, token, options, kind="policy.publish", body=body, document=document)


@router.post("/{name}/try")
def try_policy(
    service: ServiceDep, _: Steward, name: NamePath, wanted: PolicyBody
) -> list[PolicyTrialResult]:
    """Try a policy on the newest 1,000 requests for the dataset. This writes nothing."""
    _check(wanted)
    department = service.author.department
    with snapshot_of(service) as view:
        offered = dataset(view, department, name)
        if offered is None:
            raise Problem("not-found", f"there is no dataset {department}/{name}")
        tried: list[PolicyTrialResult] = []
        for grant_id in _newest(view.reader, grants_list(department, name)):
            known = grant(view, grant_id)
            assert known is not None, "a listed grant is in the state"
            asked = known.asked
            said = decide(wanted.policy, consumer=known.consumer, request=asked, offered=offered)
            tried.append(
                PolicyTrialResult(
                    grant_id=grant_id.hex(),
                    consumer=known.consumer,
                    purpose=asked.purpose,
                    status=known.status,
                    verdict=said.verdict,
                    policies=list(said.policies),
                )
            )
    return tried


@router.post("/{name}/withdraw")
async def withdraw_policy(
    service: ServiceDep,
    token: Steward,
    name: NamePath,
    decision: Decision,
    options: Options,
) -> WriteResult | DryRunResult:
    """Withdraw the policy of this department's dataset. A steward decides its requests again."""
    body = contract.PolicyWithdraw(name, decision.reason)
    return await write(service, token, options, kind="policy.withdraw", body=body)


def _check(wanted: PolicyBody) -> None:
    found = faults(wanted.policy)
    if found:
        raise Problem("invalid-request", "; ".join(found)[:2_000])


def _newest(reader: StoreReader, list_key: bytes) -> list[bytes]:
    prefix = store_keys.LIST_ITEM + place_of(list_key)
    found = reader.scan(prefix, prefix + b"\xff" * 8, reverse=True)
    return [item for _, item in islice(found, TRIED_MAX)]
