"""The notes with which proofs and reports say whose statement a receipt is."""

RECEIPTS_NOTE = (
    "Exchanges and denials are as their providers state them. `concordat audit findings` lists "
    "the receipts whose acknowledgement by the consumer is overdue."
)
"""For a list or figure that is built from receipts, whether or not they are acknowledged."""

DISPUTE_REMEDY = (
    "To check whether the consumer signed a request, run `concordat audit prove bundle EXCHANGE "
    'PROVIDER_URL`. See "Settle a dispute" in docs/guides/auditing.md.'
)
"""For a receipt that is shown without an acknowledgement."""
