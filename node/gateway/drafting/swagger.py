"""Translates the parts of Swagger 2.0 that a proposal needs into their OpenAPI 3 form.

Schemas need no translation: references to `#/definitions` are followed in the original document.
"""

from collections.abc import Sequence

from node.gateway.drafting.json_schemas import Node, SchemaReader, as_list, as_node, as_text
from node.gateway.protocols.bodies import get_syntax

_JSON = ["application/json"]
_FORMS = ["application/x-www-form-urlencoded", "multipart/form-data"]
_STYLES = {"ssv": "spaceDelimited", "pipes": "pipeDelimited"}


def get_base_url(document: Node) -> str:
    """Return the service's URL, which is relative if the document names no host."""
    host, path = as_text(document.get("host")), as_text(document.get("basePath"))
    schemes = as_list(document.get("schemes"))
    scheme = "http" if "http" in schemes and "https" not in schemes else "https"
    return f"{scheme}://{host}{path}" if host else path


def convert_operation(operation: Node, document: Node, schemas: SchemaReader) -> Node:
    """Return an operation in OpenAPI 3. Its `parameters` must include those of its path."""
    consumes, produces = (
        [as_text(each) for each in as_list(operation.get(key, document.get(key)))]
        for key in ("consumes", "produces")
    )
    parameters = [schemas.resolve(each) for each in operation["parameters"]]
    return operation | {
        "parameters": [_convert_parameter(each) for each in parameters],
        "requestBody": _convert_body(parameters, consumes),
        "responses": {
            status: _convert_response(schemas.resolve(response), produces)
            for status, response in schemas.resolve(operation.get("responses")).items()
        },
    }


def _convert_parameter(parameter: Node) -> Node:
    collection_format = as_text(parameter.get("collectionFormat"))
    return parameter | {
        "schema": parameter.get("schema", parameter),
        "style": _STYLES.get(collection_format, "form"),
        "explode": collection_format == "multi",
    }


def _convert_body(parameters: Sequence[Node], consumes: Sequence[str]) -> Node:
    bodies = [each for each in parameters if each.get("in") == "body"]
    fields = {as_text(p.get("name")): p for p in parameters if p.get("in") == "formData"}
    content: Node = {}
    if bodies:
        content |= dict.fromkeys(consumes or _JSON, bodies[-1])
    if fields:
        forms = [each for each in consumes if get_syntax(each) == "form"]
        for media_type in [*consumes, *(forms or _FORMS)]:
            content.setdefault(media_type, {"schema": {"properties": fields}})
    return {"content": content}


def _convert_response(response: Node, produces: Sequence[str]) -> Node:
    default = _JSON if as_node(response.get("schema")) else []
    return response | {"content": dict.fromkeys(produces or default, response)}
