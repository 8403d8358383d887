"""Collects the evidence of equivocation that some ledgers and signed statements contain."""

from collections.abc import Sequence
from dataclasses import replace

from audit.evidence.admissions import collect_signatories
from audit.evidence.equivocation import find_equivocations
from audit.evidence.format import build_evidence_file
from audit.evidence.statements import Statements
from ledger.genesis import GenesisFile
from ledger.store_keys import KeyValueReader


def collect_evidence(
    genesis: GenesisFile, stores: Sequence[KeyValueReader], extra: Statements
) -> list[bytes]:
    """Return an evidence file for each ledger of the lineage in which a node equivocated."""
    files = []
    for file in genesis.lineage:
        ledger_id, signatories = file.ledger_id, collect_signatories(file, stores)
        statements = replace(
            extra,
            checkpoints=tuple(s for s in extra.checkpoints if s.checkpoint.ledger_id == ledger_id),
            proposals=tuple(s for s in extra.proposals if s.ledger_id == ledger_id),
        )
        equivocations = find_equivocations(signatories, ledger_id, stores, extra=statements)
        if equivocations:
            files.append(build_evidence_file(equivocations, file, signatories))
    return files
