"""`curl` commands with which a developer can try a grant.

The provider wrote a service's paths and names, and the consumer pastes them into a shell, perhaps
with a steward's token. Shells differ in their quoting, and `curl` decodes paths, so only an
operation that consists of harmless characters is used as an example.
"""

import json
import re
import shlex
from typing import Any
from urllib.parse import quote
from xml.sax.saxutils import quoteattr

from contracts.catalogue import Dataset
from contracts.grants import Grant
from contracts.services import Operation, Service
from node.gateway.protocols.soap import NAMESPACES

_HARMLESS = re.compile(r"[\w .~:/#+=@,;$*(){}-]*")
_JSON = "application/json"
_SAMPLE_VALUES = {
    "text": "VALUE",
    "integer": 1,
    "decimal": "1.5",
    "boolean": True,
    "date": "2024-01-31",
    "timestamp": "2024-01-31T09:30:00Z",
}


def build_example_requests(
    grant: Grant, dataset: Dataset, node_url: str, *, needs_id: bool = False
) -> dict[str, str]:
    """Return a command for each access mode that the grant allows. It reads a token from $TOKEN.

    Args:
        needs_id: Whether the dataset, the purpose and the description could select another grant.
    """
    selector = {"dataset": grant.request.dataset_name, "purpose": grant.request.purpose}
    headers = [f"Concordat-Purpose: {grant.request.purpose}"]
    description = grant.request.description
    if needs_id or not _HARMLESS.fullmatch(description):
        selector["grant_id"] = grant.grant_id.hex()
        headers = [f"Concordat-Grant: {grant.grant_id.hex()}"]
    elif description:
        selector["description"] = description
        headers.append(f"Concordat-Description: {quote(description, safe='')}")
    if dataset.offer.delivery != "nodes" or dataset.is_access_log:
        return {}
    if dataset.service is not None:
        granted = (each for each in dataset.service.operations if each.name in grant.request.fields)
        harmless = list(filter(_is_harmless, granted))
        if not harmless:
            return {}
        operation = min(harmless, key=lambda each: (each.effect == "write", each.method != "GET"))
        url = f"{node_url}/v1/services/{grant.request.dataset_name}"
        return {"call": _build_call(dataset.service, operation, url, headers)}

    def post(path: str, **members: object) -> str:
        body = json.dumps({**selector, "case": "TEST-1", **members})
        return _format_curl(node_url + path, [("-H", f"Content-Type: {_JSON}"), ("-d", body)])

    commands = {
        mode: post("/v1/exchanges", query={"where": where, "limit": 10})
        for mode, where in _build_conditions(grant, dataset).items()
    }
    commands["export"] = post("/v1/exports", format="csv")
    return {mode: command for mode, command in commands.items() if mode in grant.request.modes}


def _build_conditions(grant: Grant, dataset: Dataset) -> dict[str, dict[str, Any]]:
    """Return a condition that makes a query a lookup and, if one exists, one for a search."""
    samples = {name: _SAMPLE_VALUES[kind] for name, kind in dataset.fields}
    plain = [name for name in grant.request.fields if name not in dataset.subject_fields]
    key = dataset.subject_field or plain[0]
    conditions: dict[str, dict[str, Any]] = {"lookup": {key: samples[key]}}
    if dataset.subject_field is None:  # equality with a value would be a lookup
        types = dict(dataset.fields)
        ordered = [name for name in plain if types[name] not in ("text", "boolean")]
        conditions["search"] = {ordered[0]: {">=": samples[ordered[0]]}} if ordered else {key: None}
    elif plain:
        conditions["search"] = {plain[0]: samples[plain[0]]}
    return conditions


def _is_harmless(operation: Operation) -> bool:
    texts = [operation.path, operation.soap_action, *operation.request_types]
    if selector := operation.discriminator:
        texts += [selector.member, *selector.values]
    return all(map(_HARMLESS.fullmatch, texts))


def _build_call(service: Service, operation: Operation, url: str, headers: list[str]) -> str:
    options: list[tuple[str, ...]] = [("-H", header) for header in headers]
    if operation.effect == "write":
        options.append(("-H", "Idempotency-Key: TEST-1"))
    if service.protocol == "soap":
        namespace, _, name = operation.path.removeprefix("{").rpartition("}")
        body = f"<s:Body><{name} xmlns={quoteattr(namespace)}/></s:Body>"
        options += [
            ("-H", "Content-Type: text/xml"),
            ("-H", f'SOAPAction: "{operation.soap_action}"'),
            ("-d", f'<s:Envelope xmlns:s="{NAMESPACES["1.1"]}">{body}</s:Envelope>'),
        ]
        return _format_curl(url, options)
    if operation.method != "GET":
        options.append(("--head",) if operation.method == "HEAD" else ("-X", operation.method))
    if selector := operation.discriminator:
        body = json.dumps({selector.member: selector.values[0]})
        options += [("-H", f"Content-Type: {_JSON}"), ("-d", body)]
    elif operation.request_types:
        media_type = _JSON if _JSON in operation.request_types else operation.request_types[0]
        body = "{}" if media_type.endswith("json") else "VALUE"
        options += [("-H", f"Content-Type: {media_type}"), ("-d", body)]
    path = re.sub(r"\{[^}]*\}", "VALUE", operation.path)
    return _format_curl(url + quote(path, safe="/:@$()*+,;="), options)


def _format_curl(url: str, options: list[tuple[str, ...]]) -> str:
    lines = [shlex.join(("curl", url)), '-H "Authorization: Bearer $TOKEN"']
    return " \\\n  ".join([*lines, *map(shlex.join, options)])
