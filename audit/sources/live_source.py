"""A ledger source that downloads leaves, attachments and certificates from a running node.

The data goes into a temporary store, so memory use is bounded. The node is not trusted.
"""

import re
import shutil
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import httpx2
import msgspec

from audit.evidence.statements import PROPOSALS_MAX
from audit.verify.verifier import NodeUnreachable, SourceUnreadable
from common import leveldb
from common.ca_bundle import InvalidCaBundle, get_tls_remedy, load_ca_bundle
from common.connection_faults import ConnectionFault, diagnose
from common.proxy import PROXY_REMEDY, InvalidProxy, describe_proxy_failure, select_proxy
from common.tokens import warn_about_expiry
from ledger import store_keys
from ledger.codec import DECODE_ERRORS
from ledger.types import LeafIndex

PAGE_LEAVES = 5_000
TIMEOUT_S = 60.0

KEEPALIVE_S = 1.0
"""Idle time after which a connection is not reused, as the node may be about to close it."""

PAGE_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of a response. This much disk space must be free before each request."""

PAIRS_MAX = 200_000
"""Maximum number of key-value pairs in a response."""

_LEAVES_MAX = 1 << 63

_TRY_ANOTHER_NODE = "Try another department's node, or use a copy of this node's data directory."

_Pairs = list[tuple[bytes, bytes]]
_PAIRS_DECODER = msgspec.msgpack.Decoder(Annotated[_Pairs, msgspec.Meta(max_length=PAIRS_MAX)])


class NodeProblem(msgspec.Struct, frozen=True):
    """The members of an error response (RFC 9457) that say what happened."""

    type: Annotated[str, msgspec.Meta(max_length=200)]
    detail: Annotated[str, msgspec.Meta(max_length=2_000)]
    remedy: Annotated[str, msgspec.Meta(max_length=2_000)]

    @property
    def code(self) -> str:
        """The error code, such as `not-found`."""
        return self.type.rpartition(":")[2]


class NodeRefusal(SourceUnreadable):
    """A node responded with an error status. `problem` is its explanation, if it gave one."""

    problem: NodeProblem | None = None


class LiveSource:
    """A node's ledger as of the first request. Use as a context manager.

    Attributes:
        proposals: The leaders' signed proposals, encoded as the node serves them
            (`audit.evidence.statements`).
    """

    is_full_store = False

    def __init__(
        self, url: str, token: str, *, statements: bool = False, on_demand: bool = False
    ) -> None:
        """Download the certificates and leaves.

        Args:
            statements: Whether to also download signed statements other than certificates.
            on_demand: Whether to download only the first leaf. `fetch` then adds others.

        Raises:
            SourceUnreadable: The download failed.
        """
        self.proposals: list[bytes] = []
        self._http = create_client(url, token)
        self._directory = Path(tempfile.mkdtemp(prefix="concordat-audit-"))
        self._db: Any = leveldb.DB(str(self._directory), create_if_missing=True)
        try:
            self.fetch(0, 1 if on_demand else _LEAVES_MAX)
            if statements:
                self._fetch_statements(self._http)
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> LiveSource:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close and delete the temporary store."""
        self._http.close()
        self._db.close()
        shutil.rmtree(self._directory, ignore_errors=True)

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        value: bytes | None = self._db.get(key)
        return value

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order."""
        with self._db.iterator(start=start, stop=stop) as iterator:
            yield from iterator

    def find_corruption(self) -> Iterable[tuple[str, str]]:
        """Return nothing, because a running node does not expose its files."""
        return ()

    def fetch(self, start: int, stop: int) -> None:
        """Download the leaves with start ≤ index < stop, as far as the node has them.

        Raises:
            SourceUnreadable: The download failed.
        """
        while start < stop and self._has_leaf(start):
            start += 1
        while start < stop and self._has_leaf(stop - 1):
            stop -= 1
        while start < stop:
            count = min(PAGE_LEAVES, stop - start)
            next_start = self._fetch_page(self._http, start=start, count=count)
            if next_start == start:
                return
            start = next_start

    def discard(self, start: int, stop: int) -> None:
        """Free the disk space of the leaves with start ≤ index < stop."""
        for to_key in (store_keys.leaf_key, store_keys.attached_key):
            with self._db.write_batch() as batch:
                for index in range(start, stop):
                    batch.delete(to_key(LeafIndex(index)))
            self._db.compact_range(start=to_key(LeafIndex(start)), stop=to_key(LeafIndex(stop)))

    def _fetch_statements(self, http: httpx2.Client) -> None:
        """Download the node's own signatures and evidence into the store, and collect proposals."""
        after = ""
        while True:
            pairs, cursor = self._request_page(http, "/v1/ledger/statements", after=after)
            for key, value in pairs:
                if key[:1] in (store_keys.OWN_SIGNATURE, store_keys.EVIDENCE):
                    self._db.put(key, value)
                elif key[:1] == store_keys.ENTRY and len(self.proposals) < PROPOSALS_MAX:
                    self.proposals.append(value)
            if cursor <= after:
                return
            after = cursor

    def _has_leaf(self, index: int) -> bool:
        return self.get(store_keys.leaf_key(LeafIndex(index))) is not None

    def _fetch_page(self, http: httpx2.Client, *, start: int, count: int) -> int:
        """Store a page of leaves, and return the start of the next page.

        The page that starts at 0 also contains all certificates.
        """
        pairs, cursor = self._request_page(http, "/v1/ledger/entries", start=start, count=count)
        next_start = int(cursor) if re.fullmatch("[0-9]{1,18}", cursor) else -1
        if not start <= next_start <= start + count:
            raise SourceUnreadable(
                f"the node returned {cursor!r} as the next leaf index", _TRY_ANOTHER_NODE
            )
        requested_keys = {
            prefix + number.to_bytes(8, "big")
            for number in range(start, next_start)
            for prefix in (store_keys.LEAF, store_keys.ATTACHED)
        }
        with self._db.write_batch() as batch:
            for key, value in pairs:
                if key in requested_keys or (start == 0 and key[:1] == store_keys.CERTIFICATE):
                    batch.put(key, value)
        return next_start

    def _request_page(
        self, http: httpx2.Client, path: str, **params: str | int
    ) -> tuple[_Pairs, str]:
        """Request a page, and return its key-value pairs and the cursor of the next page.

        Raises:
            SourceUnreadable: The request failed, the response is too large, or the disk is full.
        """
        if shutil.disk_usage(self._directory).free < PAGE_BYTES_MAX:
            raise SourceUnreadable(
                f"not enough disk space in {self._directory} for the node's ledger",
                f"Set TMPDIR to a directory on a larger disk. {_TRY_ANOTHER_NODE}",
            )
        body, headers = fetch_response(http, path, params)
        try:
            return _PAIRS_DECODER.decode(body), headers["Concordat-Next"]
        except (msgspec.MsgspecError, KeyError) as error:
            raise _invalid_response_error(path, error) from None


