"""Creates grants for dataset exports in a development consortium."""

from concordat_client import (
    Client,
    GrantRequest,
)

from support.dev_consortium import PURPOSE, DevConsortium

APP_TOKEN = "cct_dev-service-desk-app"


def connect_provider(node: DevConsortium) -> Client:
    host, _, port = node.url.rpartition(":")
    return Client(f"{host}:{int(port) + 5}", "cct_dev-tax-office-steward")


def create_grant(node: DevConsortium, application: str = "developer-app") -> str:
    request = GrantRequest(
        provider="tax-office",
        dataset="companies",
        fields=["number", "name", "changed"],
        applications=[application],
        purpose=PURPOSE,
        legal_basis="dpv:PublicInterest",
    )
    with Client(node.url, node.token) as desk, connect_provider(node) as office:
        grant_id = desk.request_grant(request).record_id
        office.get_grant(grant_id)  # a read barrier
        office.decide(grant_id, "approve", version=1)
        assert desk.get_grant(grant_id)["allows_exchange"]
    return grant_id
