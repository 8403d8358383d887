"""A running node as a source: its leaves, attachments and certificates, streamed over HTTP.

They are kept in a temporary store, so memory stays bounded. The node's own claims do not count.
"""

import re
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated, Any

import httpx2
import msgspec

from audit.evidence.statements import PROPOSALS_MAX
from audit.sources import leveldb
from audit.sources.ca_bundle import AuthoritiesUnusable, authorities, remedy_for
from audit.verify.verifier import Unreachable, Unreadable
from ledger import store_keys

PAGE_LEAVES = 5_000
TIMEOUT_S = 60.0

PAGE_BYTES_MAX = 64 * 1024 * 1024
"""Limit of an answer. As much has to be free on the disk before the next one."""

PAIRS_MAX = 200_000
"""Limit of the keys in an answer."""

_OTHER_NODE = "Ask another department's node, or name a copy of this one's data directory."

_Pairs = list[tuple[bytes, bytes]]
_PAIRS = msgspec.msgpack.Decoder(Annotated[_Pairs, msgspec.Meta(max_length=PAIRS_MAX)])


class LiveSource:
    """A node's ledger as of the first request. Use as a context manager.

    proposals: signed by leaders, as the node shows them (`audit.evidence.statements`).
    """

    whole = False

    def __init__(self, url: str, token: str, *, statements: bool = False, first: int = 0) -> None:
        """Fetch certificates, and leaves from `first` on. Raises Unreadable.

        statements: whether to fetch signed statements beside certificates too.
        """
        self.proposals: list[bytes] = []
        self._folder = Path(tempfile.mkdtemp(prefix="concordat-audit-"))
        self._db: Any = leveldb.DB(str(self._folder), create_if_missing=True)
        try:
            self._read(url, token, first=first, statements=statements)
        except BaseException:
            self.close()
            raise

    def _read(self, url: str, token: str, *, first: int, statements: bool) -> None:
        try:
            http = httpx2.Client(
                base_url=url.rstrip("/").removesuffix("/v1"),
                headers={"Authorization": f"Bearer {token}", "Accept-Encoding": "identity"},
                timeout=TIMEOUT_S,
                trust_env=False,
                verify=authorities(url),
            )
        except (httpx2.InvalidURL, UnicodeEncodeError) as error:
            raise Unreadable(
                f"{url} or the token is none: {error}", "Write http://HOST:PORT and an ASCII token."
            ) from None
        except AuthoritiesUnusable as error:
            raise Unreadable(str(error), error.remedy) from None
        with http:
            self._fetch(http, first)
            if statements:
                self._fetch_statements(http)

    def __enter__(self) -> "LiveSource":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Remove the temporary copy."""
        self._db.close()
        shutil.rmtree(self._folder, ignore_errors=True)

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        value: bytes | None = self._db.get(key)
        return value

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop."""
        with self._db.iterator(start=start, stop=stop) as found:
            yield from found

    def damage(self) -> Iterable[tuple[str, str]]:
        """Return nothing: a running node shows no files."""
        return ()

    def _fetch_statements(self, http: httpx2.Client) -> None:
        """Fetch own signatures and evidence as stores have them, and proposals as shown."""
        after = ""
        while True:
            pairs, following = self._ask(http, "/v1/ledger/statements", after=after)
            for key, value in pairs:
                if key[:1] in (store_keys.OWN_SIGNATURE, store_keys.EVIDENCE):
                    self._db.put(key, value)
                elif key[:1] == store_keys.ENTRY and len(self.proposals) < PROPOSALS_MAX:
                    self.proposals.append(value)
            if following <= after:
                return
            after = following

    def _fetch(self, http: httpx2.Client, first: int) -> None:
        if first:
            self._page(http, start=0, count=1)
        start = first
        while (following := self._page(http, start=start, count=PAGE_LEAVES)) > start:
            start = following

    def _page(self, http: httpx2.Client, *, start: int, count: int) -> int:
        """Keep a page of leaves, and at first all certificates. Returns the next page's start."""
        pairs, named = self._ask(http, "/v1/ledger/entries", start=start, count=count)
        following = int(named) if re.fullmatch("[0-9]{1,18}", named) else -1
        if not start <= following <= start + count:
            raise Unreadable(f"the node names {named!r} as the next leaf", _OTHER_NODE)
        asked = {
            prefix + number.to_bytes(8, "big")
            for number in range(start, following)
            for prefix in (store_keys.LEAF, store_keys.ATTACHED)
        }
        with self._db.write_batch() as writes:
            for key, value in pairs:
                if key in asked or (start == 0 and key[:1] == store_keys.CERTIFICATE):
                    writes.put(key, value)
        return following

    def _ask(self, http: httpx2.Client, path: str, **asked: str | int) -> tuple[_Pairs, str]:
        """Return an answer's keys and values, and what its header names as the next page.

        Raises Unreadable, also if the answer or the ledger is too large for this machine.
        """
        if shutil.disk_usage(self._folder).free < PAGE_BYTES_MAX:
            raise Unreadable(
                f"the node's ledger fills the disk with {self._folder}",
                f"Let TMPDIR name a folder on a larger disk. {_OTHER_NODE}",
            )
        received = bytearray()
        try:
            with http.stream("GET", path, params=asked) as answer:
                if answer.status_code != 200:
                    raise _refused(answer.status_code)
                for part in answer.iter_raw():
                    received += part
                    if len(received) > PAGE_BYTES_MAX:
                        why = f"the node answers with more than {PAGE_BYTES_MAX} bytes at once"
                        raise Unreadable(why, _OTHER_NODE)
                return _PAIRS.decode(received), answer.headers["Concordat-Next"]
        except httpx2.TransportError as error:
            raise _unreachable(http, error) from None
        except (httpx2.HTTPError, msgspec.MsgspecError, KeyError) as error:
            why = f"the node does not answer {path} as it should: {error}"
            raise Unreadable(why, _OTHER_NODE) from None


def _unreachable(http: httpx2.Client, error: httpx2.TransportError) -> Unreachable:
    text = f"{http.base_url} cannot be reached: {error or type(error).__name__}"
    return Unreachable(text, remedy_for(error))


def _refused(status: int) -> Unreadable:
    """Explain a status other than 200 to the person who asked for the ledger."""
    known = {
        401: ("it does not know this token", "Give a token of this very node, with --token."),
        403: (
            "this token may not read the whole ledger",
            "Ask for one of an auditor: `concordat-node token add`.",
        ),
        404: ("it has no ledger at this address", "Is this a node's URL?"),
    }
    words, remedy = known.get(status, ("", "See `/readyz` of the node, and try again."))
    text = f"the node answers with status {status}"
    return Unreadable(f"{text}: {words}" if words else text, remedy)
