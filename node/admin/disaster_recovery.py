"""Continuation of a ledger whose voters are lost, or whose departments are too few to decide.

    draft ── sign, at each department, until more than half have ── move, at each node

`contracts.successor_ledger` has the rules. A node moves by executing its own blocks again, into a
new store that ends at the block that the new genesis names. So blocks that were never certified are
left out, and nothing has to be believed. The old store is set aside as evidence.
"""

import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from shutil import rmtree

from audit.evidence.forks import Readable
from audit.sources.open import open_ledger
from audit.verify.segment_reader import judged_segments
from audit.verify.segments import reread
from audit.verify.verifier import Unreadable
from audit.verify.workers import Cores
from contracts.consortium import departments_in_force, member, node, step_between
from contracts.state import View
from contracts.state_machine import Candidate
from contracts.successor_ledger import check_end, continuing_genesis
from ledger import store_keys
from ledger.blocks import BlockHeader, Entry
from ledger.checkpoints import Certificate, parse_certificate, required_sets
from ledger.errors import LedgerError
from ledger.genesis import EnrolmentFile, GenesisFile, parse_enrolment_file, parse_genesis_file
from ledger.records import Record
from ledger.signatures import Signer
from ledger.types import Height, NodeId
from node.admin.init import enrol
from node.admin.recovery_key import RecoveryKey
from node.admin.replace_identity import described, proposal_for, put_aside
from node.config import Config, load_guest
from node.credentials.identity import enrolment_path, load_genesis, load_identity, read_secret
from node.errors import ConfigInvalid, Unavailable
from node.replica import ports
from node.replica.chain import Chain
from node.replica.nonce_filter import NonceFilter
from node.replica.rollback_guard import ReplicaStatus
from node.replica.settings import ReplicaSettings
from node.replica.write_buffer import WriteBuffer
from node.storage.leveldb import LevelStore, StateView
from node.system.files import sync_folder, write_whole

_SETTINGS = ReplicaSettings()


def draft(config: Config, *, suspended: Sequence[str]) -> GenesisFile:
    """Make the unsigned genesis of a ledger that continues this node's, which has to be stopped.

    suspended: departments whose nodes are lost. Of the others' nodes as many vote as did before.
    Raises NodeError or LedgerError.
    """
    if config.node.department in suspended:
        raise ConfigInvalid(
            f"this is a node of {config.node.department}, so it is not lost",
            remedy="Let --suspend name the departments whose nodes are lost.",
        )
    before = load_genesis(config.path(config.node.genesis))
    data = config.path(config.node.data)
    with closing(LevelStore(data)) as store:
        certificate = newest_certificate(store)
        if certificate is None or certificate.ledger_id != before.ledger_id:
            raise ConfigInvalid(
                "no block of this ledger is certified", remedy="Found a new ledger instead."
            )
        copy = _Copy(_next_to(data), store)
        try:
            chain = copy.up_to(before, certificate)
            return continuing_genesis(
                before,
                chain.view,
                certificate,
                voters=new_voters(chain.view, chain.tip.voters.voters, suspended),
                suspended=suspended,
                created_ms=time.time_ns() // 1_000_000,
            )
        finally:
            copy.store.close()


def new_voters(view: View, before: Sequence[NodeId], suspended: Sequence[str]) -> list[NodeId]:
    """Choose as many voters as before: those that are left, then the first node of each department.

    Raises ConfigInvalid if a name in `suspended` is no department in force.
    """
    in_force = departments_in_force(view)
    for name in suspended:
        if name not in in_force:
            raise ConfigInvalid(
                f"{name} is no department in force", remedy=f"These are: {', '.join(in_force)}."
            )
    owners = [member(view, name) for name in in_force if name not in suspended]
    left = [
        (node_id not in before, place, node_id)
        for owner in owners
        if owner is not None
        for place, node_id in enumerate(owner.nodes)
    ]
    return [node_id for _, _, node_id in sorted(left)[: len(before)]]


