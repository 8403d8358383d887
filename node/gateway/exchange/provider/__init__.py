"""The provider's side of an exchange: what the provider does with a request.

Start with `server.Provider.serve`, which leads a request through these steps:

1. Refuse it if another node should serve it (`readiness`). Otherwise start its `preparation`.
2. Check it against its grant (`authorizer`), and reserve it against the limits (`reservations`).
3. Select the `adapter` for its kind: `query_adapter` (with `row_filter` and `subject_collector`),
   `export_adapter`, or `call_adapter` once the HTTP request is checked (`call_receiver`).
4. Wait for a slot of the source, or be shed (`bulkhead`).
5. Read the data into the spool, tag its subjects, and build the receipt (`response_builder`).
6. Submit the receipt and wait until it is certified (`receipt_certifier`).
7. Release the data chunk by chunk (`release_gate`, `release_clock`). The `exchange_table` tracks
   the release, and a revocation stops it as soon as it is submitted (`revocations`).

A refused request is recorded as a denial (`denials`), and the receipt of an incomplete release is
voided (`voids`). For a write, the receipt is certified before the service is called
(`write_executor`). If the department's own gateway serves the data and asks first, the node only
authorizes the exchange and certifies its receipt (`external_authorizer`).
"""
