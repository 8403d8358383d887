"""Real Dutch services, mocked by Prism, work through two nodes as they do directly.

Each service is published from its unedited proposal.
"""

import json
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx2
import msgspec
import pytest
import tomlkit
import yaml
from support import id_tokens
from support.cluster import Cluster
from support.identifiers import resident
from support.in_process_cluster import bootstrap_cluster
from support.node_pair import PURPOSE, Pair, run
from support.prism import Sampler, SampleRequest, run_prism
from support.subject_portal import enable_portal, fetch_access_log
from support.usage_indexes import EVERY_SECOND, publish_index
from support.write_load import has_converged, wait_for

from ledger.genesis import ResidentNumber
from node.admin.dev import write_tokens
from node.admin.server.app import make_app
from node.gateway.drafting.review import (
    BulkCorrections,
    apply_review,
    correct_in_bulk,
    start_review,
)
from node.gateway.drafting.services import ServiceProposal, propose_service
from node.web.handlers.serializers import to_jsonable

pytestmark = [
    pytest.mark.interop,
    pytest.mark.timeout(600),
    pytest.mark.usefixtures("disable_polling"),
]

COUNTS = {
    "nl-brp-personen": {"operations": 1, "requests": 7, "write": 2},
    "nl-brk": {"operations": 18, "requests": 36, "read": 17, "write": 1},
    "nl-documenten": {"operations": 33, "requests": 56, "read": 15, "write": 18},
}
"""The operations in each file, their sample requests, and the published operations by effect.

The population register's only operation is published as two: one by id, and one for the others.
"""

REFUSED_BY_PRISM = {
    ("bestandsdeel_update", "multipart/form-data"): 400,
}
"""Requests for which Prism mocks an error, which must pass through unchanged as well.

The description lists the allowed values of Content-Type, and so allows no multipart boundary. The
operation succeeds with its other media type.
"""

IDENTIFIERS = {"nl-brp-personen": ["burgerservicenummer"], "nl-brk": ["burgerservicenummer"]}

SECRET = "the-providers-secret"
CREDENTIALS = {"Authorization": f"Bearer {SECRET}", "X-Api-Key": SECRET}
BSN = ResidentNumber("BSN", ("[0-9]{9}", "SYN-[0-9]{4}"))  # the second is for the sample table
CHILD, MOTHER, STRANGER = "999990019", "999990020", "999990032"


def locate_description(external_data: Path, name: str) -> Path:
    return external_data / "data" / "service-interfaces" / name / "openapi.yaml"


def add_source(folder: Path, name: str, description: Path, url: str) -> None:
    """Add a service to the `node.toml` in a folder, with the credentials that Prism demands."""
    (folder / "secret").touch(mode=0o600)
    (folder / "secret").write_text(SECRET)
    source = {"kind": "service", "dataset": name, "url": url, "description": str(description)}
    source |= {"token_file": "secret", "api_key_file": "secret"}
    with (folder / "node.toml").open("a") as file:
        file.write(f"\n{tomlkit.dumps({'sources': {name: source}})}")


def build_dataset(name: str, proposal: ServiceProposal) -> dict[str, Any]:
    """Return the body that publishes a proposal."""
    description = proposal.description
    return {
        "name": name,
        "title": description.title,
        "fields": [
            msgspec.structs.asdict(field) | {"translations": {}, "meaning_translations": {}}
            for field in description.fields
        ],
        "subject_field": description.subject_field,
        "subject_kinds": dict(resident(description.subject_field)),
        "service": to_jsonable(description.service),
        "classification": "personal" if description.subject_field else "internal",
        "sharing": "conditional",
    }


def build_grant(name: str, proposal: ServiceProposal) -> dict[str, Any]:
    """Return the body that requests every operation of a service."""
    return {
        "provider": "registry",
        "dataset": name,
        "fields": [operation.name for operation in proposal.service.operations],
        "applications": ["demo-app"],
        "purpose": PURPOSE,
        "legal_basis": "dpv:PublicInterest",
        "legal_reference": "Wet basisregistratie personen",
        "valid_for_ms": 86_400_000,
    }


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    titles = {"registry": "Registry", "service-desk": "Service Desk"}
    with closing(Cluster(tmp_path_factory.mktemp("prism"), titles)) as nodes:
        bootstrap_cluster(nodes, resident_number=BSN)
        nodes.start()
        yield nodes


def share_service(cluster: Cluster, name: str, proposal: ServiceProposal) -> None:
    """Publish a service whose source is configured, and grant all of it to the service desk."""
    provider = cluster["registry"].client("steward")
    provider.post("/v1/sources/reload")
    provider.post("/v1/datasets", build_dataset(name, proposal))
    wait_for(lambda: has_converged(cluster), "the dataset")
    consumer = cluster["service-desk"].client("steward")
    grant_id = consumer.post("/v1/grants", build_grant(name, proposal))["record_id"]
    wait_for(lambda: has_converged(cluster), "the request")
    provider.post(f"/v1/grants/{grant_id}/approve?version=1")
    wait_for(lambda: has_converged(cluster), "the approval")


def send(client: httpx2.Client, sample: SampleRequest) -> httpx2.Response:
    return client.request(
        sample.method, sample.path, params=sample.query, headers=sample.headers, **sample.body
    )


