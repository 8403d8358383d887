"""HTTP client for a node, and the command line options that configure it."""

import os
import re
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, tzinfo
from functools import cached_property
from pathlib import Path
from typing import Any

import click
import httpx2
from click.core import ParameterSource

from cli import contexts
from cli.context_option import remember_option
from cli.output import CommandError, collapse_whitespace, error_console
from common.bounded_files import format_size
from common.ca_bundle import InvalidCaBundle, get_tls_remedy, load_ca_bundle, trust_ca
from common.click_types import ExistingFile
from common.connection_faults import ConnectionFault, diagnose
from common.http_bodies import read_body
from common.proxy import PROXY_REMEDY, InvalidProxy, describe_proxy_failure, select_proxy
from common.text_files import read_pem_file
from common.time_zones import parse_time_zone
from common.tokens import InvalidToken, read_token, warn_about_expiry

CHECK_TIMEOUT_S = 3_600.0
"""Timeout for reading a whole file or table."""

TIMEOUT_S = 60.0
DEFAULT_URL = "http://127.0.0.1:8400"

RESPONSE_BYTES_MAX = 128 * 1024 * 1024
"""Maximum size of a response that is not streamed: twice that of the largest proof."""


ReasonOption = click.option(
    "--reason",
    default="",
    help=(
        "Reason for the access. It is logged on the ledger for all members, so omit personal data."
    ),
)


class UnknownInput(CommandError):
    """The node does not know these members of a request body, as an earlier release may not."""

    def __init__(self, text: str, names: frozenset[str]) -> None:
        remedy = (
            "If the name is spelled correctly, the node may run an earlier release than this "
            "command. Leave out that option or member, or upgrade the node."
        )
        super().__init__(text, remedy, code="invalid-request")
        self.names = names


