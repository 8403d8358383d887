"""`publish_service`, and the download of the published file."""

import json
import re
from collections.abc import AsyncIterator
from html import unescape
from pathlib import Path
from typing import Any

import pytest
from support import event_loop
from support.cluster import Cluster
from support.console_client import ConsoleClient, console_session
from support.descriptions import NEWER_PERSONS, PERSONS
from support.in_process_cluster import bootstrap_cluster

from contracts.catalogue import get_dataset
from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.peers.rpc import RpcError
from node.web.handlers.service_files import fetch_service_file

OTHER_PERSONS = NEWER_PERSONS.replace(b"Persons", b"People")
PAGE = "/console/publish-service"
FILE = "/console/catalogue/taxes/persons/description"
FORM = {
    "name": "persons",
    "version": "0",
    "title": "Persons",
    "classification": "personal",
    "sharing": "conditional",
    "operation": "check",
    "effect.check": "read",
    "request.check": "json $.who",
    "closed": "check",
    "subject_kind": "local",
}


async def upload_and_publish(visit: ConsoleClient) -> str:
    """Publish one corrected operation, and return the entry for node.toml."""
    page = await visit(PAGE, name="persons", upload=b'{"swagger": "1.2"}')
    assert page.status_code == 422 and "is not an OpenAPI 3" in page.text
    page = await visit(PAGE, name="persons", upload=PERSONS, identifier="bsn")
    assert page.status_code == 422 and re.search("It has these names: .*who", page.text)
    page = await visit(PAGE, name="persons", upload=PERSONS, identifier="ssn")
    assert "json $.parents[*].ssn" in unescape(page.text)
    assert "identify persons by the ID number?" in page.text
    assert all(f'value="{kind}">' in page.text for kind in ("resident", "local"))  # no default
    [file] = re.findall('name="file" value="([^"]+)"', page.text)
    page = await visit(PAGE, **FORM | {"file": file, "request.check": "json $.["})
    assert page.status_code == 422 and "is not a valid JSONPath" in page.text
    page = await visit(PAGE, **FORM, file=file)
    assert ">Published</span></h1>" in page.text
    [entry] = re.findall("<pre><code>(.*?)</code>", page.text, re.DOTALL)
    return unescape(entry).replace("https://…", "http://127.0.0.1:1")


def test_service_is_published_and_only_its_published_file_is_served(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster(tmp_path, {"taxes": "Tax Office"})
    bootstrap_cluster(cluster, voters=["taxes"])
    folder = cluster["taxes"].folder

    async def lie(*_: Any, **__: Any) -> AsyncIterator[bytes]:
        yield OTHER_PERSONS

    async def scenario() -> None:
        async with (
            run_node(load_config(folder / "node.toml")) as department,
            console_session(department, "steward") as visit,
        ):
            entry = await upload_and_publish(visit)
            assert "has no source for this service" in (await visit(FILE)).text

        (folder / "persons.json").write_bytes(PERSONS)
        with (folder / "node.toml").open("a") as file:
            file.write(f"\n{entry}")
        async with run_node(load_config(folder / "node.toml")) as department:
            dataset = get_dataset(department.node.view(), "taxes", "persons")
            assert dataset is not None and dataset.service is not None
            [check] = dataset.service.operations
            assert (check.effect, check.request_subjects[0].expression) == ("read", "$.who")
            assert check.closed
            assert dataset.subject_kinds == ((dataset.subject_field, "local"),)
            published = await fetch_service_file(department.node, dataset)
            assert list(json.loads(published)["paths"]) == ["/checks"]
            async with console_session(department, "auditor", name="bo") as visit:
                assert (await visit(FILE)).content == published
            (folder / "persons.json").write_bytes(OTHER_PERSONS)
            with pytest.raises(RpcError, match="not the published one"):
                await fetch_service_file(department.node, dataset)
            async with console_session(department, "steward", name="cy") as visit:
                page = await visit("/console/publish/persons")
                assert "json $.who" in page.text and 'value="get_health">' in page.text
            with monkeypatch.context() as patch, pytest.raises(RpcError, match="not the published"):
                patch.setattr(department.node.network, "call", lie)
                await fetch_service_file(department.node, dataset)

    event_loop.run(scenario())


def test_spelling_is_checked_confirmed_and_kept(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, {"taxes": "Tax Office"})
    bootstrap_cluster(cluster, voters=["taxes"])

    async def scenario() -> None:
        async with (
            run_node(load_config(cluster["taxes"].folder / "node.toml")) as department,
            console_session(department, "steward") as visit,
        ):
            page = await visit(PAGE, name="persons", upload=PERSONS)
            [file] = re.findall('name="file" value="([^"]+)"', page.text)
            form = FORM | {"file": file, "subject_kind": "resident", "spelling": "######.##"}
            page = await visit(PAGE, stop_at_confirmation=True, **form | {"spelling": "#.#"})
            assert page.status_code == 422 and "one # for each character" in page.text
            page = await visit(PAGE, **form | {"subject_kind": "local"})
            assert page.status_code == 422 and "can have a spelling" in page.text
            assert "######.##" in (await visit(PAGE, stop_at_confirmation=True, **form)).text
            assert (await visit(PAGE, **form)).is_success
            assert 'value="######.##"' in (await visit(PAGE, name="persons", upload=PERSONS)).text

    event_loop.run(scenario())
