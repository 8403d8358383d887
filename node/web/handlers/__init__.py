"""The use cases behind the HTTP API and the console, one module per subject. Start with `grants`.

A handler takes the department's components (`context`), the caller's token and validated input
(`schemas`). It reads the ledger (`ledger_reads`) or writes a record (`submit`), and raises a
`problems.Problem` if it fails.

The calling route or page authenticates the caller and checks the role. The handler checks which
datasets and grants the token may use (`scope`).
"""
