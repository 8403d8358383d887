"""A ledger source that replays another source's leaves to provide the derived keys.

A running node and a ledger export provide only leaves, attachments and certificates. Proofs also
need the state, lists and tiles, so this source computes them in memory instead of trusting the
other party.
"""

from collections.abc import Iterable, Iterator

from audit.sources.mirror_source import MirrorSource
from audit.verify.replay import Replay
from audit.verify.segment_reader import read_leaves
from audit.verify.verifier import LedgerSource, SourceUnreadable
from ledger import store_keys
from ledger.blocks import BlockHeader
from ledger.genesis import GenesisFile
from ledger.records import Record
from ledger.store_keys import KeyValueReader

_PASSTHROUGH_PREFIXES = (store_keys.ATTACHED, store_keys.CERTIFICATE, store_keys.LEAF)


class ReplayedSource:
    """Another source, extended with the keys derived by replay. Signatures are not verified."""

    is_full_store = False

    def __init__(self, genesis: GenesisFile, source: LedgerSource) -> None:
        """Replay the leaves. Raises SourceUnreadable if they are invalid under `genesis`."""
        self._source = source
        self._values: dict[bytes, bytes] = {store_keys.GENESIS_MARK: genesis.genesis_bytes}
        replay = Replay(genesis)
        records: list[Record] = []
        for leaf in read_leaves(source):
            if leaf.parsed is None:
                raise SourceUnreadable(f"leaf {leaf.index} cannot be read")
            if isinstance(leaf.parsed, Record):
                records.append(leaf.parsed)
            else:
                self._replay_block(replay, leaf.parsed, leaf.data, records)
                records = []
        for key, value in replay.state.items():
            self._values[store_keys.state_key(key)] = value
        for path, page in replay.pages.items():
            self._values[store_keys.state_page_key(path)] = page
        self._values[store_keys.TIP_MARK] = replay.tip.to_bytes()

    def _replay_block(
        self, replay: Replay, header: BlockHeader, data: bytes, records: list[Record]
    ) -> None:
        replayed = replay.execute(header, records)
        if replayed.block.refused or replayed.block.header_bytes != data:
            raise SourceUnreadable(
                f"block {header.height} is invalid: run `concordat audit verify`"
            )
        self._values.update(
            (key, value) for key, value in replayed.derived if key[:1] not in _PASSTHROUGH_PREFIXES
        )

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        return self._source.get(key) if key[:1] in _PASSTHROUGH_PREFIXES else self._values.get(key)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop. The range must cover one key prefix."""
        if start[:1] in _PASSTHROUGH_PREFIXES:
            yield from self._source.scan(start, stop)
            return
        for key in sorted(key for key in self._values if start <= key < stop):
            yield key, self._values[key]

    def find_corruption(self) -> Iterable[tuple[str, str]]:
        """Return nothing, because this source has no files."""
        return ()


def with_derived_keys(genesis: GenesisFile, source: LedgerSource) -> KeyValueReader:
    """Return a reader with the derived keys that proofs need, replaying the ledger if necessary."""
    has_keys = source.is_full_store or isinstance(source, MirrorSource)
    return source if has_keys else ReplayedSource(genesis, source)
