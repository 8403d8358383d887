"""The exchange gateway: data moves between two departments, and only under a certified receipt.

    app ─ POST /v1/exchanges ─> consumer's node                        provider's node
                                  signed request ───── RPC ─────────>  grant, purpose, fields
                                                                       source: granted columns only
                                                                       receipt into the next batch
                                        … certified on the ledger …
                                  <──── release: blinding, content ──  within the release window
        <─ data ─  receipt found in the own ledger, certified, and it opens the content
                   acknowledgement into the next batch

Promise P1: the provider releases nothing before its receipt is certified. The consumer gives the
app nothing before it has checked that receipt in its own copy of the ledger. Promise P2: once a
provider's node has executed or is submitting a revocation, it sends no further chunk.

Start with `provider` and `consumer`, which lead an exchange through these steps:

| step                         | modules                                                        |
|------------------------------|----------------------------------------------------------------|
| send the request             | `release_fetcher`; `retries`, `idempotency_store`              |
| authorize                    | `authorizer`, `reservations`, `denials`                        |
| fetch                        | `preparing`, `source_pool`, `sources`                          |
| identify data subjects       | `preparing`, `tagging`                                         |
| spool                        | `spool`                                                        |
| certify the receipt          | `receipt_certifier`, `batcher`, `vault`                        |
| release                      | `release_gate`, `exchange_table`, `revocations`, `voids`       |
| verify and acknowledge       | `receipt_verifier`, `items`, `acknowledger`                    |

`bulk` and `journal` record exchanges that took place outside the nodes.
"""
