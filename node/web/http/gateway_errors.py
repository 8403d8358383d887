"""Converts the node's own errors into the form that the client of a service expects."""

import json
from typing import Any

from starlette.datastructures import Headers, MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from node.gateway.protocols import soap
from node.web.handlers.problems import ERROR_HEADER
from node.web.http.admission import CALL_PATHS, XROAD_SOAP_PATH

_XROAD_TYPES = {
    403: "Server.ServerProxy.AccessDenied",
    404: "Server.ServerProxy.UnknownService",
    502: "Server.ServerProxy.ServiceFailed",
}


class GatewayErrorMiddleware:
    """Rewrites the problem details of service calls, whichever layer raised them.

    A service's own errors pass unchanged, because only the node can set `Concordat-Error`.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        if (scope["method"], scope["path"]) == ("POST", "/"):  # The console has only GET here.
            scope["path"] = XROAD_SOAP_PATH
        if not CALL_PATHS.fullmatch(scope["path"]):
            await self._app(scope, receive, send)
            return
        start: Message | None = None

        async def send_converted(message: Message) -> None:
            nonlocal start
            if ERROR_HEADER in Headers(raw=message.get("headers", [])):
                start = message
                return
            if start is not None:  # Problem details have one body message.
                message["body"] = _convert(scope, start, message["body"])
                MutableHeaders(scope=start)["content-length"] = str(len(message["body"]))
                await send(start)
            await send(message)

        await self._app(scope, receive, send_converted)


def _convert(scope: Scope, start: Message, body: bytes) -> bytes:
    """Return the new body of an error, and adapt its status and headers."""
    problem, headers = json.loads(body), MutableHeaders(scope=start)
    if problem["status"] == 401:  # Some clients send a password only after a challenge.
        headers.append("www-authenticate", 'Basic realm="concordat"')
    if scope["path"].startswith("/r1/"):
        return _convert_to_xroad(problem, headers)
    request = Headers(scope=scope)
    version = soap.detect_version(request.get("content-type", ""))
    # Until a route has found the service, only the request can show that the client speaks SOAP.
    seems_soap = scope["path"] == XROAD_SOAP_PATH or version == "1.2" or "soapaction" in request
    if scope.get("state", {}).get("is_soap", seems_soap):
        return _convert_to_fault(problem, start, version)
    return body


def _convert_to_fault(problem: dict[str, Any], start: Message, version: soap.Version) -> bytes:
    """Convert to a SOAP fault, with the status that clients expect of one, or a challenge."""
    headers, status = MutableHeaders(scope=start), problem["status"]
    is_sender = status < 500 and status != 429
    if status != 401:
        start["status"] = 400 if version == "1.2" and is_sender else 500
    headers["content-type"] = f"{soap.MEDIA_TYPES[version]}; charset=utf-8"
    detail = f"{problem['detail']}. {problem['remedy']}"
    return soap.encode_fault(version, headers[ERROR_HEADER], detail, is_sender=is_sender)


def _convert_to_xroad(problem: dict[str, Any], headers: MutableHeaders) -> bytes:
    """Convert to the error of the X-Road message protocol for REST, §4.6."""
    status = problem["status"]
    default = "Client.BadRequest" if status < 500 else "Server.ClientProxy.InternalError"
    headers["x-road-error"] = error_type = _XROAD_TYPES.get(status, default)
    headers["content-type"] = "application/json;charset=utf-8"
    message = f"{headers[ERROR_HEADER]}: {problem['detail']}. {problem['remedy']}"
    error = {"type": error_type, "message": message, "detail": headers["x-request-id"]}
    return json.dumps(error).encode()
