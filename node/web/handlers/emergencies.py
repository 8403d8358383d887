"""Declares an emergency, which requests a short-lived grant (`contracts.emergencies`)."""

import msgspec

from contracts import emergencies as contract
from contracts.catalogue import get_dataset
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grants import build_grant_request, catch_up_with_dataset
from node.web.handlers.schemas.sharing import DryRunResult, EmergencyBody, WriteResult
from node.web.handlers.submit import WriteOptions, write
from node.web.tokens import Token


async def declare_emergency(
    department: DepartmentContext, token: Token, payload: EmergencyBody, options: WriteOptions
) -> WriteResult | DryRunResult:
    """Declare an emergency as the consumer."""
    await catch_up_with_dataset(department, payload)

    def body(first_attempt: contract.EmergencyStart | None) -> contract.EmergencyStart:
        request = build_grant_request(
            department, payload, None if first_attempt is None else first_attempt.request
        )
        dataset = get_dataset(department.node.view(), payload.provider, payload.dataset)
        if payload.modes is None and dataset and dataset.subject_field and not dataset.service:
            request = msgspec.structs.replace(request, modes=("lookup",))
        return contract.EmergencyStart(request, payload.situation)

    return await write(department, token, options, kind="emergency.start", body=body)
