"""Disaster recovery: starts a successor ledger when too few voters or departments remain.

One department calls `draft_genesis`. Departments then `sign` it until more than half have, and each
node calls `migrate`. The rules are in `contracts.successor_ledger`.

A node migrates by replaying its own blocks into a new store, up to the block that the new genesis
references. Uncertified blocks are thereby dropped, and no state is taken on trust. The old store is
kept as evidence, and what has ended in it is ended again (`node.admin.lost_endings`).
"""

from collections.abc import Sequence
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from shutil import rmtree
from typing import NamedTuple

from audit.sources.loader import open_ledger
from audit.verify.segment_reader import audit_segments
from audit.verify.segments import parse_verified_leaves
from audit.verify.successor_ledger import OrphanedRecord, find_orphaned_records
from audit.verify.verifier import SourceUnreadable
from audit.verify.workers import LocalWorkerPool
from common.bounded_files import read_file
from common.file_limits import GENESIS_FILE
from common.files import fsync_directory
from common.founding import check_nodes, find_controlling_department
from common.paths import path_exists
from contracts.consortium import (
    config_change_between,
    get_active_departments,
    get_member,
    get_node,
    get_setting,
)
from contracts.periods import CLOCK_JUMP_MS_MAX
from contracts.state import View
from contracts.state_machine import Candidate
from contracts.successor_ledger import build_successor_genesis, check_predecessor_end
from ledger import store_keys
from ledger.blocks import BlockHeader, Entry
from ledger.checkpoints import Certificate, parse_certificate, required_sets
from ledger.errors import LedgerError
from ledger.genesis import (
    BYZANTINE_VOTERS,
    EnrolmentFile,
    GenesisFile,
    parse_enrolment_file,
    parse_genesis_file,
)
from ledger.records import Record
from ledger.store_keys import KeyValueReader
from ledger.timestamps import format_time
from ledger.types import Height, NodeId
from node.admin.init import enrol
from node.admin.lost_endings import Ending, LostEndings, write_to_journal
from node.admin.recovery_key import RecoveryKey
from node.admin.replace_identity import admission_proposal, find_department_and_address, move_aside
from node.config import Config, load_hosted_config
from node.errors import ClockUnconfirmed, ConfigInvalid, Unavailable
from node.replication.credentials.identity import (
    enrolment_path,
    load_genesis,
    load_identity,
    load_signer,
)
from node.replication.replica import ports
from node.replication.replica.chain import Chain
from node.replication.replica.nonce_filter import NonceFilter
from node.replication.replica.rollback_guard import ReplicaStatus
from node.replication.replica.settings import ReplicaSettings
from node.replication.replica.write_buffer import WriteBuffer
from node.replication.runtime.clock_guard import read_guarded_time_ms
from node.replication.storage.ledger_view import LedgerView
from node.replication.storage.leveldb import LedgerStore
from node.system.files import write_atomically

_SETTINGS = ReplicaSettings()


def draft_genesis(config: Config, *, suspended: Sequence[str]) -> GenesisFile:
    """Create the unsigned genesis of a successor to this node's ledger. The node must be stopped.

    Its voters are nodes of the remaining departments: see `choose_voters`.

    Args:
        suspended: The departments whose nodes are lost.

    Raises:
        NodeError: The store is unusable or has no certified block, or `suspended` is invalid.
        LedgerError: The ledger cannot be replayed.
    """
    if config.node.department in suspended:
        raise ConfigInvalid(
            f"this node belongs to {config.node.department}, so that department is not lost",
            remedy="Use --suspend only for departments whose nodes are lost.",
        )
    predecessor = load_genesis(config.path(config.node.genesis))
    data = config.path(config.node.data)
    with closing(LedgerStore(data)) as store:
        certificate = newest_certificate(store)
        if certificate is None or certificate.ledger_id != predecessor.ledger_id:
            raise ConfigInvalid(
                "no block of this ledger is certified", remedy="Found a new ledger instead."
            )
        replayer = _Replayer(_staging_path(data), store)
        try:
            chain = replayer.replay_to(predecessor, certificate)
            return build_successor_genesis(
                predecessor,
                chain.view,
                certificate,
                voters=choose_voters(chain.view, chain.tip.voters.voters, suspended),
                suspended=suspended,
                created_ms=read_guarded_time_ms(config),
            )
        finally:
            replayer.store.close()


