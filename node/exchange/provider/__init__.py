"""The provider's side of an exchange: what the provider does with a request.

Start with `server.Provider.serve`, which leads a request through these steps:

1. Authenticate the request and check it against its grant (`authorizer`).
2. Reserve it against the grant's limits (`reservations`). For a service call, also receive and
   check the HTTP request (`call_receiver`).
3. Read the granted data into the spool (`response_builder`, `row_filter`). An `adapter` does this
   in a thread of the `source_pool`: `query_adapter`, `export_adapter` or `call_adapter`.
4. Identify the data subjects (`subject_collector`), and build the receipt (`response_builder`).
5. Submit the receipt and wait until it is certified (`receipt_certifier`).
6. Release the data chunk by chunk (`release_gate`, `release_clock`). The `exchange_table` tracks
   the release, and a revocation stops it as soon as it is submitted (`revocations`).

A refused request is recorded as a denial (`denials`), and the receipt of an incomplete release is
voided (`voids`). For a write, the receipt is certified before the service is called
(`write_executor`). If the department's own gateway serves the data and asks first, the node only
authorizes the exchange and certifies its receipt (`report_checker`).
"""
