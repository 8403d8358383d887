"""Reads a REST call from the subrequest of a reverse proxy, which shows neither body."""

from contracts.catalogue import Dataset
from contracts.service_rules import erase_variable_names
from contracts.services import Call, Operation, Service
from node.protocols.bodies import get_media_type
from node.protocols.calls import parse_request
from node.protocols.messages import CallRefused, HttpRequest


def parse_subrequest(dataset: Dataset, request: HttpRequest, *, has_body: bool) -> Call:
    """Identify the operation and the data subjects of a request whose body is withheld.

    Args:
        has_body: Whether the original request has a body.

    Raises:
        CallRefused: The request is invalid, or one of the bodies is needed to read it.
    """
    if dataset.service is None or dataset.service.protocol != "rest":
        raise CallRefused("not-enforceable", "only calls of a REST service can be read from a URI")
    parsed = parse_request(dataset, request)
    operation = parsed.operation
    if parsed.call.may_name_others:
        # The proxy forwards the request as it is, and the node sees nothing of the response.
        names = ", ".join(repr(each.name[:100]) for each in parsed.undeclared[:10])
        raise CallRefused(
            "invalid-call",
            f"{names or 'an identifier'} could name other persons. The provider's steward can "
            f"allow a parameter with: concordat dataset declare {dataset.offer.name} "
            f"--operation {operation.name} --parameter NAME",
        )
    if _depends_on_bodies(operation):
        raise CallRefused(
            "not-enforceable", f"the data subjects of {operation.name} are in a message body"
        )
    if has_body:
        if _may_be_changed_by_body(dataset.service, operation):
            raise CallRefused(
                "not-enforceable",
                f"a body could select another operation or person than {operation.name} names",
            )
        media_type = get_media_type(dict(request.headers).get("content-type", ""))
        # Many frameworks merge a form's fields into the query parameters.
        if media_type not in operation.request_types or "form" in media_type:
            raise CallRefused(
                "not-enforceable", f"{operation.name} cannot have a body of this type"
            )
    return parsed.call


def _depends_on_bodies(operation: Operation) -> bool:
    return (
        operation.discriminator is not None
        or bool(operation.response_subjects)
        or any(locator.location in ("json", "xml") for locator in operation.request_subjects)
    )


def _may_be_changed_by_body(service: Service, operation: Operation) -> bool:
    """Return whether a body could have a discriminator, or replace a query parameter's person."""
    return any(locator.location == "query" for locator in operation.request_subjects) or any(
        each.discriminator is not None and _get_route(each) == _get_route(operation)
        for each in service.operations
    )


def _get_route(operation: Operation) -> tuple[str, str]:
    return operation.method, erase_variable_names(operation.path)
