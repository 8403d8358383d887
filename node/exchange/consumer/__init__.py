"""The consumer's side of an exchange: how an application's request becomes verified data.

Start with `client.Consumer`, which leads a request through these steps:

1. Build the request under a grant (`client`).
2. Send it to the provider, and spool the release (`release_fetcher`).
3. Verify the release against the certified receipt in this node's ledger (`receipt_verifier`).
4. Record the acknowledgement (`acknowledger`), and return the data to the application.

A retry with the same idempotency key gets the same data and receipt (`idempotency`,
`idempotency_store`). The retry of a write is answered from the ledger (`write_sender`). Dataset
exports run in the background (`export_jobs`).
"""
