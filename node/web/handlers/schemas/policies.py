"""Schemas of the policies that decide grant requests."""

from pydantic import BaseModel, Field

from contracts.policies import POLICY_BYTES_MAX
from node.web.handlers.schemas.sharing import Hex32, RequestModel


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
