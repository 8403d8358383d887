"""Moves data between departments, only under a grant and with a certified receipt.

This part must not know the routes and pages that call it, or how people sign in, give consent and
read their access logs. `node.privacy` builds those features on the vault, which this part keeps.

Start with `node.gateway.exchange.provider.server`.

    sources/     reads a department's databases, APIs and files
    protocols/   parses the REST and SOAP messages of service calls
    exchange/    the provider's and the consumer's side of an exchange, and the vault
    drafting/    suggests the description of a dataset or service from its source
    policies/    decides grant requests automatically
"""
