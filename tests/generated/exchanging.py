"""An app on the client that openapi-python-client generates: prints the rows of one exchange."""

import os

from concordat_node_client import AuthenticatedClient
from concordat_node_client.api.exchanges import create_exchange
from concordat_node_client.models import ExchangeRequestBody, ExchangeResult, ExchangeRequestBodyQuery

client = AuthenticatedClient(os.environ["URL"], os.environ["TOKEN"])
query = ExchangeRequestBodyQuery.from_dict({"where": {"id_number": "SYN-0001"}})
body = ExchangeRequestBody(os.environ["GRANT"], os.environ["PURPOSE"], "A-1", query)
response = create_exchange.sync(client=client, body=body, idempotency_key="generated")
assert isinstance(response, ExchangeResult), response
print(response.rows)
