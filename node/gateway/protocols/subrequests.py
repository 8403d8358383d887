"""Reads a REST call from the subrequest of a reverse proxy, which shows neither body."""

from contracts.catalogue import Dataset
from contracts.service_rules import erase_variable_names
from contracts.services import Call, Operation, Service
from node.gateway.protocols.bodies import get_media_type
from node.gateway.protocols.calls import parse_request
from node.gateway.protocols.messages import CallRefused, HttpRequest


def parse_subrequest(
    dataset: Dataset, request: HttpRequest, patterns: tuple[str, ...], *, has_body: bool
) -> Call:
    """Identify the operation and the data subjects of a request whose body is withheld.

    Args:
        patterns: Those of the resident number.
        has_body: Whether the original request has a body.

    Raises:
        CallRefused: The request is invalid, or its body is needed to read it.
    """
    if dataset.service is None or dataset.service.protocol != "rest":
        raise CallRefused("not-enforceable", "only calls of a REST service can be read from a URI")
    parsed = parse_request(dataset, request, patterns)
    operation = parsed.operation
    if _depends_on_body(operation):
        raise CallRefused(
            "not-enforceable", f"a locator or the discriminator of {operation.name} reads the body"
        )
    if has_body:
        if _may_be_changed_by_body(dataset.service, operation):
            raise CallRefused(
                "not-enforceable", f"a body could select another operation than {operation.name}"
            )
        media_type = get_media_type(dict(request.headers).get("content-type", ""))
        # Many frameworks merge a form's fields into the query parameters.
        if media_type not in operation.request_types or "form" in media_type:
            raise CallRefused(
                "not-enforceable", f"{operation.name} cannot have a body of this type"
            )
    return parsed.call


def _depends_on_body(operation: Operation) -> bool:
    locations = {locator.location for locator in operation.request_subjects}
    return operation.discriminator is not None or bool(locations & {"json", "xml"})


def _may_be_changed_by_body(service: Service, operation: Operation) -> bool:
    """Return whether a body could have the discriminator of another operation."""
    return any(
        each.discriminator is not None and _get_route(each) == _get_route(operation)
        for each in service.operations
    )


def _get_route(operation: Operation) -> tuple[str, str]:
    return operation.method, erase_variable_names(operation.path)