def read_files(paths: Sequence[Path]) -> GenesisFile:
    """Read copies of one genesis, and join their signatures.

    Raises ConfigInvalid if it does not continue a ledger, or a LedgerError.
    """
    first, *others = [parse_genesis_file(path.read_bytes()) for path in paths]
    if first.before is None:
        raise ConfigInvalid(
            f"{paths[0]} founds a ledger that does not continue another one",
            remedy="Without a file, `concordat-node continue` makes the right one.",
        )
    return first.merged(others)


def sign(config: Config, file: GenesisFile) -> GenesisFile:
    """Add the signature of this node's department. The node has to be stopped.

    Raises ConfigInvalid if this node has a later certificate than the file, or a LedgerError.
    """
    data = config.path(config.node.data)
    if data.exists():
        with closing(LevelStore(data)) as store:
            newest = newest_certificate(store)
        if newest is not None and newest.height > file.genesis.height:
            raise ConfigInvalid(
                f"the file continues the ledger from height {file.genesis.height}, and this node "
                f"knows that block {newest.height} is certified, too",
                remedy="Make the file here: `concordat-node continue` without a file.",
            )
    signer = Signer(read_secret(config.path(config.node.keys) / "record.key"))
    return file.merged([file.signed(config.node.department, signer)])


def keep(path: Path, file: GenesisFile) -> GenesisFile:
    """Write a file that a department has signed. Signatures that are there on a copy stay.

    Returns what it wrote. Raises SignedAnother if the department has signed another one before.
    """
    if path.exists():
        file = file.joined(parse_genesis_file(path.read_bytes()), str(path))
    write_whole(path, file.to_json())
    return file


def sign_with_recovery_key(file: GenesisFile, key: RecoveryKey) -> tuple[str, GenesisFile]:
    """Add the signature of the department that has this recovery key. Returns its name, too.

    Raises ConfigInvalid if no department in the file has it.
    """
    public_key = key.signer.public_key
    for entry in file.genesis.departments:
        if public_key in entry.keys():
            return entry.department, file.merged([file.signed(entry.department, key.signer)])
    raise ConfigInvalid(
        "no department in this file has this recovery key",
        remedy="Take the newest paper of your department.",
    )


def move(
    config: Config, genesis: GenesisFile, *, source: str | None = None, token: str | None = None
) -> tuple[Path, ...]:
    """Let this node, which has to be stopped, go on in the ledger that `genesis` founds.

    source: a copy of the old ledger, or the URL of a node that has it, with an auditor's token for
    it; by default this node's own store. Returns what it has set aside: the old store, and what was
    made from blocks that the new ledger lacks. After an interruption, the next try continues.
    Raises NodeError or LedgerError.
    """
    genesis.check()
    present = load_genesis(config.path(config.node.genesis)).ledger_id
    if present not in [file.ledger_id for file in genesis.lineage]:
        raise ConfigInvalid(
            "the file continues another ledger than this node's",
            remedy="Compare its fingerprint with another member by telephone.",
        )
    data = config.path(config.node.data)
    folders = [*(load_guest(config, name) for name in config.guests), config]
    made, name = _next_to(data), f"before-{genesis.ledger_id.hex()[:16]}"
    set_aside: tuple[Path, ...] = ()
    if not _holds(data, genesis):
        if not _holds(made, genesis):
            if source is not None:
                try:
                    with open_ledger(source, token) as opened:
                        _found(made, opened, genesis)
                except Unreadable as error:
                    raise Unavailable(str(error), remedy=error.remedy) from None
            elif not data.exists():
                raise _broken("it is not on this machine")
            else:
                with closing(LevelStore(data)) as store:
                    _found(made, store, genesis)
        if _goes_beyond(data, genesis):
            for each in folders:
                set_aside += _leave_made(each.path(each.node.spool), name)
        set_aside += _leave(data, name)
        keys = config.path(config.node.keys)
        (keys / "watermark").unlink(missing_ok=True)
        sync_folder(keys)  # beside an old watermark the new store would look outdated
        made.rename(data)
    for each in folders:
        write_whole(each.path(each.node.genesis), genesis.to_json())
    return set_aside