def choose_voters(
    view: View, old_voters: Sequence[NodeId], suspended: Sequence[str]
) -> list[NodeId]:
    """Choose as many voters as the old ledger had, unless a department would control them.

    Surviving voters come first, then each department's first node, then its further nodes. While a
    department is in control, another one gains a voter or, failing that, it loses one.

    Raises:
        ConfigInvalid: A name in `suspended` is not an active department.
    """
    active = get_active_departments(view)
    for name in suspended:
        if name not in active:
            raise ConfigInvalid(
                f"{name} is not an active department", remedy=f"Choose from: {', '.join(active)}."
            )
    members = {name: get_member(view, name) for name in active if name not in suspended}
    candidates = [
        (node_id not in old_voters, index, node_id, name)
        for name, member in members.items()
        if member is not None
        for index, node_id in enumerate(member.nodes)
    ]
    owners = {node_id: name for _, _, node_id, name in sorted(candidates)}
    voters = list(owners)[: len(old_voters)]
    byzantine = get_setting(view, BYZANTINE_VOTERS)
    while True:
        counts = {name: sum(owners[each] == name for each in voters) for name in owners.values()}
        controller = find_controlling_department(counts, byzantine_voters=byzantine)
        if controller is None:
            return voters
        spare = [each for each in owners if each not in voters and owners[each] != controller]
        if spare:
            voters.append(spare[0])
        elif len(voters) > byzantine + 1:
            voters.remove(next(each for each in reversed(voters) if owners[each] == controller))
        else:
            return voters


def merge_genesis_files(paths: Sequence[Path]) -> GenesisFile:
    """Read several copies of one successor genesis, and merge their signatures.

    Raises:
        ConfigInvalid: The genesis has no predecessor.
        LedgerError: The files are malformed or differ.
    """
    first, *others = [parse_genesis_file(read_file(path, GENESIS_FILE)) for path in paths]
    if first.predecessor is None:
        raise ConfigInvalid(
            f"{paths[0]} is not the genesis of a successor ledger",
            remedy="Run `concordat-node recover-ledger` without a file to create one.",
        )
    return first.merged(others)


def _check_not_from_future(config: Config, created_ms: int) -> None:
    """Refuse a successor's time that this node would not follow, since it becomes ledger time."""
    now_ms = read_guarded_time_ms(config)
    if created_ms > now_ms + CLOCK_JUMP_MS_MAX:
        raise ClockUnconfirmed(
            f"the successor ledger is dated {format_time(created_ms)}, more than 36 hours after "
            f"the last time that this node trusts, {format_time(now_ms)}",
            remedy=(
                "If that date is right, run `concordat-node confirm-time` and try again. "
                "Otherwise ask the file's author to correct their clock and draft it again."
            ),
        )


def sign(config: Config, file: GenesisFile) -> GenesisFile:
    """Add the signature of this node's department. The node must be stopped.

    Raises:
        ConfigInvalid: This node has a later certificate than the genesis.
        ClockUnconfirmed: The genesis is dated far ahead of this node's trusted time.
        LedgerError: The genesis is unsafe, or the signature cannot be added.
    """
    check_nodes(file.genesis)
    _check_not_from_future(config, file.genesis.created_ms)
    data = config.path(config.node.data)
    if path_exists(data):
        with closing(LedgerStore(data)) as store:
            newest = newest_certificate(store)
        if newest is not None and newest.height > file.genesis.height:
            raise ConfigInvalid(
                f"the file continues the ledger from height {file.genesis.height}, but this node "
                f"has a certificate for block {newest.height}",
                remedy=(
                    "Create the file on this node: `concordat-node recover-ledger` without a file."
                ),
            )
    signer = load_signer(config.path(config.node.keys) / "record.key")
    return file.merged([file.signed(config.node.department, signer)])


def save_signed(path: Path, file: GenesisFile) -> GenesisFile:
    """Write a signed genesis, keeping the signatures of any copy at `path`, and return it.

    Raises:
        ConflictingGenesis: The department has already signed a different genesis.
    """
    if path_exists(path):
        file = file.merged_with_stored(parse_genesis_file(read_file(path, GENESIS_FILE)), str(path))
    write_atomically(path, file.to_json())
    return file


def sign_with_recovery_key(file: GenesisFile, key: RecoveryKey) -> tuple[str, GenesisFile]:
    """Sign for the department that owns the recovery key, and return its name and the result.

    Raises:
        ConfigInvalid: The key belongs to no department in the genesis.
        UnsafeGenesis: One department would control the voters.
    """
    check_nodes(file.genesis)
    public_key = key.signer.public_key
    for entry in file.genesis.departments:
        if public_key in entry.keys():
            return entry.department, file.merged([file.signed(entry.department, key.signer)])
    raise ConfigInvalid(
        "no department in this file has this recovery key",
        remedy="Use your department's most recent recovery key.",
    )


