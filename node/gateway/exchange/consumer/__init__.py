"""The consumer's side of an exchange: how an application's request becomes verified data.

Start with `client.Consumer`, which leads a request through these steps:

1. Validate the request under its grant (`client`). Its kind supplies what differs (`kinds`).
2. Choose one of the provider's nodes, and another if that fails (`balancer`, `deadlines`).
3. Send the request, and spool the release (`release_fetcher`).
4. Verify the release against the certified receipt in this node's ledger (`receipt_verifier`).
5. Record the acknowledgement (`acknowledger`), and return the `data_response` to the application.

A repeated read is a new exchange. The retry of a write is answered from the ledger and from the
stored response (`write_sender`, `idempotency_store`). Dataset exports run in the background
(`export_jobs`).
"""
