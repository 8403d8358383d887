"""Prism, a mock server for OpenAPI descriptions, and sample requests for their operations."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache, reduce
from operator import getitem
from pathlib import Path
from typing import Any
from urllib.parse import quote

from hypothesis import find, strategies

from support.interop_tools import NODE_MODULES, TOOLS
from support.ports import free_ports
from support.requirements import needs_file
from support.write_load import wait_for

Json = dict[str, Any]

SAMPLES: Json = {
    "boolean": True,
    "date": "2026-01-31",
    "date-time": "2026-01-31T12:00:00Z",
    "email": "desk@city.example",
    "uri": "https://city.example/things/1",
    "uuid": "095be615-a8ad-4c33-8e9c-c7612fbf6c9f",
}
"""Values by format or type, for schemas that have no example."""


@contextmanager
def run_prism(description: Path, log: Path) -> Iterator[str]:
    """Mock a description, and yield the base URL. Responses are static, and requests validated."""
    prism = NODE_MODULES / ".bin" / "prism"
    needs_file(str(prism))
    port = free_ports(1)[0]
    command = (TOOLS / "node", prism, "mock", "--multiprocess=false", f"--port={port}", description)
    with log.open("wb") as file:
        process = subprocess.Popen(command, stdout=file, stderr=file, process_group=0)
    try:
        wait_for(lambda: "is listening" in log.read_text() or process.poll() is not None, "Prism")
        assert process.poll() is None, log.read_text()
        yield f"http://127.0.0.1:{port}"
    finally:
        with suppress(ProcessLookupError):  # `node` is a wrapper that passes on no signals
            os.killpg(process.pid, signal.SIGTERM)
        process.wait()


@dataclass(frozen=True, slots=True)
class SampleRequest:
    """A request for an operation. `body` has the keyword arguments for httpx."""

    operation_id: str
    method: str
    path: str
    query: Json
    headers: dict[str, str]
    body: Json


class Sampler:
    """Builds requests from a description's examples, independently of the node's own reader."""

    def __init__(self, document: Json) -> None:
        self._document = document

    def iter_requests(self) -> Iterator[SampleRequest]:
        """Yield a request for each body of each operation, without and with optional parameters."""
        for template, item in self._document["paths"].items():
            for method, operation in item.items():
                if method == "parameters":
                    continue
                declared = (*item.get("parameters", ()), *operation.get("parameters", ()))
                parameters = [self._resolve(each) for each in declared]
                required = [each for each in parameters if each.get("required")]
                for chosen in [required] + [parameters] * (parameters != required):
                    path = template.format_map(
                        {k: quote(v, safe="") for k, v in self._values(chosen, "path").items()}
                    )
                    query, headers = self._values(chosen, "query"), self._values(chosen, "header")
                    for body in self._list_bodies(operation):
                        # httpx sets the type of a body itself, with the boundary if there is one.
                        sent = {k: v for k, v in headers.items() if k != "Content-Type" or not body}
                        yield SampleRequest(
                            operation["operationId"], method.upper(), path, query, sent, body
                        )

    def _values(self, parameters: list[Json], location: str) -> Json:
        values: Json = {}
        for each in parameters:
            if each["in"] == location:
                value = each["example"] if "example" in each else self._sample(each["schema"])
                is_joined = isinstance(value, list) and not each.get("explode", True)
                values[each["name"]] = ",".join(map(str, value)) if is_joined else value
        return values

    def _list_bodies(self, operation: Json) -> list[Json]:
        bodies: list[Json] = []
        content = self._resolve(operation.get("requestBody", {})).get("content", {})
        for media_type, described in content.items():
            schema = self._resolve(described["schema"])
            if tag := schema.get("discriminator"):
                values = [
                    self._sample({"$ref": reference}) | {tag["propertyName"]: name}
                    for name, reference in tag["mapping"].items()
                ]
            else:
                values = [self._sample(schema)]
            for value in values:
                if media_type == "multipart/form-data":
                    bodies.append({"files": {name: (None, text) for name, text in value.items()}})
                else:
                    bodies.append({"json" if "json" in media_type else "data": value})
        return bodies or [{}]

    def _resolve(self, value: Json) -> Json:
        if "$ref" not in value:
            return value
        return self._resolve(reduce(getitem, value["$ref"].split("/")[1:], self._document))

    def _merge(self, schema: Json) -> Json:
        """Flatten `allOf`, and choose the first alternative of `oneOf`."""
        schema = self._resolve(schema)
        merged: Json = {}
        parts = (*schema.get("allOf", ()), *schema.get("oneOf", ())[:1])
        for part in (*map(self._merge, parts), schema):
            properties = merged.get("properties", {}) | part.get("properties", {})
            required = [*merged.get("required", ()), *part.get("required", ())]
            merged |= part | {"properties": properties, "required": required}
        return merged

    def _sample(self, schema: Json) -> Any:
        schema = self._merge(schema)
        if "example" in schema:
            return schema["example"]
        if choices := schema.get("examples") or schema.get("enum"):
            return choices[0]
        if (kind := schema.get("format", schema.get("type"))) in SAMPLES:
            return SAMPLES[kind]
        match schema.get("type", "object"):
            case "object":
                members = schema["properties"]
                return {name: self._sample(members[name]) for name in schema["required"]}
            case "array":
                return [self._sample(schema["items"])]
            case "string" if "pattern" in schema:
                return _find_match(schema["pattern"])
            case "string":
                return "1" * schema.get("minLength", 1)  # also valid as a resident number
        return max(1, schema.get("minimum", 1))


@cache
def _find_match(pattern: str) -> str:
    return find(strategies.from_regex(re.compile(pattern, re.ASCII), fullmatch=True), bool)