class Client:
    """Client for one node's HTTP API, authenticated with a bearer token.

    Request methods raise `CommandError` for network errors and error responses.

    Attributes:
        timeout_s: The timeout of each request, in seconds.
        announcement: The words with which `announce` introduces the token's owner, or None.
    """

    def __init__(self, url: str, token: str, *, announcement: str | None = None) -> None:
        """Create a client. The token must be printable ASCII.

        Raises:
            CommandError: The URL or the CA bundle is invalid.
        """
        self.timeout_s = TIMEOUT_S
        self.url = contexts.normalize_url(url)
        self.announcement = announcement
        try:
            self._http = httpx2.Client(
                base_url=self.url,
                headers={"Authorization": f"Bearer {token}"},
                timeout=TIMEOUT_S,
                trust_env=False,
                proxy=select_proxy(url),
                verify=load_ca_bundle(url),
                event_hooks={"response": [warn_about_expiry]},
            )
        except httpx2.InvalidURL as error:
            raise CommandError(
                f"{url} is not a valid URL: {error}", "Use http://HOST:PORT."
            ) from None
        except (InvalidCaBundle, InvalidProxy) as error:
            raise CommandError(str(error), error.remedy) from None

    def announce(self) -> None:
        """Say once, on standard error, whose token this is. Any request but a GET calls it."""
        if self.announcement is not None:
            identity = describe_identity(self.get("/v1/whoami"))
            error_console.print(f"{self.announcement} {identity} at {self.url}")
            self.announcement = None

    @cached_property
    def zone(self) -> tzinfo:
        """The time zone of the node's pages, so that a deadline is on the same day here."""
        name = self.get("/v1/whoami")["time_zone"]
        try:
            return parse_time_zone(name)
        except ValueError:
            error_console.print(
                f"warning: this machine does not know the node's time zone {name}, so dates are "
                "in UTC. Upgrade the Python package tzdata."
            )
            return UTC

    def get(self, path: str, **parameters: Any) -> Any:
        """Send a GET request and return the JSON response."""
        return _parse_json(self.request("GET", path, parameters=parameters))

    def post(
        self,
        path: str,
        body: Any = None,
        *,
        headers: dict[str, str] | None = None,
        **parameters: Any,
    ) -> Any:
        """Send a POST request with a JSON body and return the JSON response."""
        return self.write("POST", path, body, headers=headers, **parameters)

    def write(
        self,
        method: str,
        path: str,
        body: Any,
        *,
        headers: dict[str, str] | None = None,
        **parameters: Any,
    ) -> Any:
        """Send a request with a JSON body and return the JSON response."""
        return _parse_json(
            self.request(method, path, parameters=parameters, body=body, headers=headers)
        )

    def post_bytes(self, path: str, content: bytes, **parameters: Any) -> Any:
        """Send a POST request with a binary body and return the JSON response."""
        headers = {"Content-Type": "application/octet-stream"}
        chunks = iter((content,))
        response = self.request(
            "POST", path, parameters=parameters, headers=headers, content=chunks
        )
        return _parse_json(response)

    def request(
        self,
        method: str,
        path: str,
        *,
        parameters: dict[str, Any] | None = None,
        body: Any = None,
        headers: dict[str, str] | None = None,
        content: Iterator[bytes] | None = None,
    ) -> httpx2.Response:
        """Send a request and return its 2xx response.

        Args:
            content: A stream to send instead of `body`. Disables the timeout.

        Raises:
            CommandError: The request failed or was refused.
            click.UsageError: A path segment is empty.
        """
        if "" in path.partition("?")[0].split("/")[1:]:
            raise click.UsageError("an id or a name is empty: is a shell variable unset?")
        try:
            request = self._http.build_request(
                method,
                path,
                # `params` replaces the query string of the path.
                params={**httpx2.URL(path).params, **_drop_none(parameters or {})},
                json=body,
                content=content,
                headers=headers,
                timeout=self.timeout_s if content is None else None,
            )
        except (ValueError, httpx2.InvalidURL) as error:
            raise CommandError(
                f"cannot encode the request: {error}",
                "Correct the input: strings must be UTF-8, and JSON allows neither NaN nor "
                "Infinity.",
            ) from None
        if method != "GET":
            self.announce()
        try:
            with closing(self._http.send(request, stream=True)) as streamed:
                response = _read_response(streamed)
        except httpx2.HTTPError as error:
            raise _network_error(self.url, error) from None
        _raise_for_status(response)
        return response

    def pages(self, path: str, **parameters: Any) -> Iterator[dict[str, Any]]:
        """Yield every item of a paginated list."""
        for page in self.iter_pages(path, **parameters):
            yield from page["items"]

    def iter_pages(self, path: str, **parameters: Any) -> Iterator[dict[str, Any]]:
        """Yield every page of a paginated list. There is at least one."""
        cursor: str | None = None
        while True:
            page = self.get(path, cursor=cursor, **parameters)
            yield page
            cursor = page["next"]
            if cursor is None:
                return

    def stream(self, path: str, **parameters: Any) -> Iterator[bytes]:
        """Yield the body of a GET response in chunks, without a timeout."""
        try:
            with self._http.stream(
                "GET", path, params=_drop_none(parameters), timeout=None
            ) as response:
                _raise_for_status(response)
                yield from response.iter_bytes()
        except httpx2.HTTPError as error:
            raise _network_error(self.url, error) from None

    def close(self) -> None:
        """Close the connections."""
        self._http.close()


def describe_identity(identity: dict[str, Any]) -> str:
    """Format the response of `GET /v1/whoami`, as in "anna (steward) of housing"."""
    return collapse_whitespace("{name} ({role}) of {department}".format_map(identity))


def validate_short_name(text: str) -> str:
    """Return a department's or dataset's short name, raising `CommandError` if it is invalid."""
    if not re.fullmatch(r"[a-z0-9-]+", text):
        raise CommandError(
            f"{text} is not a valid short name", "Use a name such as housing or civil-affairs."
        )
    return text


def parse_dataset_name(dataset: str) -> tuple[str, str]:
    """Split "publisher/name" into its parts, raising `CommandError` if it is invalid."""
    publisher, slash, name = dataset.partition("/")
    if not slash:
        raise CommandError(
            f"{dataset} is not a valid dataset name",
            "Use publisher/name, as in health/vaccinations.",
        )
    return validate_short_name(publisher), validate_short_name(name)


def _drop_none(parameters: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in parameters.items() if value is not None}