class Migration(NamedTuple):
    """What a migration did.

    Attributes:
        set_aside: The old store, and any data derived from blocks that the successor lacks.
        carried_over: What the node submits again once it starts.
    """

    set_aside: tuple[Path, ...]
    carried_over: list[Ending]


def migrate(
    config: Config, genesis: GenesisFile, *, source: str | None = None, token: str | None = None
) -> Migration:
    """Migrate this stopped node to the successor ledger. An interrupted migration is resumed.

    Args:
        source: A copy of the old ledger, or the URL of a node that has it. Defaults to this node's
            own store.
        token: An auditor's token for that URL.

    Raises:
        NodeError: The genesis belongs to another ledger, or a store is unusable.
        LedgerError: The genesis is invalid, or the old ledger cannot be replayed.
    """
    genesis.check()
    current_id = load_genesis(config.path(config.node.genesis)).ledger_id
    if current_id not in genesis.ledger_ids:
        raise ConfigInvalid(
            "the file is not a successor of this node's ledger",
            remedy="Compare its fingerprint with another member by telephone.",
        )
    data = config.path(config.node.data)
    configs = [
        *(load_hosted_config(config, name) for name in config.hosted_departments),
        config,
    ]
    staging, suffix = _staging_path(data), _get_suffix(genesis)
    set_aside: tuple[Path, ...] = ()
    carried_over: list[Ending] = []
    if not _contains_ledger(data, genesis):
        if not _contains_ledger(staging, genesis):
            if source is not None:
                try:
                    with open_ledger(source, token) as opened:
                        _build_successor_store(staging, opened, genesis)
                except SourceUnreadable as error:
                    raise Unavailable(str(error), remedy=error.remedy) from None
            elif not path_exists(data):
                raise _predecessor_error("it is not on this machine")
            else:
                with closing(LedgerStore(data)) as store:
                    _build_successor_store(staging, store, genesis)
        if path_exists(data):
            carried_over = _carry_over_endings(config, configs, genesis)
        if _may_have_dropped_blocks(data, genesis):
            for department_config in configs:
                set_aside += _set_aside_derived_data(
                    department_config.path(department_config.node.spool), suffix
                )
        _keep_caught_up_mark(data, staging)
        set_aside += _retire_store(data, suffix)
        keys = config.path(config.node.keys)
        (keys / "watermark").unlink(missing_ok=True)
        fsync_directory(keys)  # with the old watermark, the new store would look rolled back
        staging.rename(data)
    for department_config in configs:
        write_atomically(department_config.path(department_config.node.genesis), genesis.to_json())
    return Migration(set_aside, carried_over)


def list_orphaned_records(config: Config, genesis: GenesisFile) -> tuple[OrphanedRecord, ...]:
    """List the certified records in a migrated node's old store that the successor lacks."""
    data = config.path(config.node.data)
    old = data.with_name(f"{data.name}.{_get_suffix(genesis)}")
    if not path_exists(old):
        return ()
    with closing(LedgerStore(old)) as store:
        newest = newest_certificate(store)
        return () if newest is None else find_orphaned_records(store, genesis, newest.checkpoint)


def enrol_again(config: Config, genesis: GenesisFile) -> tuple[str, EnrolmentFile] | None:
    """Re-enrol a migrated node that had enrolled for the old ledger but was not yet admitted.

    Returns:
        The proposal (see `admission_proposal`) and the enrolment, or None if there is nothing to
        propose.
    """
    identity = load_identity(config.path(config.node.keys))
    with closing(LedgerStore(config.path(config.node.data))) as store:
        view = LedgerView(store)
        is_known = get_node(view, identity.node_id) is not None
        if is_known or get_member(view, config.node.department) is None:
            return None
        proposal = admission_proposal(config, view, None)
    path = enrolment_path(config.base, config.node.department)
    if path_exists(path):
        existing = parse_enrolment_file(read_file(path, GENESIS_FILE))
        if existing.enrolment.ledger_id == genesis.ledger_id:
            return proposal, existing
    enrolled, address = find_department_and_address(config, genesis.genesis, identity.node_id)
    enrolment = enrol(
        identity,
        ledger_id=genesis.ledger_id,
        department=config.node.department,
        title=enrolled.title,
        translations=enrolled.translations,
        rpc_address=config.rpc.address or address or config.rpc.listen,
    )
    write_atomically(path, enrolment.to_json())
    return proposal, enrolment