def fetch_response(
    http: httpx2.Client, path: str, params: Mapping[str, str | int], *, timeout_s: float = TIMEOUT_S
) -> tuple[bytes, httpx2.Headers]:
    """GET the body and the headers of a response of at most `PAGE_BYTES_MAX`.

    Raises:
        NodeRefusal: The status is not 200.
        SourceUnreadable: The request failed, or the response is too large.
    """
    received = bytearray()
    try:
        with http.stream("GET", path, params=params, timeout=timeout_s) as response:
            for chunk in response.iter_raw():
                received += chunk
                if len(received) > PAGE_BYTES_MAX:
                    message = f"the node's response exceeds {PAGE_BYTES_MAX} bytes"
                    raise SourceUnreadable(message, _TRY_ANOTHER_NODE)
    except httpx2.TransportError as error:
        raise _transport_error(http, error) from None
    except httpx2.HTTPError as error:
        raise _invalid_response_error(path, error) from None
    if response.status_code != 200:
        refusal = _status_error(response.status_code)
        with suppress(*DECODE_ERRORS):
            refusal.problem = msgspec.json.decode(received, type=NodeProblem)
        raise refusal
    return bytes(received), response.headers


def _invalid_response_error(path: str, error: Exception) -> SourceUnreadable:
    message = f"the node sent an invalid response to {path}: {error}"
    return SourceUnreadable(message, _TRY_ANOTHER_NODE)


def create_client(url: str, token: str) -> httpx2.Client:
    """Create an HTTP client for a node. Raises SourceUnreadable if a setting is invalid."""
    try:
        return httpx2.Client(
            base_url=url.rstrip("/").removesuffix("/v1"),
            headers={"Authorization": f"Bearer {token}", "Accept-Encoding": "identity"},
            timeout=TIMEOUT_S,
            limits=httpx2.Limits(keepalive_expiry=KEEPALIVE_S),
            trust_env=False,
            proxy=select_proxy(url),
            verify=load_ca_bundle(url),
            event_hooks={"response": [warn_about_expiry]},
        )
    except (httpx2.InvalidURL, UnicodeEncodeError) as error:
        raise SourceUnreadable(
            f"invalid URL {url} or invalid token: {error}",
            "Use http://HOST:PORT and an ASCII token.",
        ) from None
    except (InvalidCaBundle, InvalidProxy) as error:
        raise SourceUnreadable(str(error), error.remedy) from None


def _transport_error(http: httpx2.Client, error: httpx2.TransportError) -> NodeUnreachable:
    if message := describe_proxy_failure(str(http.base_url), error):
        return NodeUnreachable(message, get_tls_remedy(error) or PROXY_REMEDY)
    message = f"{http.base_url} cannot be reached: {str(error) or type(error).__name__}"
    fault = diagnose(error)
    if fault is ConnectionFault.REFUSED:
        return NodeUnreachable(message)
    return NodeUnreachable(message, get_tls_remedy(error) or fault.remedy)


def _status_error(status: int) -> NodeRefusal:
    """Convert an HTTP error status to an exception with a remedy."""
    if status == 407:
        return NodeRefusal("the proxy requires valid credentials (status 407)", PROXY_REMEDY)
    explanations = {
        401: (
            "it does not recognize this token, or the token has expired",
            "Pass a token that this node issued with --token. Its operator renews one with "
            "`concordat-node token rotate NAME`.",
        ),
        403: (
            "this token may not read the whole ledger",
            "Ask the operator for an auditor token: `concordat-node token add`.",
        ),
        404: (
            "there is no ledger at this URL",
            "Check that the URL is that of a node. Download a ledger export first.",
        ),
        503: (
            "it is not ready",
            "Check the node's `/readyz`, and try again. It may be catching up or need an upgrade.",
        ),
    }
    reason, remedy = explanations.get(status, ("", "Check the node's `/readyz`, and try again."))
    message = f"the node responded with status {status}"
    return NodeRefusal(f"{message}: {reason}" if reason else message, remedy)
