"""Independent verification of a ledger and reporting on it, trusting only the genesis file.

This package shares formats and contracts with the node, but no consensus or storage code. Start
with `audit.verify.verifier`.

The verifiers, which decide what is valid:

    verify/         verifies a whole ledger, from genesis to the newest certificate
    proofs/         builds and verifies self-contained proofs of single statements
    evidence/       detects forks and equivocation, and writes evidence files
    ledger_reader   iterates over a ledger's blocks, records and exchange items
    usage_index     builds and recounts a provider's usage index

The code around them, which they never import:

    sources/        reads a ledger from a data directory, a ledger export or a running node
    mirror/         keeps a verified local copy of a ledger, with tables for queries
    monitor/        checks a mirror and its nodes continuously, and stores the findings
    reports/        SQL queries, reconciliation, lineage, usage statistics and alerts
    cedar           evaluates Cedar policies deterministically
    export          writes a ledger as static files (C2SP tlog-tiles)
    id_prefix       resolves abbreviated ids
    openings        the openings of commitments that a provider discloses to an auditor
"""
