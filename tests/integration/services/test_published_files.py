"""A member without a grant gets only the derived description, by every route."""

from hashlib import sha256
from pathlib import Path

import httpx2
import pytest
from msgspec.structs import replace
from support import services, soap
from support.console_client import console_session
from support.descriptions import openapi
from support.node_pair import Pair, catch_up
from support.service_pair import run_with_service

from contracts.catalogue import get_dataset
from node.admin.doctor.running_node import check_running_node
from node.admin.server.app import make_app
from node.web.handlers import service_files

pytestmark = pytest.mark.slow

FILE = "/v1/datasets/registry/persons/description/file"
PAGE = "/console/catalogue/registry/persons/description"
OPENAPI = openapi(
    {
        "/persons/{id}": {
            "get": {"parameters": [{"in": "path", "name": "id", "example": "canary"}]},
            "servers": [{"url": "http://reader:canary@canary.internal"}],
        },
        "/canary": {"get": {}},
    }
)
WSDL = soap.WSDL.replace(b"internal", b"reader:canary@internal")


def connect(department, role):
    secret = department.tokens.add(name=f"test-{role}", role=role, expires_at_ms=2**42)
    return httpx2.AsyncClient(
        transport=httpx2.ASGITransport(app=make_app(department)),
        base_url="http://node",
        headers={"Authorization": f"Bearer {secret}"},
    )


async def ask_doctor(department):
    checks = await check_running_node(department.config, probe_all=False)
    return " ".join(f"{each.text} {each.remedy}" for each in checks if each.name == "department")


@pytest.mark.parametrize(
    ("data", "service", "paths"),
    [
        (OPENAPI, services.SERVICE, [FILE]),
        (WSDL, soap.SERVICE, [FILE, "/v1/services/registry/persons?wsdl"]),
    ],
    ids=["OpenAPI", "WSDL"],
)
def test_original_is_withheld_until_it_is_published_again(
    tmp_path: Path, monkeypatch, data, service, paths
):
    async def serve_as_older_version(*_, **__):
        yield data

    async def scenario(pair: Pair, _) -> None:
        file = tmp_path / "registry" / "persons.json"
        file.write_bytes(data)
        await catch_up(pair)
        async with (
            connect(pair.consumer, "app") as application,
            connect(pair.provider, "steward") as steward,
            console_session(pair.consumer, "auditor") as visit,
        ):

            async def download():
                return [*[await application.get(path) for path in paths], await visit(PAGE)]

            refusals = await download()
            with monkeypatch.context() as patch:
                patch.setattr(pair.consumer.node.network, "call", serve_as_older_version)
                refusals += await download()
            for response in refusals:
                assert response.is_error and "canary" not in response.text
                assert "has credentials" in response.text and "add-service" in response.text
            with pytest.raises(service_files.RpcError, match="has credentials"):
                await anext(service_files.ServiceFileServer(pair.provider).serve(b"", b"persons"))
            assert f"add-service {file} --name persons" in await ask_doctor(pair.provider)

            offer = (await steward.get("/v1/datasets/registry/persons/description")).json()
            offer |= {"name": "persons", "classification": "personal", "sharing": "conditional"}
            changed = await steward.put(
                "/v1/datasets/persons", json=offer | {"authoritative": True}
            )
            assert changed.is_success and not changed.json()["warnings"], changed.text
            await catch_up(pair)
            responses = await download()
            assert all(each.is_success and "canary" not in each.text for each in responses)
            published = get_dataset(pair.consumer.node.view(), "registry", "persons").service
            assert sha256(responses[0].content).digest() == published.description_digest
            assert "add-service" not in await ask_doctor(pair.provider)

    original = replace(service, description_digest=sha256(data).digest())
    run_with_service(tmp_path, scenario, description=services.describe_service(original))


def test_calls_work_while_the_file_is_withheld_and_a_change_can_add_an_operation(tmp_path: Path):
    async def scenario(pair: Pair, _) -> None:
        (tmp_path / "registry" / "persons.json").write_bytes(OPENAPI)
        await services.grant_service(pair.provider, pair.consumer)
        secret = pair.consumer.tokens.add(
            name=services.APPLICATION, role="app", expires_at_ms=2**42
        )
        async with (
            connect(pair.consumer, "app") as client,
            connect(pair.provider, "steward") as steward,
        ):
            client.headers["Authorization"] = f"Bearer {secret}"
            assert (await client.get(FILE)).is_error
            assert (await client.get("/v1/services/registry/persons/persons/SYN-0007")).is_success
            terms = {"name": "persons", "classification": "personal", "sharing": "conditional"}
            for names in ([], ["omitted"]):
                offer = (await steward.get("/v1/datasets/registry/persons/description")).json()
                for name in names:
                    offer["fields"].append({"name": name, "type": "operation", "meaning": name})
                    offer["service"]["operations"].append(
                        {"name": name, "effect": "read", "method": "GET", "path": "/canary"}
                    )
                offer |= terms | {"authoritative": True}
                changed = await steward.put("/v1/datasets/persons", json=offer)
                assert changed.is_success, changed.text
                await catch_up(pair)
                assert ("/canary" in (await client.get(FILE)).json()["paths"]) == bool(names)

    original = replace(services.SERVICE, description_digest=sha256(OPENAPI).digest())
    run_with_service(tmp_path, scenario, description=services.describe_service(original))