def summarize(response: httpx2.Response) -> tuple[int, str | None, bytes]:
    return response.status_code, response.headers.get("content-type"), response.content


@pytest.mark.parametrize("name", COUNTS)
def test_client_gets_same_responses_directly_and_through_nodes(
    cluster: Cluster, external_data: Path, name: str, tmp_path: Path
) -> None:
    description = locate_description(external_data, name)
    proposal = propose_service(description.read_bytes(), identifiers=IDENTIFIERS.get(name, ()))
    assert proposal.skipped == ()
    samples = list(Sampler(yaml.safe_load(description.read_bytes())).iter_requests())
    operations = {sample.operation_id for sample in samples}
    effects = Counter(operation.effect for operation in proposal.service.operations)
    assert {"operations": len(operations), "requests": len(samples), **effects} == COUNTS[name]
    consumer = cluster["service-desk"]
    with ExitStack() as stack:
        url = stack.enter_context(run_prism(description, tmp_path / "prism.log"))
        add_source(cluster["registry"].folder, name, description, url)
        share_service(cluster, name, proposal)
        direct, relayed = (
            stack.enter_context(
                httpx2.Client(base_url=base_url, headers=headers, timeout=60, trust_env=False)
            )
            for base_url, headers in (
                (url, CREDENTIALS),
                (
                    f"{consumer.url}/v1/services/registry/{name}",
                    {"Authorization": f"Bearer {consumer.tokens['app']}"},
                ),
            )
        )
        results = [(sample, send(direct, sample), send(relayed, sample)) for sample in samples]
    differences = [
        f"{sample.operation_id}: {summarize(expected)[:2]} became {summarize(actual)}"
        for sample, expected, actual in results
        if summarize(actual) != summarize(expected) or "Concordat-Receipt" not in actual.headers
    ]
    assert not differences, "\n".join(differences)
    for sample, expected, _ in results:
        media_type = expected.request.headers.get("content-type", "").partition(";")[0]
        status = REFUSED_BY_PRISM.get((sample.operation_id, media_type))
        assert expected.status_code == status if status else expected.is_success, sample


def test_parent_returned_by_population_register_sees_the_access(
    external_data: Path, tmp_path: Path
) -> None:
    name = "nl-brp-personen"
    description = locate_description(external_data, name)
    proposal = propose_service(description.read_bytes(), identifiers=["burgerservicenummer"])
    reviews = correct_in_bulk(proposal, start_review(proposal), BulkCorrections(read=["Personen"]))
    proposal = replace(proposal, description=apply_review(proposal, reviews))
    # The file has no example of a response, so the mock's copy of it gets one.
    person = {"burgerservicenummer": CHILD, "ouders": [{"burgerservicenummer": MOTHER}]}
    kind = {"type": "RaadpleegMetBurgerservicenummer"}
    document = yaml.safe_load(description.read_bytes())
    [content] = document["paths"]["/personen"]["post"]["responses"]["200"]["content"].values()
    content["example"] = kind | {"personen": [person]}
    (tmp_path / "mock.json").write_text(json.dumps(document, default=str))

    async def post(pair: Pair, department: str, path: str, body: Any, **headers: str) -> Any:
        contexts = {"registry": pair.provider, "service-desk": pair.consumer}
        height = max(context.node.events.height for context in contexts.values())
        async for reached in contexts[department].node.events.heights(-1, certified=True):
            if reached >= height:
                break
        headers["Authorization"] = f"Bearer cct_dev-{department}-steward"
        transport = httpx2.ASGITransport(make_app(contexts[department]))
        async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
            response = await client.post(path, json=body, headers=headers)
        assert response.is_success, response.text
        return response.json()

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await post(pair, "registry", "/v1/datasets", build_dataset(name, proposal))
        grant = await post(pair, "service-desk", "/v1/grants", build_grant(name, proposal))
        await post(pair, "registry", f"/v1/grants/{grant['record_id']}/approve?version=1", None)
        query = kind | {"burgerservicenummer": [CHILD], "fields": ["ouders"]}
        path, case = f"/v1/services/registry/{name}/personen", {"Concordat-Case": "A-17"}
        assert await post(pair, "service-desk", path, query, **case) == content["example"]
        await publish_index(pair)
        [mother] = (await fetch_access_log(pair, id_tokens.token(MOTHER))).entries
        # The consumer tells the case only to persons whom its request named.
        assert (mother.consumer_title, mother.mode, mother.case) == ("Service Desk", "read", None)
        assert mother.dataset_title == proposal.description.title
        assert mother.fields == ["personen_by_id"]
        [child] = (await fetch_access_log(pair, id_tokens.token(CHILD))).entries
        assert child.case == "A-17"
        assert child.receipts[0].exchange_id == mother.receipts[0].exchange_id
        assert (await fetch_access_log(pair, id_tokens.token(STRANGER))).entries == []

    def prepare(folder: Path) -> None:
        add_source(folder / "registry", name, description, url)
        for department in ("registry", "service-desk"):
            write_tokens(folder / department)

    with run_prism(tmp_path / "mock.json", tmp_path / "prism.log") as url:
        run(
            tmp_path / "nodes",
            scenario,
            prepare=prepare,
            settings=EVERY_SECOND,
            resident_number=BSN,
        )
