"""An app on the client that openapi-python-client generates: prints the rows of one exchange."""

import os

from concordat_node_client import AuthenticatedClient
from concordat_node_client.api.exchanges import exchange
from concordat_node_client.models import ExchangeRequestBody, ExchangeResult, ExchangeWantedQuery

client = AuthenticatedClient(os.environ["URL"], os.environ["TOKEN"])
query = ExchangeWantedQuery.from_dict({"where": {"id_number": "SYN-0001"}})
wanted = ExchangeRequestBody(os.environ["GRANT"], os.environ["PURPOSE"], "A-1", query)
answer = exchange.sync(client=client, body=wanted, idempotency_key="generated")
assert isinstance(answer, ExchangeResult), answer
print(answer.rows)
