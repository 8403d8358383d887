"""`reachability`."""

import json
from typing import Any

import pytest
from support.descriptions import openapi

from node.gateway.drafting.reachability import is_batch_operation
from node.gateway.drafting.review import (
    BulkCorrections,
    apply_review,
    correct_in_bulk,
    start_review,
)
from node.gateway.drafting.services import ServiceProposal, propose_service

PATHS: dict[str, Any] = {
    "/persons/{ssn}": {"get": {}},
    "/persons/{id}": {"delete": {}},
    "/persons/export": {"get": {}},
    "/persons/{ssn}/notes": {"post": {}},
    "/persons/debug": {"trace": {}},
    "/persons": {"post": {}},
    "/cars/{id}/owner": {"get": {}},
    "/cars/{id}/fines": {"post": {}},
}


def list_blocked(proposal: ServiceProposal, bulk: BulkCorrections) -> set[str]:
    reviews = correct_in_bulk(proposal, start_review(proposal), bulk)
    service = apply_review(proposal, reviews).service
    assert service is not None
    return set(service.unpublished_paths)


def test_omitted_unselected_and_skipped_paths_are_blocked_if_reachable() -> None:
    proposal = propose_service(openapi(PATHS), operations=["GET *"])
    blocked = list_blocked(proposal, BulkCorrections(omit=["*export"]))
    assert blocked == {"/persons/export", "/persons/{ssn}/notes", "/persons/debug"}


def test_path_stays_blocked_until_it_is_published() -> None:
    previous = propose_service(openapi(PATHS), operations=["GET /persons/{ssn}"]).description
    newer = propose_service(openapi({"/persons/export": {"get": {}}}), previous=previous)
    assert len(list_blocked(newer, BulkCorrections())) == 3
    blocked = list_blocked(newer, BulkCorrections(publish=["*export"]))
    assert blocked == {"/persons/{ssn}/notes", "/persons/debug"}


def test_batch_operations_are_recognized_by_whole_words() -> None:
    batches = ["/", "/$batch", "/_bulk", "/GraphQL", "/v1/documents:runQuery", "/rpc/{name}"]
    paths = [*batches, "/persons", "/bulky-waste"]
    service = propose_service(openapi({path: {"post": {}} for path in paths})).service
    assert [each.path for each in service.operations if is_batch_operation(each)] == batches


@pytest.mark.parametrize(
    ("url", "base_path"),
    [
        ("https://host/api/v1/", "/api/v1"),
        ("https://{host}/api/{version}", "/api/v2"),
        ("/api", "/api"),
        ("https://host", ""),
        ("/{unknown}", ""),
        ("/persons", ""),  # Then `/persons/export` could be read in two ways.
    ],
)
def test_base_path_is_that_of_the_first_server(url: str, base_path: str) -> None:
    servers = [{"url": url, "variables": {"version": {"default": "v2"}}}]
    data = json.dumps({"openapi": "3.1.0", "servers": servers, "paths": PATHS}).encode()
    assert propose_service(data).service.base_path == base_path
