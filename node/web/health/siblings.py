"""Compares a department's tokens and file sources with those of its other nodes.

1. Only nodes that serve the department get its digests. Nothing is replicated.
2. A difference is a warning at first, and fails the check after `GRACE_S`.
3. That time restarts once both copies have changed: the nodes read a busy file at different times.
4. A node does not serve a dataset of which it has a stale edition (`edition_history`).
5. It saves its own histories and those of its siblings, so that a stale edition stays stale when a
   node restarts or goes down. It passes on those that make it stale, for a third node.
6. A node that starts serves no file until it has asked its siblings.
7. No difference is reported for a node that does not respond. The `peers` check reports the node.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from ledger.types import NodeId
from node.errors import LocalizedText, NodeError
from node.gateway.sources.base import SourceRegistry
from node.gateway.sources.digests import FileDigest, LocalFile, Reading
from node.replication.peers import RpcError
from node.replication.runtime.department_rpc import call_node, list_siblings
from node.replication.runtime.node import Node
from node.system.files import write_atomically
from node.system.threads import in_thread, run_in_daemon_thread
from node.system.trusted_time import system_time_ms
from node.web.health.checks import HealthCheck, State, format_names
from node.web.health.edition_history import History, Staleness, evaluate_staleness
from node.web.tokens import TokenStore

DIGESTS_METHOD = "digests"
"""The RPC method. It returns JSON: a `FileCopy` by dataset name, with the tokens under ""."""

HISTORIES_FILE = "editions.json"
"""File in `node.spool` with each node's `History`, by node id and dataset.

If it is lost, a stale edition is recognized again as soon as a sibling responds.
"""

GRACE_S = 60.0
"""Time to copy a changed file to the other nodes."""

HASH_WAIT_S = 1.0
"""How long a comparison waits for digests. A later one picks up those of large files."""

_REMEDY = LocalizedText(
    "Give all nodes the same [sources], and copy the current file to the nodes that lack it."
)

_Histories = dict[str, History]
"""One node's histories, by dataset name."""

log = structlog.get_logger("concordat")


class FileCopy(msgspec.Struct, frozen=True, omit_defaults=True):
    """One node's copy of a file. Times are relative to the response.

    Attributes:
        digest: None while it is being computed.
        history: None for the tokens, and from a node that runs 0.5.0.
        stale_against: The histories that make this copy stale, by hexadecimal node id.
    """

    path: str
    digest: str | None
    history: History | None = None
    stale_against: dict[str, History] = {}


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
            if known is None or (
                own.digest != known.own.digest and other.digest != known.other.digest
            ):
                known = Difference(own, other, now_s)
            differences[name] = known._replace(is_lasting=now_s - known.since_s >= GRACE_S)
    return differences


