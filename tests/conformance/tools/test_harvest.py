"""Data portals harvest the catalogue from a running node."""

import httpx2
import pytest
from rdflib import DCAT, RDF, Graph
from support.dev_consortium import DevConsortium

pytestmark = pytest.mark.slow


def count_datasets(node: DevConsortium, headers: dict[str, str]) -> int:
    """Return the number of datasets that the node lists for this request."""
    asked = {"Accept": "text/turtle", **headers}
    answer = httpx2.get(f"{node.url}/catalogue", headers=asked, timeout=60)
    assert answer.headers["Content-Type"].startswith("text/turtle")
    found = Graph().parse(data=answer.text, format="turtle")
    host = headers.get("Host", node.url.partition("//")[2])
    [catalogue] = found.subjects(RDF.type, DCAT.Catalog)
    assert str(catalogue) == f"http://{host}/catalogue"
    assert "invalid" not in answer.text
    return len(list(found.subjects(RDF.type, DCAT.Dataset)))


def test_anonymous_clients_see_only_public_datasets(node: DevConsortium) -> None:
    token = {"Authorization": f"Bearer {node.token}"}
    listing = httpx2.get(f"{node.url}/v1/datasets?internal=true", headers=token, timeout=60)
    every = [each for each in listing.json()["items"] if each["status"] != "withdrawn"]
    public = [each for each in every if each["classification"] == "public"]
    assert 0 < len(public) < len(every)
    assert count_datasets(node, {}) == count_datasets(node, {"Host": "data.example"}) == len(public)
    assert count_datasets(node, token) == len(every)


def test_wrong_host_or_token_is_rejected(node: DevConsortium) -> None:
    for headers, status in (
        ({"Host": "a>b"}, 422),
        ({"Host": "a" * 256}, 422),
        ({"Authorization": "Bearer cct_no"}, 401),
    ):
        answer = httpx2.get(f"{node.url}/catalogue", headers=headers, timeout=60)
        assert answer.status_code == status, answer.text
