"""The auditor's tool: verifies and examines a ledger, trusting only the genesis file.

This package shares formats and contracts with the node, but no consensus or storage code. Start
with `audit.verify.verifier`. Each entry imports only from those before it.

The verifiers, which decide what is valid:

    attribution says whose statement a receipt is
    leaves      reads a store's leaves, and recomputes their roots
    verify/     verifies a whole ledger, from genesis to the newest certificate
    proofs/     builds and verifies self-contained proofs of single statements
    evidence/   detects forks and equivocation, and writes evidence files

The code around them:

    file_limits bounds the files of proofs and voter chains that are read
    openings    the openings of commitments that a provider discloses to an auditor
    export      writes a ledger as static files (C2SP tlog-tiles, and `export_files`)
    sources/    reads a ledger from a data directory, a ledger export or a running node
    sql/        turns a ledger into DuckDB tables, and defines the named queries
    mirror/     keeps a verified local copy of a ledger, with those tables
    analysis/   reconciliation, lineage, policy replay and recounts
    monitor/    checks a mirror and its nodes continuously, and stores the findings
    report/     writes the report for a council
"""
