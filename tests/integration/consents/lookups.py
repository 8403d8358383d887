"""Shows whether a consent is in force: at the portal, and by a lookup."""

from typing import Any

from support import id_tokens
from support.consents import TOKEN
from support.node_pair import PURPOSE, Pair

from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers.context import DepartmentContext
from node.web.handlers.schemas.consents import IdTokenBody
from node.web.http.routes import consents as routes


async def list_statuses(portal: DepartmentContext, number: Any) -> list[str]:
    body = IdTokenBody(id_token=id_tokens.token(number))
    return [each.status for each in (await routes.list_consents(portal, TOKEN, body)).consents]


def build_lookup(grant_id: bytes, *numbers: str) -> DataRequest:
    query = {"where": {"id_number": {"in": list(numbers)}}}
    return DataRequest(grant_id, PURPOSE, "case", query, ("name",), "tester")


async def is_released(pair: Pair, grant_id: bytes, *numbers: str) -> bool:
    """Look persons up, and return False if that is refused for lack of consent."""
    request, desk = build_lookup(grant_id, *numbers), pair.consumer
    try:
        (await desk.consumer.exchange(request, timeout_s=10.0)).close()
    except ExchangeRefused as error:
        if error.code != "consent-required":
            raise
        return False
    return True
