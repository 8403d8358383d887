"""A department's node, in five parts. Each part imports only from those before it.

    replication/   keeps this node's copy of the ledger
    gateway/       moves data between departments, under grants and receipts
    privacy/       what a person can see and decide about her data
    web/           the HTTP API and the pages
    admin/         the server process and the operator's commands

All parts share `config`, `ownership`, `roles`, `errors`, `alarms`, `system/` and `outbound/`.

Start with `node.admin.server.wiring`, which assembles a node. `docs/internals/architecture.md`
lists the files of each feature.
"""
