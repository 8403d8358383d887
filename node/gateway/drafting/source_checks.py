"""Compares a table's source with the fields that a steward is about to publish."""

import os
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from contracts.catalogue import QueryRefused, SourceField
from node.gateway.drafting.datasets import read_sample
from node.gateway.sources.base import WAL_REMEDY, Source, SourceDataError, SourceUnavailable

_SOURCE_ERRORS = (SourceUnavailable, SourceDataError, QueryRefused)


class SourceCheck(NamedTuple):
    """The findings about a source.

    Attributes:
        errors: Publishing could certify wrong answers, so the API refuses it.
        warnings: Other mismatches. The commands and the console stop at these too.
        suggestions: No reason to stop.
    """

    errors: Sequence[str] = ()
    warnings: Sequence[str] = ()
    suggestions: Sequence[str] = ()


def examine_source(
    source: Source, fields: Sequence[SourceField], published: Collection[SourceField]
) -> SourceCheck:
    """Sample a source. A check that cannot run is an error. This call blocks.

    Args:
        published: The dataset's current fields. It is too late to refuse these.
    """
    errors: list[str] = []
    warnings: list[str] = []
    try:
        if not source.list_sample_queries(fields, 1):
            source.check_access()
        mismatches = source.sample(fields)
        untested = source.find_untested_fields(fields)
        for field in fields:
            findings = warnings if field in published else errors
            if mismatch := mismatches.get(field.name):
                message = f"{field.name}: {mismatch.message}"
                (findings if field.is_subject else warnings).append(message)
            if field.name in untested:
                findings.append(f"{field.name}: {untested[field.name]}")
    except _SOURCE_ERRORS as error:
        outage = f"the source could not be checked ({error}); try again when the node can read it"
        return SourceCheck(errors=[outage if isinstance(error, SourceUnavailable) else str(error)])
    return SourceCheck(
        errors, warnings, [] if mismatches else list(_iter_suggestions(source, fields))
    )


def _iter_suggestions(source: Source, fields: Sequence[SourceField]) -> Iterator[str]:
    if not source.list_sample_queries(fields, 1):
        yield "the fields could not be checked; set sample for the source in node.toml"
    if source.local_file is not None:
        path = source.local_file.path.resolve()
        if os.path.exists(f"{path}-wal") and not os.access(path.parent, os.W_OK):
            yield f"the node can read {path} only while another program has it open. {WAL_REMEDY}"
    subjects = [field for field in fields if field.is_subject]
    try:
        rows = read_sample(source, fields) if subjects else []
        for field, values in zip(fields, zip(*rows, strict=True), strict=False):
            if any(map(_is_json_structure, values)):
                yield (
                    f"{field.name}: it is served as JSON text. Persons inside it get no entry in "
                    "their access logs, so publish a list of persons as a table of its own"
                )
        for field in subjects:
            if remedy := source.suggest_index(field):
                yield f"{field.name}: lookups use no index. {remedy}"
    except _SOURCE_ERRORS:
        yield "lists and indexes could not be checked; `concordat-node doctor` checks indexes"


def _is_json_structure(value: object) -> bool:
    return isinstance(value, str) and value[:1] + value[-1:] in ("[]", "{}")
