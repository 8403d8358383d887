"""Finds the ways in which a grant of one operation could reach the data of another."""

import re
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from contracts.service_rules import erase_variable_names, is_path_template
from contracts.services import BASE_PATH_PATTERN, Operation, Service
from node.gateway.drafting.interfaces import Interface, split_words

_BATCH_WORDS = frozenset({"batch", "bulk", "graphql", "jsonrpc", "query", "rpc", "sparql", "sql"})


def is_batch_operation(operation: Operation) -> bool:
    """Guess whether an operation executes other requests, or arbitrary queries.

    FHIR does both at the base URL.
    """
    if operation.path in ("/", "/_search"):
        return operation.method in ("GET", "POST")
    text = f"{operation.name} {erase_variable_names(operation.path)}"
    return not _BATCH_WORDS.isdisjoint(split_words(text) + split_words(text.lower()))


def list_paths(interface: Interface) -> tuple[str, ...]:
    """Return all path templates of a file, including those of skipped operations."""
    paths = {draft.operation.path for draft in interface.operations}
    for skipped in interface.skipped:
        if route := re.match("(?:[A-Z]+ )?(/[^?#]*)", skipped.label):
            paths.add(route[1])
    return tuple(sorted(filter(is_path_template, paths)))


def find_base_path(interface: Interface, paths: Iterable[str]) -> str:
    """Return the path of a REST service's base URL, or "" if it could be part of one of `paths`."""
    base_path = re.sub(r"\A[^/]*//[^/]*", "", interface.url).rstrip("/")
    is_valid = len(base_path) <= 200 and re.fullmatch(BASE_PATH_PATTERN, base_path)
    is_repeated = any(f"{path}/".startswith(f"{base_path}/") for path in paths)
    return base_path if interface.protocol == "rest" and is_valid and not is_repeated else ""


def block_unpublished_paths(
    service: Service, paths: Iterable[str], earlier: Service | None
) -> Service:
    """Set `unpublished_paths` to the paths that have no operation, but could match one.

    The paths that `earlier` blocks stay blocked, unless they now have an operation.
    """
    if service.protocol != "rest":
        return service
    published = {erase_variable_names(operation.path) for operation in service.operations}
    templates = [_split(path) for path in published if "{}" in path]
    kept = earlier.unpublished_paths if earlier else ()
    blocked = {erase_variable_names(path): path for path in kept}
    for path in paths:
        route, segments = erase_variable_names(path), _split(path)
        if route not in published and any(_can_reach(each, segments) for each in templates):
            blocked.setdefault(route, path)
    remaining = sorted(path for route, path in blocked.items() if route not in published)
    return replace(service, unpublished_paths=tuple(remaining))


def _split(path: str) -> list[str]:
    """Split a template into segments. Many servers ignore case and a trailing slash."""
    return erase_variable_names(path).lower().strip("/").split("/")


def _can_reach(template: Sequence[str], target: Sequence[str]) -> bool:
    """Return whether a request that matches `template` could arrive at the path `target`.

    A variable covers several segments if the server decodes `%2F`. Text beside a variable, as in
    `{id}.json`, is disregarded, which can only block more paths.
    """
    offsets = [0]  # How many of the target's segments may have been matched so far.
    for segment in template:
        offsets = [offset for offset in offsets if offset < len(target)]
        if not offsets:
            return False
        if "{}" in segment:
            offsets = list(range(offsets[0] + 1, len(target) + 1))
        else:
            offsets = [i + 1 for i in offsets if target[i] == segment or "{}" in target[i]]
    return len(target) in offsets