class SiblingComparison:
    """The comparison for one department that this node serves. Use it only on the event loop.

    Args:
        spool: The department's `node.spool` directory.
    """

    def __init__(
        self, node: Node, department: str, tokens: TokenStore, sources: SourceRegistry, spool: Path
    ) -> None:
        self._node = node
        self._department = department
        self._tokens = tokens
        self._sources = sources
        self._path = spool / HISTORIES_FILE
        self._digests: dict[LocalFile, FileDigest] = {}
        self._hashing: dict[Path, asyncio.Task[None]] = {}
        self._differences: dict[bytes, dict[str, Difference]] = {}
        self._responding: list[bytes] = []
        self._others = _load_histories(self._path)  # by hexadecimal node id
        self._own = self._others.pop(node.identity.node_id.hex(), {})
        self._stale: dict[str, dict[str, Staleness]] = {}  # by dataset and node id
        self._compared: set[str] = set()
        self._started_ms: int | None = None
        self._saved: object = None

    def check_edition(self, dataset: str) -> None:
        """Raise an `RpcError` on which consumers fail over, unless a dataset may be served."""
        if dataset in self._stale:
            detail = "the provider's node does not have the current edition of the source's file"
            raise RpcError("source-unavailable", detail)
        source = self._sources.for_dataset(dataset)
        if dataset in self._compared or source is None or source.local_file is None:
            return
        if self._started_ms is None:
            may_be_stale = bool(list_siblings(self._node, self._department))
        else:
            may_be_stale = any(dataset in histories for histories in self._others.values())
        if may_be_stale:
            detail = "the provider's node is comparing the source's file with its other nodes"
            raise RpcError("not-ready", detail)

    async def serve(self, sender: bytes, _: bytes) -> AsyncGenerator[bytes]:
        """Handle the `DIGESTS_METHOD` RPC."""
        if sender not in list_siblings(self._node, self._department):
            raise RpcError("not-the-provider", "only nodes of the same department compare files")
        await self._refresh()  # a sibling that starts must learn of the latest change
        yield msgspec.json.encode(self._list_copies())

    async def compare(self) -> None:
        """Refresh this node's digests, and compare them with those of each sibling."""
        siblings = list_siblings(self._node, self._department)
        if siblings:
            await self._refresh()
        results = zip(siblings, await asyncio.gather(*map(self._query, siblings)), strict=True)
        responses = {sibling: result for sibling, result in results if result is not None}
        now_ms = system_time_ms()
        self._started_ms = self._started_ms or now_ms
        self._responding = list(responses)
        self._differences = {each: self._differences.get(each, {}) for each in siblings}
        self._others = {each.hex(): self._others.get(each.hex(), {}) for each in siblings}
        own_copies = self._list_copies() if responses else {}
        for sibling, (copies, received_ms) in responses.items():
            self._differences[sibling] = find_differences(
                own_copies, copies, self._differences[sibling], now_s=time.monotonic()
            )
            self._record_copies(sibling.hex(), copies, received_ms)
        self._find_stale_editions(self._started_ms)
        if siblings:
            await self._save()

    def iter_checks(self, describe_node: Callable[[NodeId], str]) -> Iterator[HealthCheck]:
        """Yield a check for each stale dataset, and for each sibling that responded last time."""
        for dataset, file in self._list_files().items():
            for node_id, staleness in self._stale.get(dataset, {}).items():
                other = describe_node(NodeId(bytes.fromhex(node_id)))
                yield self._describe_stale(dataset, file.path, other, staleness)
        for sibling in self._responding:
            found = self._differences[sibling]
            names = {"who": self._department, "node": describe_node(NodeId(sibling))}
            if not found:
                text = LocalizedText(
                    "no token or file of %(who)s is known to differ on %(node)s", **names
                )
                yield HealthCheck("siblings", "ok", text)
            differences = [each for name, each in found.items() if name not in self._stale]
            if not differences:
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

    def _describe_stale(
        self, dataset: str, path: Path, other: str, staleness: Staleness
    ) -> HealthCheck:
        names = {"dataset": f"{self._department}/{dataset}", "file": str(path), "node": other}
        if staleness == "older":
            text = LocalizedText(
                "this node does not serve %(dataset)s, because %(node)s has a newer edition of "
                "%(file)s",
                **names,
            )
        else:
            text = LocalizedText(
                "this node does not serve %(dataset)s, because %(node)s has another edition of "
                "%(file)s, and it is unknown which is newer",
                **names,
            )
        remedy = LocalizedText(
            "Copy the current file to every node that lacks it. The dataset is then served again "
            "within seconds. If the other node is down, start it, or retire it if it is lost."
        )
        return HealthCheck("siblings", "failed", text, remedy, department=self._department)

    def _list_files(self) -> dict[str, LocalFile]:
        return {name: source.local_file for name, source in self._sources if source.local_file}

    async def _refresh(self) -> None:
        """Read the files that have changed, each in its own thread, because one may hang."""
        files = self._list_files()
        self._digests = {f: self._digests.get(f) or FileDigest(f) for f in files.values()}
        self._hashing = {path: task for path, task in self._hashing.items() if not task.done()}
        for path in {file.path for file in self._digests} - self._hashing.keys():
            digests = [digest for file, digest in self._digests.items() if file.path == path]
            self._hashing[path] = asyncio.create_task(run_in_daemon_thread(_refresh_all, digests))
        if self._hashing:
            await asyncio.wait(self._hashing.values(), timeout=HASH_WAIT_S)
        self._own = {name: self._own.get(name, History()) for name in files}
        for dataset, file in files.items():
            if (digest := self._digests.get(file)) and (reading := digest.reading):
                self._own[dataset] = self._own[dataset].record(reading)

    async def _query(self, sibling: bytes) -> tuple[dict[str, FileCopy], int] | None:
        """Return a sibling's copies and the time of its response, or None if there is none."""
        response = await call_node(self._node, sibling, self._department, DIGESTS_METHOD, b"")
        if isinstance(response, bytes):
            with suppress(msgspec.DecodeError):
                return msgspec.json.decode(response, type=dict[str, FileCopy]), system_time_ms()
        return None

    def _record_copies(self, node_id: str, copies: Mapping[str, FileCopy], now_ms: int) -> None:
        """Update a sibling's histories, and those that it passes on from other nodes."""
        previous, self._others[node_id] = self._others[node_id], {}
        for dataset in copies.keys() - {""}:
            copy, history = copies[dataset], previous.get(dataset, History())
            if copy.history is not None:
                history = copy.history.shift(now_ms)
            elif copy.digest is not None:  # it keeps no history, so this node does
                history = history.record(Reading(copy.digest, 0, now_ms))
            self._others[node_id][dataset] = history
            for third_id in copy.stale_against.keys() & self._others.keys():
                relayed = copy.stale_against[third_id].shift(now_ms)
                known = self._others[third_id].get(dataset, History())
                is_silent = bytes.fromhex(third_id) not in self._responding
                if is_silent and relayed.checked_ms > known.checked_ms:
                    self._others[third_id][dataset] = relayed

    def _find_stale_editions(self, started_ms: int) -> None:
        stale: dict[str, dict[str, Staleness]] = {}
        for dataset, own in self._own.items():
            for node_id, histories in self._others.items():
                other = histories.get(dataset, History())
                if staleness := evaluate_staleness(
                    own, other, grace_ms=round(1000 * GRACE_S), started_ms=started_ms
                ):
                    stale.setdefault(dataset, {})[node_id] = staleness
        for dataset in self._stale.keys() - stale.keys():
            if source := self._sources.for_dataset(dataset):
                source.drop_edition()  # or it could serve the stale one while it loads the new one
        self._stale = stale
        self._compared = {dataset for dataset, own in self._own.items() if own.checked_ms}

    async def _save(self) -> None:
        """Write the histories if an edition or its staleness has changed."""
        histories = {**self._others, self._node.identity.node_id.hex(): self._own}
        digests = {
            (node_id, dataset): history.digest
            for node_id, by_dataset in histories.items()
            for dataset, history in by_dataset.items()
        }
        if (state := (digests, self._stale)) == self._saved:
            return
        try:
            await in_thread(
                write_atomically, self._path, msgspec.json.encode(histories), mode=0o600
            )
        except NodeError as error:
            log.warning("the editions of files could not be saved", error=str(error))
        else:
            self._saved = state

    def _list_copies(self) -> dict[str, FileCopy]:
        copies = {"": FileCopy(str(self._tokens.path), self._tokens.compute_digest())}
        offset_ms = -system_time_ms()
        for dataset, file in self._list_files().items():
            digest = self._digests.get(file)
            copies[dataset] = FileCopy(
                path=str(file.path),
                digest=digest.value if digest else None,
                history=self._own.get(dataset, History()).shift(offset_ms),
                stale_against={
                    node_id: histories[dataset].shift(offset_ms)
                    for node_id, histories in self._others.items()
                    if node_id in self._stale.get(dataset, ())
                },
            )
        return copies


def _refresh_all(digests: Iterable[FileDigest]) -> None:
    for digest in digests:
        digest.refresh()


def _load_histories(path: Path) -> dict[str, _Histories]:
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, _Histories])
    except FileNotFoundError:
        return {}
    except (OSError, msgspec.DecodeError) as error:
        log.warning("the saved editions of files are ignored", file=str(path), error=str(error))
        return {}