def enrol_again(config: Config, genesis: GenesisFile) -> tuple[str, EnrolmentFile] | None:
    """Enrol a moved node for the new ledger, if it was enrolled for the old one and not admitted.

    Returns what to propose (`renewal.proposal_for`) with the enrolment, or None if there is nothing
    to propose. Raises NodeError or LedgerError.
    """
    identity = load_identity(config.path(config.node.keys))
    with closing(LevelStore(config.path(config.node.data))) as store:
        view = StateView(store)
        is_known = node(view, identity.node_id) is not None
        if is_known or member(view, config.node.department) is None:
            return None
        proposal = proposal_for(config, view, None)
    path = enrolment_path(config.base, config.node.department)
    if path.exists():
        present = parse_enrolment_file(path.read_bytes())
        if present.enrolment.ledger_id == genesis.ledger_id:
            return proposal, present
    title, address = described(config, genesis.genesis, identity.node_id)
    enrolment = enrol(
        identity,
        ledger_id=genesis.ledger_id,
        department=config.node.department,
        title=title,
        rpc_address=config.rpc.address or address or config.rpc.listen,
    )
    write_whole(path, enrolment.to_json())
    return proposal, enrolment


def _found(folder: Path, source: Readable, genesis: GenesisFile) -> None:
    copy = _Copy(folder, source)
    try:
        copy.found(genesis)
    finally:
        copy.store.close()


def _goes_beyond(data: Path, genesis: GenesisFile) -> bool:
    """Return True if the old store has certified blocks that the new ledger lacks, or lacks all."""
    if not data.exists():
        return True
    with closing(LevelStore(data)) as store:
        newest = newest_certificate(store)
    return newest is None or newest.height > genesis.genesis.height


def _leave_made(spool: Path, name: str) -> tuple[Path, ...]:
    """Set aside what a department's folder `spool` has from the old ledger's blocks.

    The node makes it anew. Answers that apps could ask for again are people's data: they go.
    """
    rmtree(spool / "retained", ignore_errors=True)
    made = ("uses", "bulk", "noted.json")
    return tuple(aside for each in made for aside in put_aside(spool / each, name))


def _leave(data: Path, name: str) -> tuple[Path, ...]:
    """Set the old store aside. It never takes part in the old ledger again."""
    if not data.exists():
        return ()
    with closing(LevelStore(data)) as store:
        puts = {store_keys.STANDING_MARK: ReplicaStatus.CONTINUED.value.encode("ascii")}
        mark = ports.Watermark(store.batch_number + 1, 0, None, 0)
        store.write(ports.Batch(store.batch_number + 1, puts, (), mark))
    return put_aside(data, name)


def newest_certificate(source: Readable) -> Certificate | None:
    """Return the certificate of the highest block in a store, or None."""
    newest = None
    for _, value in source.scan(*_all(store_keys.CERTIFICATE)):
        newest = value
    return None if newest is None else parse_certificate(newest)


def _all(prefix: bytes) -> tuple[bytes, bytes]:
    return prefix, bytes([prefix[0] + 1])


def _next_to(data: Path) -> Path:
    return data.with_name(f"{data.name}.next")


def _holds(folder: Path, genesis: GenesisFile) -> bool:
    """Return True if the store in a folder is of the ledger that `genesis` founds."""
    if not folder.exists():
        return False
    with closing(LevelStore(folder)) as store:
        return store.get(store_keys.GENESIS_MARK) == genesis.genesis_bytes


