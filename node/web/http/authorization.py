"""Token authorization: role checks for requests that admission has authenticated.

Also provides the FastAPI dependencies that expand abbreviated IDs in URL paths.
"""

from collections.abc import Awaitable, Callable
from typing import Annotated

from fastapi import Depends, Path, Request

from node.roles import READER_ROLES, ROLES
from node.web.handlers.catch_up import resolve_grant_id
from node.web.handlers.context import DepartmentContext
from node.web.handlers.id_resolution import resolve_id
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import ShortId
from node.web.tokens import Token


def get_department(request: Request) -> DepartmentContext:
    """Return the department for which `node.web.http.admission` admitted the request."""
    department: DepartmentContext = request.scope["state"]["department"]
    return department


async def _department(request: Request) -> DepartmentContext:
    return get_department(request)


DepartmentDep = Annotated[DepartmentContext, Depends(_department)]
"""Injects the department into a route.

Other dependencies call `get_department` directly, because each level costs 50 µs per request.
"""


def require_role(*roles: str) -> Callable[[Request], Awaitable[Token]]:
    """Create a dependency that requires a token with one of these roles.

    It is a coroutine, because FastAPI would run a plain function in a thread for each request.
    """

    async def check(request: Request) -> Token:
        token: Token = request.scope["state"]["token"]
        if token.role not in roles:
            allowed = ", ".join(roles)
            raise Problem(
                "wrong-role",
                f"token {token.name} has the role {token.role}; allowed roles: {allowed}",
            )
        return token

    return check


Reader = Annotated[Token, Depends(require_role(*READER_ROLES))]
ReaderOrApp = Annotated[Token, Depends(require_role(*READER_ROLES, "app"))]
ReaderOrReporter = Annotated[Token, Depends(require_role(*READER_ROLES, "reporter"))]
Verifier = Annotated[Token, Depends(require_role(*READER_ROLES, "app", "portal"))]
AnyRole = Annotated[Token, Depends(require_role(*ROLES))]
Portal = Annotated[Token, Depends(require_role("portal"))]
Steward = Annotated[Token, Depends(require_role("steward"))]
Delegate = Annotated[Token, Depends(require_role("delegate"))]
App = Annotated[Token, Depends(require_role("app", "steward"))]
Reporter = Annotated[Token, Depends(require_role("reporter"))]
Submitter = Annotated[Token, Depends(require_role("steward", "delegate", "operator"))]
Auditor = Annotated[Token, Depends(require_role("auditor", "steward"))]
AppOrAuditor = Annotated[Token, Depends(require_role("app", "steward", "auditor"))]
AuditorOrDpo = Annotated[Token, Depends(require_role("auditor", "steward", "dpo"))]
Dpo = Annotated[Token, Depends(require_role("dpo"))]
Operator = Annotated[Token, Depends(require_role("operator"))]


# IDs in URLs and bodies may be abbreviated to an unambiguous prefix, because the CLI shows only the
# first 16 characters and users copy them.


async def _resolve_grant_id(request: Request, grant_id: Annotated[ShortId, Path()]) -> str:
    department, token = get_department(request), request.state.token
    return await resolve_grant_id(department, token, grant_id, is_read=request.method == "GET")


async def _resolve_proposal_id(request: Request, proposal_id: Annotated[ShortId, Path()]) -> str:
    return resolve_id(get_department(request), proposal_id, what="proposal")


async def _resolve_key(request: Request, key: Annotated[ShortId, Path()]) -> str:
    return resolve_id(get_department(request), key, what="record key")


async def _resolve_record_id(request: Request, record_id: Annotated[ShortId, Path()]) -> str:
    return resolve_id(get_department(request), record_id, what="record", token=request.state.token)


GrantPath = Annotated[str, Depends(_resolve_grant_id)]
ProposalPath = Annotated[str, Depends(_resolve_proposal_id)]
KeyPath = Annotated[str, Depends(_resolve_key)]
RecordPath = Annotated[str, Depends(_resolve_record_id)]
