"""The provider's side of an exchange: what the provider does with a request.

Start with `server.Provider.serve`, which leads a request through three phases:

- Admission: refuse the request if another node should serve it (`readiness`).
- Its `preparation`: check it, read the data, and get the receipt certified, by the numbered rules
  in `server`. Each kind has an `adapter`: `query_adapter` (with `row_filter` and
  `subject_collector`), `export_adapter`, or `call_adapter` (with `call_receiver`).
- Release: send the data chunk by chunk (`release_gate`, `release_clock`). The `exchange_table`
  tracks the release, and a revocation stops it as soon as it is submitted (`revocations`).

A refused request is recorded as a denial (`denials`), and the receipt of an incomplete release is
voided (`voids`). For a write, the receipt is certified before the service is called
(`write_executor`). If the department's own gateway serves the data and asks first, the node only
authorizes the exchange and certifies its receipt (`external_authorizer`).
"""
