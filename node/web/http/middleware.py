"""ASGI middleware for every request: proxies, HTTP conventions, failures and metrics."""

import ipaddress
import re
import secrets
import time
from urllib.parse import quote, urlsplit

import structlog
from starlette.datastructures import Headers
from starlette.requests import ClientDisconnect
from starlette.responses import RedirectResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send
from uvicorn.middleware.proxy_headers import ProxyHeadersMiddleware

from common.tokens import EXPIRY_HEADER
from ledger.timestamps import format_rfc3339
from node.config import parse_trusted_networks
from node.replication.runtime.node import Node
from node.web.handlers.problems import Problem
from node.web.http.admission import CALL_PATHS, CONSOLE_PATHS, HEALTH_PATHS, STREAM_PATHS
from node.web.tokens import Token

SECURITY_HEADERS = (
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"no-referrer"),
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
    (b"cross-origin-resource-policy", b"same-origin"),
)
"""Security headers for every response: no script execution, MIME sniffing, framing or embedding."""


log = structlog.get_logger("concordat")

_VALID_REQUEST_ID = re.compile(r"[A-Za-z0-9._-]{1,64}")
_NON_DEFAULT_PORT = re.compile(r"(?!(80|443)$)[0-9]{1,5}")


class TrustedProxyMiddleware:
    """Applies `X-Forwarded-For`, `-Proto`, `-Host` and `-Port` from `http.trusted_proxies`.

    They replace the request's client address, scheme and `Host` header. From any other sender they
    are ignored. A reload of the setting applies to the next request.
    """

    def __init__(self, app: ASGIApp, node: Node) -> None:
        self._app = app
        self._node = node
        self._configure(node.config.http.trusted_proxies)

    def _configure(self, setting: str) -> None:
        self._setting = setting
        self._networks = parse_trusted_networks(setting)
        self._proxied: ASGIApp = ProxyHeadersMiddleware(  # type: ignore[assignment]
            self._app,  # type: ignore[arg-type]
            [str(network) for network in self._networks],
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        if self._setting != self._node.config.http.trusted_proxies:
            self._configure(self._node.config.http.trusted_proxies)
        if client := scope.get("client"):  # a listener on `::` reports IPv4 clients in IPv6 form
            scope["client"] = client[0].removeprefix("::ffff:"), client[1]
        # Uvicorn's middleware handles the other two headers only.
        host = self._get_forwarded_host(Headers(scope=scope))
        if host and self._is_trusted(scope):
            others = [(name, value) for name, value in scope["headers"] if name != b"host"]
            scope["headers"] = [(b"host", host.encode("latin-1")), *others]
        await self._proxied(scope, receive, send)

    def _get_forwarded_host(self, headers: Headers) -> str:
        """Return the host and port that the nearest proxy reports, or "" if it reports neither."""
        host, port = (
            ",".join(headers.getlist(name)).rpartition(",")[2].strip()
            for name in ("x-forwarded-host", "x-forwarded-port")
        )
        if not _NON_DEFAULT_PORT.fullmatch(port):
            return host
        host = host or headers.get("host", "")
        # Behind a port mapping, a proxy reports a port that clients do not use.
        is_public = host == urlsplit(self._node.config.console.public_url).netloc
        return host if is_public or ":" in host.rpartition("]")[2] else f"{host}:{port}"

    def _is_trusted(self, scope: Scope) -> bool:
        if not scope.get("client"):
            return False
        address = ipaddress.ip_address(scope["client"][0])
        return any(address in network for network in self._networks)


class SubPathMiddleware:
    """Removes the node's sub-path from a request's path, unless the proxy has already done so.

    The sub-path becomes the ASGI `root_path`. Everything behind this middleware therefore decides
    on the same path, wherever the node is published, and adds `root_path` to the URLs that it
    emits.

    Args:
        root_path: Such as "/housing", or "" for none. It needs no percent-encoding.
    """

    def __init__(self, app: ASGIApp, root_path: str) -> None:
        self._app = app
        self._root_path = root_path

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        root = scope["root_path"] = self._root_path
        has_root = root and (scope["raw_path"] + b"/").startswith(f"{root}/".encode())
        # After a proxy has removed the sub-path, a second one could evade the proxy's rules.
        if has_root and not Headers(scope=scope).get("x-forwarded-prefix"):
            scope["path"] = scope["path"].removeprefix(root) or "/"
            scope["raw_path"] = scope["raw_path"].removeprefix(root.encode()) or b"/"
        await self._app(scope, receive, send)


class ConventionsMiddleware:
    """Serves HEAD and OPTIONS (RFC 9110 §9.3), and removes trailing slashes from pages' URLs.

    Service calls are exempt, because a service defines its own methods and paths.
    """

    def __init__(self, app: ASGIApp, *, has_console: bool) -> None:
        self._app = app
        self._has_console = has_console

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        method, path, root = scope["method"], scope["path"], scope["root_path"]
        if root and f"{path}/".startswith(f"{root}/"):
            # Starlette's router would remove this sub-path too, after admission had seen it.
            problem = Problem("not-found", f"{root} is repeated or percent-encoded in the path")
            await problem.response()(scope, receive, send)
        elif method not in ("GET", "HEAD", "OPTIONS") or CALL_PATHS.fullmatch(path):
            await self._app(scope, receive, send)
        elif target := self._find_redirect(path):
            query = scope["query_string"].decode("latin-1")
            url = root + quote(target) + (f"?{query}" if query else "")
            await RedirectResponse(url)(scope, receive, send)
        elif method == "HEAD":
            await self._app({**scope, "method": "GET"}, receive, _omit_body(send))
        elif method == "GET":
            await self._app(scope, receive, send)
        elif path in HEALTH_PATHS:  # HAProxy checks health with OPTIONS by default
            await self._app({**scope, "method": "GET"}, receive, send)
        else:
            await self._app(scope, receive, _report_methods(send))

    def _find_redirect(self, path: str) -> str | None:
        if path == "/":
            return None if self._has_console else "/docs"
        is_page = path.endswith("/") and (path == "/docs/" or CONSOLE_PATHS.fullmatch(path))
        return path.rstrip("/") if is_page else None


def _omit_body(send: Send) -> Send:
    """End a response after its headers. A stream then sees a disconnect, and stops."""

    async def send_headers(message: Message) -> None:
        if message["type"] == "http.response.start":
            await send(message)
            await send({"type": "http.response.body"})

    return send_headers


def _report_methods(send: Send) -> Send:
    """Turn a router's 405 into the response to OPTIONS, which has the same `Allow` header."""
    is_replaced = False

    async def send_methods(message: Message) -> None:
        nonlocal is_replaced
        if message.get("status") == 405:
            is_replaced = True
            allow = (b"allow", dict(message["headers"])[b"allow"])
            await send(
                {
                    "type": message["type"],
                    "status": 200,
                    "headers": [allow, (b"content-length", b"0")],
                }
            )
            await send({"type": "http.response.body"})
        elif not is_replaced:
            await send(message)

    return send_methods


class RequestMiddleware:
    """Adds the standard response headers, maps unhandled errors to 500 and records metrics.

    Every response carries an `X-Request-ID`, which the log repeats if the request fails. A valid ID
    in the request is echoed, so that the client can match the response to it: 1 to 64 letters,
    digits, dots, hyphens or underscores. Otherwise the ID is random.
    """

    def __init__(self, app: ASGIApp, node: Node) -> None:
        self._app = app
        self._node = node

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        request_id = Headers(scope=scope).get("x-request-id", "")
        if not _VALID_REQUEST_ID.fullmatch(request_id):
            request_id = secrets.token_hex(8)
        started_s = time.monotonic()
        status: int | None = None

        async def send_with_headers(message: Message) -> None:
            nonlocal status
            if message["type"] == "http.response.start":
                status = message["status"]
                present = dict(message["headers"])
                defaults = self._default_headers(scope, request_id)
                missing = [(name, value) for name, value in defaults if name not in present]
                message["headers"] = [*message["headers"], *missing]
            await send(message)

        try:
            await self._app(scope, receive, send_with_headers)
        except ClientDisconnect:
            status = None  # nobody received the error response, so it is not counted
            return
        except Exception:
            log.error("a request failed", request_id=request_id)  # Uvicorn logs the traceback
            if status is None:
                response = Problem("internal-error", "see the node's log").response()
                response.headers["Connection"] = "close"
                await response(scope, receive, send_with_headers)
            raise
        finally:
            if status is not None and not STREAM_PATHS.fullmatch(scope["path"]):
                duration_s = time.monotonic() - started_s
                self._node.metrics.observe_request(
                    _metric_kind(scope), f"{status // 100}xx", duration_s
                )

    def _default_headers(self, scope: Scope, request_id: str) -> list[tuple[bytes, bytes]]:
        node = self._node
        headers = [
            (b"cache-control", b"no-store"),
            *SECURITY_HEADERS,
            (b"x-request-id", request_id.encode()),
            (b"concordat-height", str(node.events.height).encode()),
            (b"concordat-certified-height", str(node.events.certified_height).encode()),
        ]
        certificate = node.certificate
        if certificate is not None:
            value = f"{certificate.tree_size}:{certificate.root.hex()}"
            headers.append((b"concordat-checkpoint", value.encode()))
        token: Token | None = scope.get("state", {}).get("token")
        if token is not None and token.expires_soon(node.clock.now_ms()):
            expiry = format_rfc3339(token.expires_at_ms, zone=node.config.console.zone)
            headers.append((EXPIRY_HEADER.lower().encode(), expiry.encode()))
        return headers


def _metric_kind(scope: Scope) -> str:
    if CALL_PATHS.fullmatch(scope["path"]):
        return "exchange"
    if scope["method"] in ("GET", "HEAD"):
        return "read"
    return "exchange" if scope["path"] == "/v1/exchanges" else "write"
