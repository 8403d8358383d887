"""Tells an application where to send a person whose consent it lacks."""

from contracts.issuers import get_portal_departments
from node.exchange.errors import ExchangeRefused
from node.handlers.context import DepartmentContext
from node.handlers.problems import Problem, refusal_problem


def exchange_problem(
    department: DepartmentContext, grant_id: bytes, error: ExchangeRefused
) -> Problem:
    """Like `refusal_problem`, but add `consent_url` to the refusal `consent-required`.

    It leads to the department's own portal, or else to the first portal in `[consoles]`. It is null
    if the node knows the URL of none.
    """
    problem = refusal_problem(error)
    if error.code == "consent-required":
        own_url = department.config.console.base_url
        consoles = [(department.name, own_url), *department.node.config.consoles.items()]
        portals = get_portal_departments(department.node.view())
        base = next((url for name, url in consoles if url and name in portals), None)
        if base is None:
            problem.extra["consent_url"] = None
            problem.detail += "; add a portal to this node's [consoles]"
        else:
            url = f"{base}/my-data/consents/new?grant={grant_id.hex()}"
            problem.extra["consent_url"] = url
            # SOAP faults and X-Road errors have no room for further members.
            problem.detail += f"; see {url}"
    return problem
