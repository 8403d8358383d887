"""HTTP client for a node, which turns the node's problems into errors for people."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import httpx2

from audit.sources.ca_bundle import InvalidCaBundle, get_tls_remedy, load_ca_bundle
from audit.sources.paths import ExistingFile
from audit.sources.tokens import InvalidToken, read_token
from cli.output import Failure

TIMEOUT_S = 60.0


ReasonOption = click.option(
    "--reason",
    default="",
    help="Why you look. Every member reads it on the ledger, so name no person.",
)


class Client:
    """One node's HTTP interface with one token."""

    def __init__(self, url: str, token: str) -> None:
        """Prepare a client. token: printable ASCII. Raises Failure."""
        self.url = url.rstrip("/").removesuffix("/v1")
        try:
            self._http = httpx2.Client(
                base_url=self.url,
                headers={"Authorization": f"Bearer {token}"},
                timeout=TIMEOUT_S,
                trust_env=False,
                verify=load_ca_bundle(url),
            )
        except httpx2.InvalidURL as error:
            raise Failure(f"{url} is no address: {error}", "Write http://HOST:PORT.") from None
        except InvalidCaBundle as error:
            raise Failure(str(error), error.remedy) from None

    def get(self, path: str, **parameters: Any) -> Any:
        """Send a GET request. Returns the JSON answer. Raises Failure."""
        return _value(self.request("GET", path, parameters=parameters))

    def post(
        self,
        path: str,
        body: Any = None,
        *,
        headers: dict[str, str] | None = None,
        **parameters: Any,
    ) -> Any:
        """Send a POST request with a JSON body. Returns the JSON answer. Raises Failure."""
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
        """Send a request with a JSON body. Returns the JSON answer. Raises Failure."""
        return _value(self.request(method, path, parameters=parameters, body=body, headers=headers))

    def send(self, path: str, content: bytes, **parameters: Any) -> Any:
        """Send a POST request with these bytes. Returns the JSON answer. Raises Failure."""
        headers = {"Content-Type": "application/octet-stream"}
        parts = iter((content,))
        answer = self.request("POST", path, parameters=parameters, headers=headers, content=parts)
        return _value(answer)

    def put(self, path: str, body: Any, **parameters: Any) -> Any:
        """Send a PUT request with a JSON body. Returns the JSON answer. Raises Failure."""
        return self.write("PUT", path, body, **parameters)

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
        """Send a request. Returns the answer if its status is 2xx.

        content: a stream instead of a body, without a time limit. Raises Failure, or UsageError if
        a part of the path is empty.
        """
        if "" in path.partition("?")[0].split("/")[1:]:
            raise click.UsageError("an id or a name is empty: is a variable not set?")
        try:
            request = self._http.build_request(
                method,
                path,
                params=_given(parameters or {}),
                json=body,
                content=content,
                headers=headers,
                timeout=TIMEOUT_S if content is None else None,
            )
        except (ValueError, httpx2.InvalidURL) as error:
            raise Failure(
                f"this cannot be sent: {error}",
                "Correct what was given: text is UTF-8, and JSON has neither NaN nor Infinity.",
            ) from None
        try:
            answer = self._http.send(request)
        except httpx2.HTTPError as error:
            raise _unreached(self.url, error) from None
        _check(answer)
        return answer

    def pages(self, path: str, **parameters: Any) -> Iterator[dict[str, Any]]:
        """Yield every item of a list, page by page."""
        cursor: str | None = None
        while True:
            page = self.get(path, cursor=cursor, **parameters)
            yield from page["items"]
            cursor = page["next"]
            if cursor is None:
                return

    def stream(self, path: str, **parameters: Any) -> Iterator[bytes]:
        """Yield an answer's body in parts, without a time limit. Raises Failure."""
        try:
            with self._http.stream("GET", path, params=_given(parameters), timeout=None) as answer:
                _check(answer)
                yield from answer.iter_bytes()
        except httpx2.HTTPError as error:
            raise _unreached(self.url, error) from None

    def close(self) -> None:
        """Close the connections."""
        self._http.close()


