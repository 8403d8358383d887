"""The consumer's side of an exchange: how an application's request becomes verified data.

Start with `client.Consumer`, which leads a request through these steps:

1. Validate the request under its grant (`client`). Its kind supplies what differs (`kinds`).
2. Choose one of the provider's nodes, and another if that fails (`balancer`).
3. Send the request, and spool the release (`release_fetcher`).
4. Verify the release against the certified receipt in this node's ledger (`receipt_verifier`).
5. Record the acknowledgement (`acknowledger`), and return the data to the application.

A retry with the same idempotency key gets the same data and receipt (`idempotency`,
`idempotency_store`). The retry of a write is answered from the ledger (`write_sender`). Dataset
exports run in the background (`export_jobs`).
"""