def _build_successor_store(directory: Path, source: KeyValueReader, genesis: GenesisFile) -> None:
    replayer = _Replayer(directory, source)
    try:
        replayer.start_successor(genesis)
    finally:
        replayer.store.close()


def _carry_over_endings(
    host: Config, departments: Sequence[Config], genesis: GenesisFile
) -> list[Ending]:
    """Compare the old store with the new one, and journal the endings that the new one lacks."""
    data, carried_over = host.path(host.node.data), list[Ending]()
    with closing(LedgerStore(data)) as store, closing(LedgerStore(_staging_path(data))) as staging:
        old, new = LedgerView(store), LedgerView(staging)
        # The node may have missed several successors.
        fork_heights: dict[bytes | None, int] = {
            predecessor.genesis_bytes: successor.genesis.height
            for predecessor, successor in pairwise(genesis.lineage)
        }
        tip, fork_height = old.find_tip(), fork_heights.get(store.get(store_keys.GENESIS_MARK))
        if tip is None or fork_height is None or tip.height <= fork_height:
            return []
        for config in departments:
            lost = LostEndings(config.node.department, old=old, new=new, fork_height=fork_height)
            endings = list(lost.find(is_hosted=config is not host))
            write_to_journal(config, endings)
            carried_over += endings
    return carried_over


def _may_have_dropped_blocks(data: Path, genesis: GenesisFile) -> bool:
    """Return whether the old store is missing, has no certificate, or extends past the genesis."""
    if not path_exists(data):
        return True
    with closing(LedgerStore(data)) as store:
        newest = newest_certificate(store)
    return newest is None or newest.height > genesis.genesis.height


def _set_aside_derived_data(spool: Path, suffix: str) -> tuple[Path, ...]:
    """Move aside the spool's data that was derived from the old ledger. The node rebuilds it.

    The stored responses to writes and the usage indexes contain personal data, so they
    are deleted instead: a copy would never expire.
    """
    for store in (spool / "retained", *spool.glob("uses/*@*")):
        rmtree(store, ignore_errors=True)
    derived = ("bulk", "admin-log.json")
    return tuple(aside for entry in derived for aside in move_aside(spool / entry, suffix))


def _retire_store(data: Path, suffix: str) -> tuple[Path, ...]:
    """Mark the old store so that it can never rejoin the old ledger, and move it aside."""
    if not path_exists(data):
        return ()
    _write_mark(data, store_keys.KEY_DISABLED_MARK, ReplicaStatus.SUPERSEDED.value.encode("ascii"))
    return move_aside(data, suffix)


def _keep_caught_up_mark(data: Path, successor: Path) -> None:
    """Let a surviving node serve the old ledger to the others before the successor has a quorum."""
    if not path_exists(data):
        return
    with closing(LedgerStore(data)) as store:
        mark = store.get(store_keys.CAUGHT_UP_MARK)
    if mark is not None:
        _write_mark(successor, store_keys.CAUGHT_UP_MARK, mark)


def _write_mark(data: Path, key: bytes, value: bytes) -> None:
    with closing(LedgerStore(data)) as store:
        watermark = ports.Watermark(store.batch_number + 1, 0, None, 0)
        store.write(ports.Batch(store.batch_number + 1, {key: value}, (), watermark))


def newest_certificate(source: KeyValueReader) -> Certificate | None:
    """Return the certificate of the highest block in a store, or None."""
    newest = None
    for _, value in source.scan(
        store_keys.CERTIFICATE, store_keys.prefix_end(store_keys.CERTIFICATE)
    ):
        newest = value
    return None if newest is None else parse_certificate(newest)


def _get_suffix(genesis: GenesisFile) -> str:
    """Return the suffix of the files that a migration to this ledger sets aside."""
    return f"before-{genesis.ledger_id.hex()[:16]}"


def _staging_path(data: Path) -> Path:
    return data.with_name(f"{data.name}.next")


def _contains_ledger(directory: Path, genesis: GenesisFile) -> bool:
    """Return whether the store in `directory` belongs to the ledger of `genesis`."""
    if not path_exists(directory):
        return False
    with closing(LedgerStore(directory)) as store:
        return store.get(store_keys.GENESIS_MARK) == genesis.genesis_bytes


