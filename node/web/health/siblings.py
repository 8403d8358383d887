"""Compares a department's tokens and file sources with those of its other nodes.

1. Only nodes that serve the department get its digests. Nothing is replicated.
2. A difference is a warning at first, and fails the check after `GRACE_S`.
3. That time restarts once both copies have changed: the nodes read a busy file at different times.
4. Nothing is said about a node that does not respond. The `peers` check reports it.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping
from typing import NamedTuple

import msgspec

from ledger.types import NodeId
from node.errors import LocalizedText
from node.gateway.sources.base import SourceRegistry
from node.gateway.sources.digests import FileDigest, LocalFile
from node.replication.peers import RpcError
from node.replication.runtime.department_rpc import call_node, list_siblings
from node.replication.runtime.node import Node
from node.system.threads import run_in_daemon_thread
from node.web.health.checks import HealthCheck, State, format_names
from node.web.tokens import TokenStore

DIGESTS_METHOD = "digests"
"""The RPC method. It returns JSON: a `FileCopy` by dataset name, with the tokens under ""."""

GRACE_S = 60.0
"""Time to copy a changed file to the other nodes."""

HASH_WAIT_S = 1.0
"""How long a comparison waits for digests. A later one picks up those of large files."""

_REMEDY = LocalizedText(
    "Give all nodes the same [sources], and copy the current file to the nodes that lack it. Until "
    "then, results can depend on the node, and a token that was revoked at one works at the others."
)


class FileCopy(msgspec.Struct, frozen=True):
    """One node's copy of a file. Its digest is None while it is being computed."""

    path: str
    digest: str | None


_NOT_CONFIGURED = FileCopy("", "")


class Difference(NamedTuple):
    """Two copies, as they were when they began to differ."""

    own: FileCopy
    other: FileCopy
    since_s: float
    is_lasting: bool = False


def find_differences(
    own_copies: Mapping[str, FileCopy],
    other_copies: Mapping[str, FileCopy],
    previous: Mapping[str, Difference],
    *,
    now_s: float,
) -> dict[str, Difference]:
    """Return the differences between two nodes, given those of the previous comparison."""
    differences = {}
    for name in {*own_copies, *other_copies}:
        own, other = own_copies.get(name, _NOT_CONFIGURED), other_copies.get(name, _NOT_CONFIGURED)
        known = previous.get(name)
        if own.digest is None or other.digest is None:
            if known is not None:
                differences[name] = known
        elif own.digest != other.digest:
            if known is None or (own != known.own and other != known.other):
                known = Difference(own, other, now_s)
            differences[name] = known._replace(is_lasting=now_s - known.since_s >= GRACE_S)
    return differences


class SiblingComparison:
    """The comparison for one department that this node serves. Use it only on the event loop."""

    def __init__(
        self, node: Node, department: str, tokens: TokenStore, sources: SourceRegistry
    ) -> None:
        self._node = node
        self._department = department
        self._tokens = tokens
        self._sources = sources
        self._digests: dict[LocalFile, FileDigest] = {}
        self._hashing: asyncio.Task[None] | None = None
        self._differences: dict[bytes, dict[str, Difference]] = {}
        self._responding: list[bytes] = []

    async def serve(self, sender: bytes, _: bytes) -> AsyncGenerator[bytes, None]:
        """Handle the `DIGESTS_METHOD` RPC."""
        if sender not in list_siblings(self._node, self._department):
            raise RpcError("not-the-provider", "only nodes of the same department compare files")
        yield msgspec.json.encode(self._list_copies())

    async def compare(self) -> None:
        """Refresh this node's digests, and compare them with those of each sibling."""
        siblings = list_siblings(self._node, self._department)
        if siblings and (self._hashing is None or self._hashing.done()):
            files = [source.local_file for _, source in self._sources if source.local_file]
            self._digests = {file: self._digests.get(file) or FileDigest(file) for file in files}
            self._hashing = asyncio.create_task(run_in_daemon_thread(self._refresh_digests))
            await asyncio.wait([self._hashing], timeout=HASH_WAIT_S)
        responses = await asyncio.gather(
            *(
                call_node(self._node, each, self._department, DIGESTS_METHOD, b"")
                for each in siblings
            )
        )
        self._differences = {each: self._differences.get(each, {}) for each in siblings}
        self._responding = []
        for sibling, response in zip(siblings, responses, strict=True):
            if isinstance(response, bytes):
                copies = msgspec.json.decode(response, type=dict[str, FileCopy])
                self._differences[sibling] = find_differences(
                    self._list_copies(), copies, self._differences[sibling], now_s=time.monotonic()
                )
                self._responding.append(sibling)

    def iter_checks(self, describe_node: Callable[[NodeId], str]) -> Iterator[HealthCheck]:
        """Yield a check for each sibling that responded to the latest comparison."""
        for sibling in self._responding:
            differences = self._differences[sibling].values()
            names = {"who": self._department, "node": describe_node(NodeId(sibling))}
            if not differences:
                text = LocalizedText(
                    "no token or file of %(who)s is known to differ on %(node)s", **names
                )
                yield HealthCheck("siblings", "ok", text)
                continue
            paths = sorted({each.own.path or each.other.path for each in differences})
            text = LocalizedText(
                "files of %(who)s differ between this node and %(node)s, or only one has them: "
                "%(files)s",
                files=format_names(paths),
                **names,
            )
            state: State = "failed" if any(each.is_lasting for each in differences) else "warning"
            yield HealthCheck("siblings", state, text, _REMEDY)

    def _refresh_digests(self) -> None:
        for digest in self._digests.values():
            digest.refresh()

    def _list_copies(self) -> dict[str, FileCopy]:
        copies = {"": FileCopy(str(self._tokens.path), self._tokens.compute_digest())}
        for dataset, source in self._sources:
            if file := source.local_file:
                digest = self._digests.get(file)
                copies[dataset] = FileCopy(str(file.path), digest.value if digest else None)
        return copies