class _Copy:
    """A new store, into which the blocks of another one are executed again.

    An unfinished copy is continued, unless it went too far.
    """

    def __init__(self, folder: Path, source: Readable) -> None:
        self._folder = folder
        self._source = source
        self.store = LevelStore(folder)

    def found(self, genesis: GenesisFile) -> None:
        """Make the beginning of a ledger that continues the source's. Raises a LedgerError."""
        continues, before = genesis.genesis.continues, genesis.before
        assert continues is not None and before is not None, "it continues a ledger"
        chain = self.up_to(before, continues.certificate)
        header = chain.header(Height(continues.certificate.height))
        voters_before = chain.voters_at(Height(header.height - 1))
        check_end(genesis, chain.checkpoint(), required_sets(voters_before, header.voters))
        chain.carry_over(genesis)
        self._write()

    def up_to(self, genesis: GenesisFile, end: Certificate) -> Chain:
        """Execute the blocks of the ledger that `genesis` founds up to a certified one."""
        chain = self._open(genesis)
        if chain is None or chain.tip.height > end.height:
            self.store.close()
            rmtree(self._folder)
            self.store = LevelStore(self._folder)
            if genesis.before is not None:
                self.found(genesis)
            chain = self._open(genesis)
            assert chain is not None, "the store is of this ledger"
        if chain.tip.height < end.height:
            self._read(chain, end.height)
        if chain.tip.height < end.height:
            raise _broken(f"it ends at height {chain.tip.height}, before {end.height}")
        self._write()
        return chain

    def _read(self, chain: Chain, last: int) -> None:
        """Execute the source's blocks after the chain's tip, up to the height `last`."""
        records: list[Candidate] = []
        with Cores() as cores:
            for segment, judged in judged_segments(self._source, cores, first=chain.tip.tree_size):
                for leaf in reread(segment, judged):
                    if leaf.finding is not None or leaf.parsed is None:
                        raise _broken(f"leaf {leaf.index} is damaged")
                    if isinstance(leaf.parsed, Record):
                        records.append(Candidate(leaf.parsed, "", leaf.signed, leaf.leaf_hash))
                        continue
                    self._execute(chain, leaf.parsed, leaf.data, records)
                    if chain.tip.height == last:
                        return
                    records = []

    def _open(self, genesis: GenesisFile) -> Chain | None:
        """Open the ledger in the new store, or begin it. None: it is another one."""
        stored = self.store.get(store_keys.GENESIS_MARK)
        begins = stored is None and genesis.before is None
        if not begins and stored != genesis.genesis_bytes:
            return None
        self._buffer = WriteBuffer(self.store, last_batch_number=self.store.batch_number)
        nonces = NonceFilter(self.store, size_bytes=_SETTINGS.nonce_filter_bytes)
        nonces.load()
        return Chain(genesis, self._buffer, nonces=nonces, late_max=_SETTINGS.late_max)

    def _execute(
        self, chain: Chain, header: BlockHeader, data: bytes, records: Sequence[Candidate]
    ) -> None:
        made = chain.execute(
            term=header.term,
            entry_hash=header.entry_hash,
            entry=Entry(header.time_ms, step_between(chain.tip.voters, header.voters), ()),
            candidates=records,
        )
        if made.block.header_bytes != data:
            raise _broken(f"block {header.height} does not follow from those before it")
        key = store_keys.certificate_key(Height(header.height))
        certificate = self._source.get(key)
        if certificate is not None:
            self._buffer.put(key, certificate)
        if self._buffer.gathered_bytes >= _SETTINGS.gathered_bytes_max:
            self._write()

    def _write(self) -> None:
        batch = self._buffer.take(term=0, vote=None, signed_height=0)
        self.store.write(batch)
        self._buffer.landed(batch.number)


class SourceUnfit(LedgerError):
    """The old ledger, as it is here, does not lead to the block at which the new one begins."""

    remedy = (
        "Take it from another member: `concordat-node continue FILE --from URL --token TOKEN`, "
        "with the address of a running node and an auditor's token for it."
    )


def _broken(why: str) -> SourceUnfit:
    return SourceUnfit("the old ledger", why)
