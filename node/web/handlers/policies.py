"""Publishes and simulates policies. `node.gateway.policies` applies them to new grant requests."""

from common.cedar import evaluate_policy, find_policy_errors, find_timestamp_errors
from contracts import policies as contract
from contracts.catalogue import get_dataset
from contracts.grants import get_grant
from contracts.state import grants_list
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.policies import PolicyBody, PolicySimulationResult
from node.web.handlers.schemas.sharing import DryRunResult, WriteResult
from node.web.handlers.scope import check_scope
from node.web.handlers.submit import WriteOptions, write
from node.web.tokens import Token


async def publish_policy(
    department: DepartmentContext,
    token: Token,
    name: str,
    payload: PolicyBody,
    options: WriteOptions,
) -> WriteResult | DryRunResult:
    """Publish the policy that decides pending and future requests for this department's dataset."""
    _validate(department, name, payload)
    body = contract.PolicyPublish(name)
    document = payload.policy.encode()
    return await write(
        department, token, options, kind="policy.publish", body=body, document=document
    )


def simulate_policy(
    department: DepartmentContext, token: Token, name: str, payload: PolicyBody
) -> list[PolicySimulationResult]:
    """Simulate a policy on all requests for the dataset, without writing anything."""
    _validate(department, name, payload)
    publisher = department.name
    check_scope(token, f"{publisher}/{name}")
    with open_snapshot(department) as view:
        offered = get_dataset(view, publisher, name)
        if offered is None:
            raise Problem("not-found", f"there is no dataset {publisher}/{name}")
        results: list[PolicySimulationResult] = []
        for grant_id in reversed(view.list_items(grants_list(publisher, name))):
            grant_state = get_grant(view, grant_id)
            assert grant_state is not None, "a listed grant is in the state"
            if grant_state.emergency is not None:
                continue  # no policy decides an emergency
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


def _validate(department: DepartmentContext, name: str, payload: PolicyBody) -> None:
    errors = find_policy_errors(payload.policy)
    dataset = get_dataset(department.node.view(), department.name, name)
    if not errors and dataset is not None:
        errors = find_timestamp_errors(payload.policy, dataset)
    if errors:
        raise Problem("invalid-request", "; ".join(errors)[:2_000])
