"""The operations and the catalogue description of a sample REST service about persons."""

from typing import Any

from msgspec.structs import replace

from contracts.catalogue import Description, Field
from contracts.services import (
    Discriminator,
    Operation,
    Parameter,
    Service,
    SubjectLocator,
)
from support.identifiers import resident

GET = Operation(
    "get",
    "read",
    "GET",
    "/persons/{id}",
    parameters=(Parameter("on"),),
    request_subjects=(SubjectLocator("path", "id"),),
    response_subjects=(SubjectLocator("json", "$.parents[*].id"),),
)
FIND = Operation(
    "find",
    "read",
    "POST",
    "/persons",
    request_types=("application/json",),
    discriminator=Discriminator("type", ("address", "name")),
)
MOVE = replace(
    FIND,
    name="move",
    effect="write",
    request_subjects=(SubjectLocator("json", "$.id"),),
    discriminator=Discriminator("type", ("move",)),
)


def describe(*operations: Operation, **changes: Any) -> Description:
    """Build the description of a REST service about persons. `changes` apply to its `Service`."""
    service = replace(Service("rest", bytes(32), operations), **changes)
    fields = [
        Field(operation.name, "operation", "", title=f"{operation.name.title()} a person")
        for operation in operations
    ]
    return Description(
        "Persons", "", tuple(fields), "id_number", resident("id_number"), service=service
    )


def varied(old: Operation, **changes: Any) -> Description:
    return describe(*(replace(op, **changes) if op == old else op for op in (GET, FIND, MOVE)))


PERSONS = describe(GET, FIND, MOVE)