_UNREACHABLE_REMEDY = (
    "Is the node running? If it listens at another URL, pass --url or log in there."
)
_UNKNOWN_MEMBER = "Extra inputs are not permitted"
_TLS_REMEDY = "Pass --url with https:// if the node uses TLS. Otherwise, retry the command."


def _network_error(url: str, error: httpx2.HTTPError) -> CommandError:
    may_have_been_sent = not isinstance(error, httpx2.ConnectError | httpx2.ConnectTimeout)
    code = "no-response" if may_have_been_sent else "unreachable"
    if message := describe_proxy_failure(url, error):
        return CommandError(message, get_tls_remedy(error) or PROXY_REMEDY, code=code)
    fault = diagnose(error)
    remedy = get_tls_remedy(error) or fault.remedy
    if fault is ConnectionFault.REFUSED:
        remedy = _UNREACHABLE_REMEDY
    elif url.startswith("http:") and isinstance(error, httpx2.RemoteProtocolError):
        remedy = _TLS_REMEDY
    return CommandError(
        f"{url} cannot be reached: {str(error) or type(error).__name__}", remedy, code=code
    )


def _read_response(response: httpx2.Response) -> httpx2.Response:
    """Return a copy of a response with its whole body. Raises `CommandError` beyond the limit."""
    if (body := read_body(response, RESPONSE_BYTES_MAX)) is None:
        raise CommandError(
            f"the response from {response.url.netloc.decode()} is larger than "
            f"{format_size(RESPONSE_BYTES_MAX)}, the limit for a node's response",
            "Is this a node?",
        )
    headers = response.headers.copy()
    headers.pop("Content-Encoding", None)  # the body has been decompressed
    return httpx2.Response(
        response.status_code, headers=headers, content=body, request=response.request
    )


def _raise_for_status(response: httpx2.Response) -> None:
    """Raise `CommandError` for an error status or for HTML, which the API never returns."""
    if response.status_code >= 300 or "html" in response.headers.get("Content-Type", ""):
        raise _response_error(_read_response(response))


def _parse_json(response: httpx2.Response) -> Any:
    try:
        return response.json()
    except ValueError, RecursionError:
        raise _response_error(response) from None


def _response_error(response: httpx2.Response) -> CommandError:
    try:
        problem = response.json()
        code = problem.get("code", problem["type"].rpartition(":")[2])
        text = f"{code}: {problem['title']} ({problem['detail']})"
        errors = problem.get("errors", ())
        if errors and all(each["message"] == _UNKNOWN_MEMBER for each in errors):
            names = frozenset(each["field"].removeprefix("body.") for each in errors)
            return UnknownInput(text, names)
        return CommandError(text, problem["remedy"], code=code)
    except ValueError, KeyError, AttributeError, RecursionError:
        if response.status_code == 407:
            return CommandError("the proxy requires valid credentials (status 407)", PROXY_REMEDY)
        if response.status_code in (502, 503, 504):
            text = f"a proxy got no response from the node (status {response.status_code})"
            remedy = _UNREACHABLE_REMEDY
            if select_proxy(str(response.url)) is not None:
                remedy += f" {PROXY_REMEDY}"
            return CommandError(text, remedy, code="no-response")
        return CommandError(f"status {response.status_code} from {response.url}", "Is this a node?")


def _set_ca_file(ctx: click.Context, option: click.Parameter, path: Path | None) -> None:
    """Export the CA file as SSL_CERT_FILE, which every connection to a node honours."""
    remember_option(ctx, option, path)
    if path is not None:
        os.environ["SSL_CERT_FILE"] = str(path)


CaOption = click.option(
    "--ca",
    type=ExistingFile,
    expose_value=False,
    callback=_set_ca_file,
    help="PEM file of the CA that issued the node's TLS certificate. [env: SSL_CERT_FILE]",
)


def prefer_context(ctx: click.Context, option: click.Parameter, value: Any) -> Any:
    """Drop the value of an environment variable if the command has --context: options win."""
    is_variable = ctx.get_parameter_source(option.name) is ParameterSource.ENVIRONMENT
    if is_variable and contexts.get_requested_name() is not None:
        return () if option.multiple else None
    if is_variable and option.envvar == "CONCORDAT_TOKEN":
        ctx.meta["environment_token"] = os.environ["CONCORDAT_TOKEN"]
    return value


