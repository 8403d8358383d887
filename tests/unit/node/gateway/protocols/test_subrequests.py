"""Calls that a reverse proxy asks about without showing their body."""

import pytest

from contracts.services import Discriminator, Operation, Parameter, SubjectLocator
from node.gateway.protocols.calls import parse_request
from node.gateway.protocols.messages import CallRefused, HttpRequest
from node.gateway.protocols.subrequests import parse_subrequest
from unit.node.gateway.protocols.datasets import JSON, PATTERNS, build_dataset

HEADERS = (("content-type", JSON),)
PURGE = Discriminator("type", ("Purge",))
DATASET = build_dataset(
    Operation("plain", "read", "POST", "/jobs/{a}", request_types=(JSON,)),
    Operation("purge", "write", "POST", "/jobs/{b}", request_types=(JSON,), discriminator=PURGE),
    Operation(
        "notify",
        "write",
        "POST",
        "/notices",
        parameters=(Parameter("id"),),
        request_types=(JSON,),
        request_subjects=(SubjectLocator("query", "id"),),
    ),
)


def test_unseen_body_does_not_hide_the_person_in_the_query() -> None:
    request = HttpRequest("POST", "/notices", "id=1", HEADERS, b"")
    assert parse_subrequest(DATASET, request, PATTERNS, has_body=True).subjects == ("1",)


def test_unseen_body_cannot_select_another_operation() -> None:
    request = HttpRequest("POST", "/jobs/1", "", HEADERS, b"")
    assert parse_subrequest(DATASET, request, PATTERNS, has_body=False).operation == "plain"
    with pytest.raises(CallRefused, match="not-enforceable"):
        parse_subrequest(DATASET, request, PATTERNS, has_body=True)


def test_batch_does_not_select_the_operation_without_discriminator() -> None:
    request = HttpRequest("POST", "/jobs/1", "", HEADERS, b'{"text": "Purge"}')
    assert parse_request(DATASET, request, PATTERNS).operation.name == "plain"
    with pytest.raises(CallRefused, match="unknown-operation"):
        parse_request(
            DATASET, HttpRequest("POST", "/jobs/1", "", HEADERS, b'[{"type": "Purge"}]'), PATTERNS
        )
