"""Connects the commands that stream or verify responses through the Python client."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import httpx2

from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from cli import contexts
from cli.client import TIMEOUT_S, connect, load_credentials
from cli.output import CommandError, ExitCode
from common.bounded_files import read_file
from common.ca_bundle import load_ca_bundle
from common.client import concordat_client
from common.file_limits import GENESIS_FILE
from common.proxy import PROXY_REMEDY, describe_proxy_failure, select_proxy
from common.tokens import read_token
from ledger.errors import NewerVersion

RETRY_PERIOD_S = 10.0
"""Shorter than the client's default, so that a mistyped URL is reported soon."""


def _load_anchors(genesis: bytes) -> list[concordat_client.Anchor]:
    anchor = TrustedCheckpointStore().load_anchor(concordat_client.TrustRoot(genesis).ledger_id)
    if anchor is None or anchor.voters is None:
        return []
    return [concordat_client.Anchor(anchor.height, tuple(anchor.voters.sets()), anchor.time_ms)]


@contextmanager
def connect_python_client(
    url: str, token: str | None, genesis: Path | None = None
) -> Iterator[concordat_client.Client]:
    """Yield a Python client, and convert its errors to `CommandError`."""
    with suppress(CommandError):  # the Python client retries, and reports what still fails
        connect(url, token).announce()
    context = contexts.find_for_url(url)
    try:
        # Given as bytes, the genesis makes the client store no checkpoint file beside it.
        trust = None if genesis is None else read_file(genesis, GENESIS_FILE)
        if trust is None and context is not None and context.genesis is not None:
            trust = context.genesis.encode()
        http_factory = partial(
            httpx2.Client,
            timeout=TIMEOUT_S,
            trust_env=False,
            proxy=select_proxy(url),
            verify=load_ca_bundle(url),
        )
        secret = read_token(load_credentials(url, token))
        with concordat_client.Client(
            url,
            secret,
            genesis=trust,
            trusted=[] if trust is None else _load_anchors(trust),
            http_factory=http_factory,
            retry_period_s=RETRY_PERIOD_S,
        ) as client:
            yield client
    except httpx2.InvalidURL as error:
        raise CommandError(f"{url} is not a valid URL: {error}", "Use http://HOST:PORT.") from None
    except concordat_client.NewerVersion as error:
        raise CommandError(
            error.message, NewerVersion.remedy, exit_code=ExitCode.NEWER_VERSION
        ) from None
    except concordat_client.ConcordatError as error:
        is_unreachable = isinstance(error, concordat_client.NodeUnreachable)
        if is_unreachable and (message := describe_proxy_failure(url)):
            raise CommandError(message, PROXY_REMEDY, code=error.code) from None
        findings = (
            concordat_client.InvalidProof,
            concordat_client.LedgerForked,
            concordat_client.ResponseMismatch,
        )
        is_finding = isinstance(error, findings)
        is_unconfirmed = isinstance(error, concordat_client.UnconfirmedProof)
        exit_code = ExitCode.FINDING if is_finding else ExitCode.COULD_NOT_RUN
        raise CommandError(
            error.message,
            "Use a current node of your department." if is_unconfirmed else error.remedy,
            exit_code=ExitCode.UNCONFIRMED if is_unconfirmed else exit_code,
            code=error.code,
        ) from None
