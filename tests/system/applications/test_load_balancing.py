"""An application whose department runs two nodes behind a load balancer."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from itertools import cycle
from pathlib import Path

import httpx2
import pytest
from concordat_client import Client, GrantRequest
from support.cluster import Cluster, Department
from support.dev_consortium import PURPOSE
from support.in_process_cluster import bootstrap_cluster

pytestmark = pytest.mark.slow

TITLES = {"desk": "Service Desk", "desk-2": "its second node", "registry": "Registry"}
ROWS, ROW_BYTES = 700, 8_192
"""More than one page."""


class RoundRobinTransport(httpx2.HTTPTransport):
    """A round-robin load balancer."""

    def __init__(self, *nodes: Department) -> None:
        super().__init__()
        self._ports = cycle([node.http_port for node in nodes])

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        request.url = request.url.copy_with(port=next(self._ports))
        return super().handle_request(request)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A registry with a large dataset, and a service desk with two nodes."""
    made = Cluster(tmp_path_factory.mktemp("several"), TITLES)
    try:
        bootstrap_cluster(made, second_nodes={"desk-2": "desk"})
        with closing(sqlite3.connect(made["registry"].folder / "source.db")) as database, database:
            database.execute("CREATE TABLE numbers (number)")
            database.executemany(
                "INSERT INTO numbers VALUES (?)",
                [(f"{number}".zfill(ROW_BYTES),) for number in range(ROWS)],
            )
        url = "sqlite:///source.db"
        made.add_source(
            "registry", {"kind": "sql", "dataset": "numbers", "url": url, "table": "numbers"}
        )
        made.start()
        yield made
    finally:
        made.close()


def test_exchange_is_verified_whichever_node_responds(cluster: Cluster, tmp_path: Path) -> None:
    desk, registry = cluster["desk"], cluster["registry"]
    offer = {"name": "numbers", "title": "Numbers", "classification": "public", "sharing": "open"}
    fields = [{"name": "number", "type": "text", "meaning": "which"}]
    registry.client("steward").post("/v1/datasets", offer | {"fields": fields})
    wanted = GrantRequest(provider="registry", dataset="numbers", fields=["number"])
    wanted |= {"purpose": PURPOSE, "legal_basis": "dpv:PublicInterest"}
    balancer = httpx2.Client(transport=RoundRobinTransport(desk, cluster["desk-2"]))
    with (
        Client(
            *(desk.url, desk.tokens["steward"]),
            genesis=cluster.genesis,
            checkpoint_file=tmp_path / "seen",
            http_factory=lambda: balancer,
        ) as app,
        Client(registry.url, registry.tokens["steward"]) as provider,
    ):
        grant_id = app.request_grant(wanted).record_id
        assert provider.get_grant(grant_id)["next_action"]
        provider.decide(grant_id, "approve", version=1)
        assert app.get_grant(grant_id)["allows_exchange"]
        one = {"where": {"number": "7".zfill(ROW_BYTES)}}
        for number in range(9):
            answer = app.exchange(grant_id, purpose=PURPOSE, case=f"A-{number}", query=one)
            assert answer.receipt and len(answer.rows) == 1
            assert app.prove_receipt(answer.receipt_record, answer.exchange_id)
        answer = app.exchange(grant_id, purpose=PURPOSE, case="all", query={"all": True})
        assert answer.receipt and len(answer.rows) == ROWS
