"""Compares a table's source with the fields that a steward is about to publish."""

import os
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from contracts.catalogue import Dataset, Description, QueryRefused, SourceField, source_fields
from node.gateway.drafting.datasets import read_sample
from node.gateway.drafting.subject_checks import (
    describe_lookalike,
    describe_primary_choice,
    list_lookalikes,
)
from node.gateway.sources.base import WAL_REMEDY, Source, SourceDataError, SourceUnavailable
from node.gateway.sources.nested_values import is_nested
from node.gateway.sources.number_columns import (
    count_cells,
    find_column_refusal,
    find_malformed_error,
)

_NESTED_ADVICE = (
    "it is served as JSON text, and is declared in nested_fields. Persons inside it get no entry "
    "in their access logs, so publish a list of persons as a table of its own"
)
_SOURCE_ERRORS = (SourceUnavailable, SourceDataError, QueryRefused)


class SourceCheck(NamedTuple):
    """The findings about a source.

    Attributes:
        refusals: Lookups would miss residents. Nothing is published, even if the check is skipped.
        errors: Publishing could certify wrong answers, so the API refuses it.
        warnings: Other mismatches. The commands and the console stop at these too.
        suggestions: No reason to stop.
        nested_fields: The fields of a table about people whose sample has a list or an object.
    """

    refusals: Sequence[str] = ()
    errors: Sequence[str] = ()
    warnings: Sequence[str] = ()
    suggestions: Sequence[str] = ()
    nested_fields: Sequence[str] = ()


def examine_source(
    source: Source,
    name: str,
    description: Description,
    current: Dataset | None,
    patterns: tuple[str, ...],
) -> SourceCheck:
    """Sample a source, and scan its resident fields. A check that cannot run is an error. Blocks.

    Args:
        name: The dataset's name.
        current: The published dataset, if any. It is too late to refuse its fields.
        patterns: Those of the resident number.
    """
    fields = source_fields(description, patterns)
    published = source_fields(current, patterns) if current else ()
    added = [field for field in fields if field not in published]
    refusals: list[str] = []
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
        readable = [field for field in fields if field.name not in mismatches]
        counts = {field.name: count_cells(source, field) for field in readable if field.patterns}
        added_residents = [field for field in added if field.name in counts]
        refusals += filter(None, (find_column_refusal(f, counts[f.name]) for f in added_residents))
        malformed = find_malformed_error(name, counts, description.accepted_malformed)
        if malformed and not refusals:
            findings = refusals if added_residents else warnings
            findings.append(f"{malformed}. Correct them, or accept that count (accepted_malformed)")
        for field in list_lookalikes(source, readable, patterns) if added and readable else ():
            if field in added:  # A steward who declares a local number has been asked once.
                (warnings if field.is_subject else errors).append(describe_lookalike(field.name))
    except _SOURCE_ERRORS as error:
        outage = f"the source could not be checked ({error}); try again when the node can read it"
        reason = outage if isinstance(error, SourceUnavailable) else str(error)
        return SourceCheck(refusals, [reason])
    primary = description.subject_field
    if current is None and primary and (primary, "local") in description.subject_kinds:
        errors += [describe_primary_choice(primary, resident) for resident in counts]
    nested_fields = _find_nested_fields(source, fields)
    suggestions = [f"{each}: {_NESTED_ADVICE}" for each in nested_fields]
    if not mismatches:
        suggestions += _iter_suggestions(source, fields)
    return SourceCheck(refusals, errors, warnings, suggestions, nested_fields)


def _iter_suggestions(source: Source, fields: Sequence[SourceField]) -> Iterator[str]:
    if not source.list_sample_queries(fields, 1):
        yield "the fields could not be checked; set sample for the source in node.toml"
    if source.local_file is not None:
        path = source.local_file.path.resolve()
        if os.path.exists(f"{path}-wal") and not os.access(path.parent, os.W_OK):
            yield f"the node can read {path} only while another program has it open. {WAL_REMEDY}"
    subjects = [field for field in fields if field.is_subject]
    try:
        for field in subjects:
            if remedy := source.suggest_index(field):
                yield f"{field.name}: lookups use no index. {remedy}"
    except _SOURCE_ERRORS:
        yield "indexes could not be checked; `concordat-node doctor` checks them"


def _find_nested_fields(source: Source, fields: Sequence[SourceField]) -> list[str]:
    texts = [field for field in fields if field.type == "text"]
    if not any(field.is_subject for field in texts):
        return []
    try:
        rows = read_sample(source, texts, fields)
    except _SOURCE_ERRORS:
        return []  # safe, because no consent grant releases an undeclared list
    return [
        field.name
        for index, field in enumerate(texts)
        if not field.is_subject and any(is_nested(row[index]) for row in rows)
    ]
