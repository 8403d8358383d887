"""The exchange gateway: moves data between two departments, only under a certified receipt.

    app ─ POST /v1/exchanges ─> consumer's node                        provider's node
                                  signed request ───── RPC ─────────>  check grant, purpose, fields
                                                                       read the granted columns
                                                                       submit the receipt
                                        … certified on the ledger …
                                  <──── release: blinding, content ──  within the release window
        <─ data ─  verify the content against the certified receipt in the local ledger
                   submit the acknowledgement

The provider releases nothing before its receipt is certified, and the consumer returns nothing to
the application before it has verified that receipt in its own copy of the ledger. Once a provider's
node has executed or is submitting a revocation, it sends no further chunk.

These three subpackages do not import each other. The docstring of each lists its steps:

- `provider`: what the provider does with a request.
- `consumer`: how the consumer sends a request and verifies the response.
- `external`: the import of exchanges that took place outside the nodes.

`wiring` sets them up. They share the other modules of this package, which import none of the three:

| purpose                          | modules                                                |
|----------------------------------|--------------------------------------------------------|
| the protocol between the nodes   | `messages`, `request_query`, `service_errors`          |
| shedding load when short of CPU  | `admission`                                            |
| buffering content                | `spool`                                                |
| secrets and their use in audits  | `vault`, `subject_tags`, `openings`                    |
| surviving a lost disk            | `sealed_copies`                                        |
| receipts and acknowledgements    | `batcher`, `receipt_lookup`, `external_receipts`       |
| errors, tracing, background work | `errors`, `span_attributes`, `task_set`                |
"""
