"""Exchanges that took place outside the nodes, which a department's own gateway reports.

Start with `bulk.ReceiptImporter`, which leads a provider's exchanges through these steps:

1. Skip the exchanges that were already imported (`bulk_journal`).
2. Check each exchange against its grant, and build its receipt
   (`node.gateway.exchange.external_receipts`).
3. Submit the receipts in batches, and return the outcome of each exchange (`bulk`).

`bulk` also imports a consumer's acknowledgements. A gateway that asks before each exchange is
served by `node.gateway.exchange.provider.external_authorizer` instead.
"""
