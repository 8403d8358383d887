"""What applications, officials and residents reach over HTTP: the API and the pages.

This part must not know the keys of the ledger's store, or how the process is assembled and started.
It reads through `LedgerView`, and gets its components from `handlers.context`. Whether a record is
valid is decided by `contracts`, never here.

Start with `node.web.handlers.grants`.

    health/       the health checks, which `concordat-node doctor` also runs
    statistics/   stores the usage statistics behind dashboards and alerts
    handlers/     the use cases that routes and pages share
    http/         the API under `/v1`
    console/      the pages under `/console`, `/verify` and `/my-data`
"""
