"""A department's own systems, read under a grant: SQL databases, HTTP interfaces, CSV and Parquet.

A source is declared in its node's configuration and never on the ledger. The node reads only the
granted columns, with bound parameters, and never writes. It checks every answer against the
dataset's description before it counts.

Modules: `port` the interface of every source · `values` types of values, and conditions · `sql`
with `dialects` · `http` with `paging` · `files` · `notation` how texts write numbers and dates ·
`registry` loads the sources from the configuration.
"""