class _Replayer:
    """Replays the blocks of a source ledger into a new store.

    An unfinished replay is resumed, unless it is already past the target height.
    """

    def __init__(self, directory: Path, source: KeyValueReader) -> None:
        self._directory = directory
        self._source = source
        self.store = LedgerStore(directory)

    def start_successor(self, genesis: GenesisFile) -> None:
        """Replay the predecessor, then initialize the successor ledger. Raises LedgerError."""
        continues, predecessor = genesis.genesis.continues, genesis.predecessor
        assert continues is not None and predecessor is not None, "it is a successor genesis"
        chain = self.replay_to(predecessor, continues.certificate)
        header = chain.header(Height(continues.certificate.height))
        voters_before = chain.voters_at(Height(header.height - 1))
        check_predecessor_end(
            genesis, chain.checkpoint(), required_sets(voters_before, header.voters)
        )
        chain.start_successor(genesis)
        self._flush()

    def replay_to(self, genesis: GenesisFile, end: Certificate) -> Chain:
        """Replay the ledger of `genesis` up to the block that `end` certifies."""
        chain = self._open(genesis)
        if chain is None or chain.tip.height > end.height:
            self.store.close()
            rmtree(self._directory)
            self.store = LedgerStore(self._directory)
            if genesis.predecessor is not None:
                self.start_successor(genesis)
            chain = self._open(genesis)
            assert chain is not None, "the store belongs to this ledger"
        if chain.tip.height < end.height:
            self._replay_blocks(chain, end.height)
        if chain.tip.height < end.height:
            raise _predecessor_error(f"it ends at height {chain.tip.height}, before {end.height}")
        self._flush()
        return chain

    def _replay_blocks(self, chain: Chain, last_height: int) -> None:
        """Execute the source's blocks from the chain's tip up to `last_height`."""
        records: list[Candidate] = []
        with LocalWorkerPool() as workers:
            for segment, verified in audit_segments(
                self._source, workers, first=chain.tip.tree_size
            ):
                for leaf in parse_verified_leaves(segment, verified):
                    if leaf.finding is not None or leaf.parsed is None:
                        raise _predecessor_error(f"leaf {leaf.index} is damaged")
                    if isinstance(leaf.parsed, Record):
                        records.append(
                            Candidate(leaf.parsed, "", leaf.signature_valid, leaf.leaf_hash)
                        )
                        continue
                    self._execute(chain, leaf.parsed, leaf.data, records)
                    if chain.tip.height == last_height:
                        return
                    records = []

    def _open(self, genesis: GenesisFile) -> Chain | None:
        """Open or initialize the ledger in the new store. Returns None if it holds another one."""
        stored = self.store.get(store_keys.GENESIS_MARK)
        is_new = stored is None and genesis.predecessor is None
        if not is_new and stored != genesis.genesis_bytes:
            return None
        self._buffer = WriteBuffer(self.store, last_batch_number=self.store.batch_number)
        nonces = NonceFilter(self.store, size_bytes=_SETTINGS.nonce_filter_bytes)
        nonces.load()
        return Chain(
            genesis, self._buffer, nonces=nonces, dirty_pages_max=_SETTINGS.dirty_pages_max
        )

    def _execute(
        self, chain: Chain, header: BlockHeader, data: bytes, records: Sequence[Candidate]
    ) -> None:
        result = chain.execute(
            term=header.term,
            entry_hash=header.entry_hash,
            entry=Entry(header.time_ms, config_change_between(chain.tip.voters, header.voters), ()),
            candidates=records,
        )
        if result.block.header_bytes != data:
            raise _predecessor_error(f"block {header.height} does not follow from those before it")
        key = store_keys.certificate_key(Height(header.height))
        certificate = self._source.get(key)
        if certificate is not None:
            self._buffer.put(key, certificate)
        if self._buffer.pending_bytes >= _SETTINGS.pending_write_bytes_max:
            self._flush()

    def _flush(self) -> None:
        batch = self._buffer.take_batch(term=0, vote=None, signed_height=0)
        self.store.write(batch)
        self._buffer.on_persisted(batch.number)


class PredecessorUnusable(LedgerError):
    """The available copy of the old ledger does not reach the successor's starting block."""

    remedy = (
        "Fetch it from another member: `concordat-node recover-ledger FILE --from URL --token "
        "TOKEN`, with the URL of a running node and an auditor's token for it."
    )


def _predecessor_error(reason: str) -> PredecessorUnusable:
    return PredecessorUnusable("the old ledger", reason)