def short_name(text: str) -> str:
    """Return a department's or dataset's short name as it is. Raises Failure if it is none."""
    if not re.fullmatch(r"[a-z0-9-]+", text):
        raise Failure(f"{text} is no short name", "Short names are like housing or civil-affairs.")
    return text


def names_of(dataset: str) -> tuple[str, str]:
    """Return publisher and name of a dataset, which people write as publisher/name.

    Raises Failure.
    """
    publisher, slash, name = dataset.partition("/")
    if not slash:
        raise Failure(f"{dataset} names no dataset", "Write publisher/name: health/vaccinations.")
    return short_name(publisher), short_name(name)


def _given(parameters: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in parameters.items() if value is not None}


_NO_ANSWER = "Does the node run? If apps reach it elsewhere, give --url or set CONCORDAT_URL."
_NO_HTTP = "Give --url with https:// if the node has a certificate. If not, give the command again."


def _unreached(url: str, error: httpx2.HTTPError) -> Failure:
    is_sent = not isinstance(error, httpx2.ConnectError | httpx2.ConnectTimeout)
    is_plain, is_cut = url.startswith("http:"), isinstance(error, httpx2.RemoteProtocolError)
    return Failure(
        f"{url} cannot be reached: {error or type(error).__name__}",
        get_tls_remedy(error) or (_NO_HTTP if is_plain and is_cut else _NO_ANSWER),
        exit_code=3,
        code="no-answer" if is_sent else "",
    )


def _check(answer: httpx2.Response) -> None:
    """Raise Failure if the answer is a refusal, or a web page, which no node sends."""
    if answer.status_code >= 300 or "html" in answer.headers.get("Content-Type", ""):
        answer.read()
        raise _failure(answer)


def _value(answer: httpx2.Response) -> Any:
    try:
        return answer.json()
    except ValueError:
        raise _failure(answer) from None


def _failure(answer: httpx2.Response) -> Failure:
    try:
        problem = answer.json()
        code = problem.get("code", problem["type"].rpartition(":")[2])
        text = f"{code}: {problem['title']} ({problem['detail']})"
        return Failure(text, problem["remedy"], code=code)
    except (ValueError, KeyError, AttributeError):
        if answer.status_code in (502, 503, 504):
            text = f"a proxy got no answer from the node (status {answer.status_code})"
            return Failure(text, _NO_ANSWER, exit_code=3, code="no-answer")
        return Failure(f"status {answer.status_code} from {answer.url}", "Is this a node?")


def _accept(_context: click.Context, _option: click.Parameter, path: Path | None) -> None:
    """Name the authority where everything looks for it that connects to a node."""
    if path is not None:
        os.environ["SSL_CERT_FILE"] = str(path)


def node_options(command: Any, *, takes_url: bool = True) -> Any:
    """Add --url, --token and --ca to a command. All can also come from the environment.

    takes_url: whether the command's function gets the URL.
    """
    command = click.option(
        "--ca",
        type=ExistingFile,
        expose_value=False,
        callback=_accept,
        help="PEM file of the authority that certifies the node's address. [env: SSL_CERT_FILE]",
    )(command)
    command = click.option(
        "--url",
        expose_value=takes_url,
        envvar="CONCORDAT_URL",
        default="http://127.0.0.1:8400",
        show_default=True,
        help="The node's HTTP address. [env: CONCORDAT_URL]",
    )(command)
    return click.option(
        "--token",
        envvar="CONCORDAT_TOKEN",
        default=None,
        help="Bearer token, or @file to read it from. [env: CONCORDAT_TOKEN]",
    )(command)


def target_options(command: Any) -> Any:
    """Add the same options to a command whose arguments name the nodes. It ignores --url."""
    return node_options(command, takes_url=False)


def connect(url: str, token: str | None) -> Client:
    """Make a client from the options, which is closed when the command ends. Raises Failure."""
    try:
        client = Client(url, read_token(token))
    except InvalidToken as error:
        raise Failure(str(error), error.remedy) from None
    click.get_current_context().call_on_close(client.close)
    return client
