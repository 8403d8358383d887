"""HTTP clients and TLS contexts for every server that a node calls, other than its peers.

`[outgoing]` in `node.toml` sets the forward proxy and the private certificate authorities once, for
identity providers, witnesses, HTTP sources and the mail server. The clients follow no redirects and
read neither `.netrc` nor any other setting that this module does not give them. A source's plain
HTTP bypasses that proxy, which could read its records and credentials.
"""

import os
import ssl
from collections.abc import Mapping
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import Self

import httpx2

from common.proxy import InvalidProxy, get_no_proxy, is_exempt, parse_proxy_url
from common.tls import create_client_context
from node.config import Config, OutgoingSection
from node.errors import ConfigInvalid
from node.outbound.deadline_client import DeadlineClient, ProxySelector
from node.system.files import as_utf8_file, read_secret


class Outgoing:
    """Creates clients that use the configured proxy and trust the configured authorities."""

    def __init__(
        self,
        settings: OutgoingSection = OutgoingSection(),  # noqa: B008 - immutable
        *,
        base: Path = Path(),
        environment: Mapping[str, str] | None = None,
    ) -> None:
        """Read the files that the settings name. Without arguments, connections are direct.

        Args:
            base: Directory against which relative paths are resolved.
            environment: Variables from which empty proxy settings are taken.

        Raises:
            ConfigInvalid: A proxy URL is invalid, or the password or CA file is unusable.
        """
        variables = environment or {}
        self._ca_file = base / settings.ca_file if settings.ca_file else None
        if self._ca_file is not None:
            # Fail early.
            self._add_authorities(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), self._ca_file)
        self._no_proxy = settings.no_proxy or get_no_proxy(variables)
        self._proxies: dict[str, httpx2.Proxy] = {}
        for scheme in ("http", "https"):
            names = (f"{scheme}_proxy", f"{scheme.upper()}_PROXY")
            candidates = {"outgoing.proxy": settings.proxy} | {
                name: variables.get(name, "") for name in names
            }
            name = next((name for name, url in candidates.items() if url), None)
            if name is not None and candidates[name] != "none":
                self._proxies[scheme] = self._parse_proxy(name, candidates[name], settings, base)

    @classmethod
    def from_config(cls, config: Config) -> Self:
        """Use a node's settings and the process's environment. Raises ConfigInvalid."""
        return cls(config.outgoing, base=config.base, environment=os.environ)

    @property
    def proxies(self) -> list[httpx2.Proxy]:
        """The forward proxies for HTTP and HTTPS, where there is one."""
        return list(self._proxies.values())

    def select_proxy(self, url: httpx2.URL) -> httpx2.Proxy | None:
        """Return the proxy for a URL, or None for a direct connection."""
        proxy = self._proxies.get(url.scheme)
        return None if proxy is None or is_exempt(url, self._no_proxy) else proxy

    def create_ssl_context(
        self, *, ca_file: Path | None = None, certificate: tuple[Path, Path] | None = None
    ) -> ssl.SSLContext:
        """Return a new context that trusts the system's authorities and `outgoing.ca_file`.

        Args:
            ca_file: PEM file of the only authorities to trust instead.
            certificate: PEM files of a client certificate and of its unencrypted key.

        Raises:
            OSError: `ca_file` or `certificate` is unusable.
            ConfigInvalid: `outgoing.ca_file` has become unusable.
        """
        with ExitStack() as stack:

            def convert(path: Path) -> Path:
                return stack.enter_context(as_utf8_file(path))

            context = create_client_context(
                ca_file=ca_file and convert(ca_file),
                certificate=certificate and (convert(certificate[0]), convert(certificate[1])),
            )
        if ca_file is None and self._ca_file is not None:
            self._add_authorities(context, self._ca_file)
        return context

    def create_client(self, *, headers: Mapping[str, str]) -> DeadlineClient:
        """Return a blocking client for public data."""
        return DeadlineClient(
            headers=headers, context=self._context, select_proxy=self.select_proxy
        )

    def create_source_client(
        self, name: str, own: OutgoingSection, base: Path, context: ssl.SSLContext
    ) -> DeadlineClient:
        """Return a blocking client for a source. Raises ConfigInvalid.

        Args:
            name: The source's table, for error messages.
            own: The source's proxy settings. Without a proxy, only HTTPS uses the general one.
            context: A result of `create_ssl_context`.
        """
        proxy = None
        if own.proxy not in ("", "none"):
            proxy = self._parse_proxy(f"{name}.proxy", own.proxy, own, base, table=name)

        def select(url: httpx2.URL) -> httpx2.Proxy | None:
            return proxy if own.proxy or url.scheme != "https" else self.select_proxy(url)

        return DeadlineClient(headers={}, context=context, select_proxy=select)

    def create_async_client(self, *, context: ssl.SSLContext | None = None) -> httpx2.AsyncClient:
        """Return an asynchronous client without timeouts. Use it within `asyncio.timeout`.

        The library's own timeouts restart with every byte, so they would not limit a request.
        """
        transport = _AsyncTransport(context or self._context, self.select_proxy)
        return httpx2.AsyncClient(transport=transport, timeout=None, trust_env=False)

    @cached_property
    def _context(self) -> ssl.SSLContext:
        return self.create_ssl_context()

    def _add_authorities(self, context: ssl.SSLContext, path: Path) -> None:
        try:
            with as_utf8_file(path) as authorities:
                context.load_verify_locations(authorities)
        except OSError as error:
            reason = "no PEM certificate" if isinstance(error, ssl.SSLError) else error.strerror
            raise ConfigInvalid(f"outgoing.ca_file: cannot use {path}: {reason}") from None

    def _parse_proxy(
        self, name: str, value: str, settings: OutgoingSection, base: Path, table: str = "outgoing"
    ) -> httpx2.Proxy:
        try:
            url = parse_proxy_url(name, value)
        except InvalidProxy as error:
            raise ConfigInvalid(
                str(error),
                remedy=f'Set {table}.proxy to a URL such as "http://proxy:3128", or to "none".',
            ) from None
        auth = None
        if settings.proxy_user:
            name = f"{table}.proxy_password_file"
            auth = settings.proxy_user, read_secret(name, settings.proxy_password_file, base)
            url = url.copy_with(username=None, password=None)
        context = self.create_ssl_context() if url.scheme == "https" else None
        return httpx2.Proxy(url, auth=auth, ssl_context=context)


class _AsyncTransport(httpx2.AsyncBaseTransport):
    """Keeps one connection pool per proxy, and one for direct connections."""

    def __init__(self, context: ssl.SSLContext, select_proxy: ProxySelector) -> None:
        self._context = context
        self._select_proxy = select_proxy
        self._pools: dict[httpx2.Proxy | None, httpx2.AsyncHTTPTransport] = {}

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        proxy = self._select_proxy(request.url)
        if proxy not in self._pools:
            self._pools[proxy] = httpx2.AsyncHTTPTransport(verify=self._context, proxy=proxy)
        return await self._pools[proxy].handle_async_request(request)

    async def aclose(self) -> None:
        for pool in self._pools.values():
            await pool.aclose()