def _resolve_token(ctx: click.Context, option: click.Parameter, token: str | None) -> str | None:
    resolved: str | None = prefer_context(ctx, option, token)
    ctx.meta["has_token"] = resolved is not None
    return resolved


def _resolve_url(ctx: click.Context, option: click.Parameter, url: str | None) -> str | None:
    remember_option(ctx, option, prefer_context(ctx, option, url))
    return resolve_target(default=DEFAULT_URL) if option.expose_value else None


def resolve_target(target: str | None = None, *, default: str | None = None) -> str:
    """Return `target`, or else the URL in --url, the environment or the selected context.

    Only this function falls back to the current context's URL, and never for a token from --token
    or the environment: that node could replay the token at the node that issued it.
    """
    meta = click.get_current_context().meta
    if target is None:
        target = meta.get("url")
    if target is None:
        context = contexts.load_selected()
        if context is not None and meta.get("has_token") and contexts.get_requested_name() is None:
            raise click.UsageError(
                "a token in --token or CONCORDAT_TOKEN is not sent to the current context's node. "
                "Name the node that issued it with --url or CONCORDAT_URL, or omit the token to "
                "use the saved one"
            )
        target = default if context is None else context.url
    if target is None:
        raise click.UsageError("name a node's URL or a directory, or run `concordat login URL`")
    return target


def find_ca(url: str) -> str | None:
    """Return the certificates in --ca, or else those that were saved for this URL."""
    if (path := click.get_current_context().meta.get("ca")) is not None:
        return read_pem_file(Path(path))
    context = contexts.find_for_url(url)
    return None if context is None else context.ca


def load_credentials(target: str, token: str | None) -> str | None:
    """Trust the CA that was saved for a URL, and return `token` or else the one saved for it.

    Only this function hands out saved tokens, so none can reach another URL. Nor can the token in
    CONCORDAT_TOKEN, if CONCORDAT_URL names its node.
    """
    if target.startswith("https://"):
        trust_ca(target, find_ca(target))
    if not target.startswith(("http://", "https://")):
        return token
    if token is not None:
        issuer = os.environ.get("CONCORDAT_URL") or target
        is_variable = token == click.get_current_context().meta.get("environment_token")
        if is_variable and issuer.rstrip("/") != target.rstrip("/"):
            raise click.UsageError(
                f"the token in CONCORDAT_TOKEN is for CONCORDAT_URL, and is not sent to {target}. "
                "Pass that node's token with --token"
            )
        return token
    context = contexts.find_for_url(target)
    return None if context is None else context.token


def node_options(command: Any, *, takes_url: bool = True) -> Any:
    """Add --url, --token and --ca to a command. Each has an environment variable too.

    Args:
        takes_url: Whether to pass the URL to the command's function.
    """
    command = CaOption(command)
    command = click.option(
        "--url",
        expose_value=takes_url,
        envvar="CONCORDAT_URL",
        callback=_resolve_url,
        help="The node's URL. Default without --token: the context's. [env: CONCORDAT_URL]",
    )(command)
    return click.option(
        "--token",
        envvar="CONCORDAT_TOKEN",
        is_eager=True,  # the default of --url depends on it
        callback=_resolve_token,
        help="Bearer token, or @FILE to read it from a file. [env: CONCORDAT_TOKEN]",
    )(command)


def target_options(command: Any) -> Any:
    """Add the connection options to a command that takes URLs as arguments."""
    return node_options(command, takes_url=False)


def connect(url: str, token: str | None) -> Client:
    """Create a client that is closed when the command ends.

    Raises:
        CommandError: The token, the URL or the CA bundle is invalid.
    """
    try:
        client = Client(url, read_token(load_credentials(url, token)), announcement="acting as")
    except InvalidToken as error:
        raise CommandError(f"{url}: {error}", error.remedy) from None
    click.get_current_context().call_on_close(client.close)
    return client
