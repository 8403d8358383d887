"""Tells an application where to send a person whose consent it lacks."""

from contracts.issuers import get_portal
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem, refusal_problem


def exchange_problem(
    department: DepartmentContext, grant_id: bytes, error: ExchangeRefused
) -> Problem:
    """Like `refusal_problem`, but add `consent_url` to the refusal `consent-required`.

    It is null if there is no portal, or if the node does not know the portal's URL.
    """
    problem = refusal_problem(error)
    if error.code == "consent-required":
        portal = get_portal(department.node.view()).department
        own_url = department.config.console.base_url if portal == department.name else ""
        problem.extra["consent_url"] = None
        if portal is None:
            problem.detail += "; nobody can consent until the consortium approves a portal"
        elif not (base := own_url or department.node.config.consoles.get(portal)):
            problem.detail += f"; add the portal, {portal}, to this node's [consoles]"
        else:
            url = f"{base}/my-data/consents/new?grant={grant_id.hex()}"
            problem.extra["consent_url"] = url
            # SOAP faults and X-Road errors have no room for further members.
            problem.detail += f"; see {url}"
    return problem
