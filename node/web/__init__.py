"""What applications, officials and residents reach over HTTP: the API and the pages.

This part must not know how the process is assembled and started: it gets its components from
`handlers.context`. Routes, handlers and pages read the ledger through `LedgerView`, never by store
keys. Whether a record is valid is decided by `contracts`, never here.

Start with `node.web.handlers.grants`.

    tokens            API tokens and the principals that they authenticate
    token_endings     revocations and rotations, which override the token file
    tls_certificate   the certificate of the HTTP port
    health/           the health checks, which `concordat-node doctor` also runs
    statistics/       stores the usage statistics behind dashboards and alerts
    handlers/         the use cases that routes and pages share
    http/             the API under `/v1`
    console/          the pages under `/console`, `/verify` and `/my-data`
"""
