"""Exchanges that took place outside the nodes, which a department's own gateway reports.

Start with `bulk.ReportImporter`, which leads a provider's reports through these steps:

1. Skip the reports that were already imported (`bulk_journal`).
2. Check each report against its grant, and build its receipt
   (`node.gateway.exchange.external_receipts`).
3. Submit the receipts in batches, and return the outcome of each report (`bulk`).

`bulk` also imports a consumer's acknowledgements. A gateway that asks before each exchange is
served by `node.gateway.exchange.provider.external_authorizer` instead.
"""
