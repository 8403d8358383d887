"""Authorization: the role and the scope of a request's token, which admission has authenticated."""

import re
from collections.abc import Awaitable, Callable
from typing import Annotated

from fastapi import Depends, Path, Request

from audit.id_prefix import ids_of
from node.credentials.tokens import Token
from node.http.problems import Problem
from node.http.schemas.sharing import ShortId
from node.roles import READERS, ROLES
from node.tasks.department import Department


def service_of(request: Request) -> Department:
    """Return the parts of the node for the department of the request's token.

    Without a token, they are those of the department that runs the node.
    """
    service: Department = request.scope.get("state", {}).get("service") or request.app.state.service
    return service


async def _service(request: Request) -> Department:
    return service_of(request)


ServiceDep = Annotated[Department, Depends(_service)]
"""Each dependency costs FastAPI 50 µs a request. So other dependencies call `service_of`."""


def needs(*roles: str) -> Callable[[Request], Awaitable[Token]]:
    """Make a dependency that requires a token of one of these roles.

    It is a coroutine, because the framework runs other functions in a thread for each request.
    """

    async def check(request: Request) -> Token:
        token: Token = request.scope["state"]["token"]
        if token.role not in roles:
            allowed = ", ".join(roles)
            raise Problem("wrong-role", f"{token.name} is {token.role}; this takes {allowed}")
        return token

    return check


APP_ROLES = ("app", "steward")

Reader = Annotated[Token, Depends(needs(*READERS))]
Anybody = Annotated[Token, Depends(needs(*ROLES))]
Portal = Annotated[Token, Depends(needs("portal"))]
Steward = Annotated[Token, Depends(needs("steward"))]
Delegate = Annotated[Token, Depends(needs("delegate"))]
App = Annotated[Token, Depends(needs(*APP_ROLES))]
Auditor = Annotated[Token, Depends(needs("auditor", "steward"))]
Asker = Annotated[Token, Depends(needs("app", "steward", "auditor"))]
Operator = Annotated[Token, Depends(needs("operator"))]


# Ids in addresses and bodies: whole ones, or an unambiguous beginning.
#
# The command line shows the first 16 characters of an id, and people copy them.


def whole_id(service: Department, text: str, *, what: str) -> str:
    """Return the one id that begins with `text`, by this node's store. A whole id is not looked up.

    what: "grant", "proposal", "record key" or "record". Raises Problem unless exactly one id fits.
    """
    if re.fullmatch("[0-9a-f]{1,64}", text) is None:
        raise Problem("invalid-request", f"a {what} has an id of up to 64 digits from 0 to f")
    if len(text) == 64:
        return text
    ids = ids_of(service.node.store, text, what=what)
    if not ids:
        raise Problem("not-found", f"there is no {what} {text}…")
    if len(ids) > 1:
        raise Problem("invalid-request", f"{text} means more than one {what}: give more of the id")
    return ids[0]


async def _grant(request: Request, grant_id: Annotated[ShortId, Path()]) -> str:
    return whole_id(service_of(request), grant_id, what="grant")


async def _proposal(request: Request, proposal_id: Annotated[ShortId, Path()]) -> str:
    return whole_id(service_of(request), proposal_id, what="proposal")


async def _key(request: Request, key: Annotated[ShortId, Path()]) -> str:
    return whole_id(service_of(request), key, what="record key")


async def _record(request: Request, record_id: Annotated[ShortId, Path()]) -> str:
    return whole_id(service_of(request), record_id, what="record")


GrantPath = Annotated[str, Depends(_grant)]
ProposalPath = Annotated[str, Depends(_proposal)]
KeyPath = Annotated[str, Depends(_key)]
RecordPath = Annotated[str, Depends(_record)]
