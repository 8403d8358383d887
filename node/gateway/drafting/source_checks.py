"""Compares a table's source with the fields that a steward is about to publish."""

import os
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from contracts.catalogue import Dataset, Description, QueryRefused, SourceField, source_fields
from node.gateway.drafting.subject_checks import (
    describe_list,
    describe_lookalike,
    describe_primary_choice,
)
from node.gateway.sources.base import WAL_REMEDY, Source, SourceDataError, SourceUnavailable
from node.gateway.sources.files import FileSource
from node.gateway.sources.http import HttpSource
from node.gateway.sources.nested_values import is_nested
from node.gateway.sources.number_columns import find_malformed_error
from node.gateway.sources.samples import read_sample
from node.gateway.sources.undeclared_numbers import classify_columns, list_candidates

_NESTED_ADVICE = "it is served as JSON text, and is declared in nested_fields"
_SOURCE_ERRORS = (SourceUnavailable, SourceDataError, QueryRefused)


class SourceCheck(NamedTuple):
    """The findings about a source.

    Attributes:
        refusals: Lookups or access logs would miss residents. Nothing waives them.
        errors: Publishing could certify wrong answers, so the API refuses it.
        warnings: Other mismatches. The commands and the console stop at these too.
        suggestions: No reason to stop.
        nested_fields: The fields of a table about people whose sample has a list or an object.
        checked: The fields of which it is known that they do not look like the resident number.
    """

    refusals: Sequence[str] = ()
    errors: Sequence[str] = ()
    warnings: Sequence[str] = ()
    suggestions: Sequence[str] = ()
    nested_fields: Sequence[str] = ()
    checked: Collection[str] = ()


def list_added_candidates(description: Description, current: Dataset | None) -> set[str]:
    """Return the new or retyped fields that could hold the resident number undeclared."""
    published = source_fields(current) if current else ()
    candidates = list_candidates(description, source_fields(description))
    return {
        each.name
        for each in candidates
        if each.subject_kind != "resident" and each not in published
    }


def examine_source(
    source: Source,
    name: str,
    description: Description,
    current: Dataset | None,
    patterns: tuple[str, ...],
    unanswered: Collection[str],
) -> SourceCheck:
    """Sample a source, and scan its identifiers. A check that cannot run is an error. Blocks.

    Args:
        name: The dataset's name.
        current: The published dataset, if any. It is too late to refuse its fields.
        patterns: Those of the resident number.
        unanswered: The fields about which to ask if they look like the resident number.
    """
    fields = source_fields(description, patterns)
    published = source_fields(current, patterns) if current else ()
    added = [field for field in fields if field not in published]
    refusals: list[str] = []
    errors: list[str] = []
    warnings: list[str] = []
    checked: list[str] = []
    is_api = isinstance(source, HttpSource)
    try:
        if not source.list_sample_queries(fields, 1):
            source.check_access()
        mismatches = source.sample(fields)
        untested = source.find_untested_fields(fields)
        for field in fields:
            findings = warnings if field in published else errors
            if mismatch := mismatches.get(field.name):
                message = f"{field.name}: {mismatch.message}"
                is_certain = field.is_subject or isinstance(source, FileSource)
                (findings if is_certain else warnings).append(message)
            if field.name in untested:
                findings.append(f"{field.name}: {untested[field.name]}")
        readable = [field for field in fields if field.name not in mismatches]
        scans = {field: source.scan_identifiers(field) for field in readable if field.is_subject}
        if malformed := find_malformed_error(name, scans, description.accepted_malformed):
            findings = warnings if scans.keys().isdisjoint(added) else refusals
            findings.append(malformed)
        # A database or file is scanned as text, even where the published type does not fit.
        candidates = list_candidates(description, readable if is_api else fields)
        contents = classify_columns(source, candidates, fields, patterns)
        checked += [each for each, content in contents.items() if content == "other"]
        for field in candidates:
            # The provider withholds a published field, so that need not prevent other changes.
            findings = refusals if field in added else warnings
            if contents[field.name] == "list":
                findings.append(describe_list(field.name))
            elif contents[field.name] == "lookalike" and field.name in unanswered:
                findings = warnings if field.is_subject else findings  # "local" is an answer
                findings.append(describe_lookalike(field.name, is_published=field not in added))
    except _SOURCE_ERRORS as error:
        outage = f"the source could not be checked ({error}); try again when the node can read it"
        reason = outage if isinstance(error, SourceUnavailable) else str(error)
        if isinstance(error, SourceDataError) and error.operator_remedy:
            reason += f". {error.operator_remedy.removesuffix('.')}"
        return SourceCheck(refusals, [reason])
    primary = description.subject_field
    if current is None and primary and (primary, "local") in description.subject_kinds:
        errors += [describe_primary_choice(primary, each.name) for each in scans if each.patterns]
    nested_fields = _find_nested_fields(source, fields)
    suggestions = [f"{each}: {_NESTED_ADVICE}" for each in nested_fields]
    if not mismatches:
        suggestions += _iter_suggestions(source, fields)
    return SourceCheck(refusals, errors, warnings, suggestions, nested_fields, checked)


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
