"""Builds proofs on this machine, from a mirror, a data directory or a replayed ledger."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from audit.leaves import read_ledger_id
from audit.mirror.index import update_exchange_index
from audit.mirror.reader import read_mirror_genesis
from audit.proofs.build import ExchangeKind, ExchangeProofs, Prover
from audit.proofs.verify import VerifiedProof, check_proof
from audit.sources.loader import check_ledger
from audit.sources.mirror_source import MirrorSource, lock_mirror, read_status
from audit.sources.replayed_source import with_derived_keys
from cli.audit.target import open_target
from cli.output import CommandError
from cli.proof_files import require_genesis
from cli.trust_anchor import confirm_source
from common.id_prefix import find_ids
from contracts.ledger_reader import NOT_INDEXED, IndexedLeaves
from ledger.genesis import GenesisFile
from ledger.store_keys import KeyValueReader


class StoreProver:
    """A `Prover` with the methods of `NodeProver`, which take abbreviated ids."""

    def __init__(self, genesis: GenesisFile, store: KeyValueReader, prover: Prover) -> None:
        self._genesis = genesis
        self._store = store
        self._prover = prover
        self.as_of = (prover.certificate.height, prover.time_ms)

    def prove(self, kind: str, *arguments: Any) -> bytes:
        """Return a proof of a kind that is not about an exchange."""
        id_kind = "grant" if kind in ("grant", "receipts") else "record"
        values = [
            self._resolve_id(each, id_kind) if isinstance(each, str) else each for each in arguments
        ]
        data: bytes = getattr(self._prover, kind.replace("-", "_"))(*values)
        return data

    def prove_exchange(
        self,
        kind: ExchangeKind,
        prefix: str,
        *,
        record_id: bytes | None = None,
        request_key: bytes | None = None,
        wait_s: float = 0,
    ) -> ExchangeProofs:
        """Like `Prover.exchange`. A store gains no acknowledgement, so `wait_s` is ignored."""
        return self._prover.exchange(kind, prefix, record_id=record_id, request_key=request_key)

    def verify(self, data: bytes) -> VerifiedProof:
        """Verify a proof file that is based on the store's certificate. Raises LedgerError."""
        return check_proof(data, self._genesis, self._prover.voters())

    def _resolve_id(self, prefix: str, kind: str) -> bytes:
        """Expand an id prefix that matches exactly one id. A full id is not looked up."""
        matches = [prefix] if len(prefix) == 64 else find_ids(self._store, prefix, kind=kind)
        if len(matches) > 1:
            raise CommandError(f"more than one {kind} matches {prefix}", "Specify the full id.")
        if not matches:
            raise CommandError(
                f"no {kind} matches {prefix}",
                f"Check that this is the id of the {kind}, and that the ledger's copy is up to "
                "date.",
            )
        return bytes.fromhex(matches[0])


@contextmanager
def open_store_prover(
    target: str, token: str | None, genesis: GenesisFile | None, *, kind: str
) -> Iterator[StoreProver]:
    """Open a ledger that the saved trust anchor confirms, for proofs of one kind.

    Args:
        genesis: By default the mirror's, or else the context's.
    """
    with open_target(target, token, genesis) as source:
        path = Path(target)

        def find_indexed(prefix: bytes) -> IndexedLeaves:
            if not isinstance(source, MirrorSource):
                return NOT_INDEXED
            with lock_mirror(path), closing(update_exchange_index(path, source)) as index:
                return index.find(prefix)

        if genesis is None and isinstance(source, MirrorSource):
            genesis = read_mirror_genesis(path, read_status(path).ledger_id)
        if genesis is None:
            genesis = require_genesis(None)
            check_ledger(target, read_ledger_id(source), genesis)
        store = with_derived_keys(genesis, source)
        # Naming the departments of later voters takes a replay, and only a voter chain has them.
        prover = Prover(
            genesis, store, include_departments=kind == "voters", find_indexed=find_indexed
        )
        confirm_source(target, genesis, prover.voters())
        yield StoreProver(genesis, store, prover)
