"""Contracts that publish, change and withdraw datasets.

`dataset.publish` and `dataset.change` attach a `Description` document.
`dataset.withdraw` is permanent. A change may add fields, correct their types and edit descriptions,
but may not remove anything that grants rely on, nor alter what a row filter or a subject tag means.
A table's field can be removed once no grant uses it, and its name then stays reserved (decision
record 0071). `contracts.service_rules` has the rules for services.

A dataset derived from other departments' data lists the grants under which the publisher obtained
that data. These origin grants must allow onward sharing, and the derived data is shared only while
they are valid.

The publisher can add co-approvers but not remove them. That takes a proposal, which the co-approver
or the consortium decides (`contracts.governance`).
"""

from collections.abc import Collection, Mapping, Sequence
from hashlib import sha256

import msgspec

from contracts.calendars import DAY_MS
from contracts.catalogue import (
    ACCESS_LOG_DATASET,
    CHANGE_TYPES,
    DERIVATIONS_MAX,
    FIELDS_MAX,
    PERSONAL_CLASSIFICATIONS,
    REMOVED_FIELDS_MAX,
    Dataset,
    DatasetOffer,
    DatasetVersion,
    DatasetWithdraw,
    Description,
    RemovedField,
    get_dataset,
    parse_description,
)
from contracts.consortium import find_inactive_department_refusal, is_retired
from contracts.grants import find_grant_refusal, get_grant
from contracts.refusals import Refusal
from contracts.resident_number import get_resident_number, mark_in_use
from contracts.retention import list_earlier_retentions, retention_min_ms
from contracts.service_rules import find_incompatible_service, find_invalid_service
from contracts.state import Context, View, dataset_key, dataset_versions_list
from contracts.text_formatting import format_count
from ledger.codec import check_rules_version, encode
from ledger.errors import Malformed

RESERVED_NAME_MESSAGE = (
    f"the name {ACCESS_LOG_DATASET} is reserved for the built-in dataset that serves My data; "
    "choose another name"
)

SUBJECT_FIELD_CHANGED = Refusal("incompatible-change", "the subject field")
CHANGE_FIELD_CHANGED = Refusal("incompatible-change", "the change column")


def publish(context: Context, body: DatasetOffer) -> Refusal | None:
    """Publish a new dataset."""
    if get_dataset(context.state, context.department, body.name) is not None:
        return Refusal("dataset-exists", f"{context.department}/{body.name}")
    description = _read_description(context)
    if isinstance(description, Refusal):
        return description
    refusal = _find_description_refusal(context, body, description) or _find_co_approver_refusal(
        context, body
    )
    if refusal is not None:
        return refusal
    derivations = _evaluate_origins(context, body)
    if isinstance(derivations, Refusal):
        return derivations
    _put_dataset(context, body, description, version=1, derivations=derivations)
    return None


def change(context: Context, body: DatasetOffer) -> Refusal | None:
    """Change a dataset's description or sharing terms. The author must be its publisher."""
    current = get_dataset(context.state, context.department, body.name)
    if current is None:
        return Refusal("unknown-dataset", f"{context.department}/{body.name}")
    if current.status == "withdrawn":
        return Refusal("dataset-withdrawn", f"{context.department}/{body.name}")
    description = _read_description(context)
    if isinstance(description, Refusal):
        return description
    types = {field.name: field.type for field in description.fields}
    removed = [name for name, _ in current.fields if name not in types]
    refusal = (
        _find_permanent_dataset_refusal(current, removed)
        or _find_description_refusal(context, body, description)
        or _find_removal_refusal(current, removed)
        or _find_reused_name_refusal(current, types)
    )
    if refusal is not None:
        return refusal
    if current.subject_field != description.subject_field:
        return SUBJECT_FIELD_CHANGED
    old_about, new_about = dict(current.about), dict(description.about)
    kept = [name for name, _ in current.fields if name in types]
    if any(old_about.get(name) != new_about.get(name) for name in kept):
        return Refusal("incompatible-change", "whom an existing field is about")
    problem = (
        find_incompatible_service(current, description.service)
        or _find_changed_kind(current, description)
        or _find_changed_filter(current, types)
    )
    if problem is not None:
        return Refusal("incompatible-change", problem)
    if current.change_field not in (None, description.change_field):
        return CHANGE_FIELD_CHANGED
    if body.derived_from != current.offer.derived_from:
        return Refusal("incompatible-change", "the grants from which it is derived")
    if body.delivery != current.offer.delivery:
        return Refusal("incompatible-change", "the delivery method")
    refusal = _find_dropped_co_approver_refusal(
        context, current, body
    ) or _find_co_approver_refusal(context, body)
    if refusal is not None:
        return refusal
    _put_dataset(
        context,
        body,
        description,
        version=current.version + 1,
        derivations=current.derivations,
        pinned=current.pinned,
        in_use=current.in_use,
        removed=(
            *current.removed,
            *(RemovedField(name, old_about.get(name), current.document) for name in removed),
        ),
        earlier_retentions=list_earlier_retentions(context, current, body.retention_ms),
    )
    return None


def withdraw(context: Context, body: DatasetWithdraw) -> Refusal | None:
    """Withdraw one of the author's datasets. Its grants allow no further exchanges."""
    current = get_dataset(context.state, context.department, body.name)
    if current is None:
        return Refusal("unknown-dataset", f"{context.department}/{body.name}")
    if current.status == "withdrawn":
        return Refusal("dataset-withdrawn", f"{context.department}/{body.name}")
    if current.is_access_log:  # a host could otherwise close a merged department's log for good
        return Refusal("invalid-dataset", f"My data needs {body.name}, so it cannot be withdrawn")
    withdrawn = msgspec.structs.replace(current, status="withdrawn", changed_height=context.height)
    context.state.put(dataset_key(context.department, body.name), encode(withdrawn))
    return None


def is_offered(view: View, dataset: Dataset) -> bool:
    """Return True unless a dataset is withdrawn, or its publisher is retired.

    A retirement changes no dataset's `status`, so that its cost does not depend on their number.
    """
    return dataset.status == "offered" and not is_retired(view, dataset.publisher)


def remove_co_approver(
    context: Context, *, publisher: str, name: str, department: str
) -> Refusal | None:
    """Remove a co-approver from a dataset, as a decided proposal requires."""
    current = get_dataset(context.state, publisher, name)
    if current is None:
        return Refusal("unknown-dataset", f"{publisher}/{name}")
    remaining = tuple(other for other in current.offer.co_approvers if other != department)
    if remaining == current.offer.co_approvers:
        return Refusal(
            "nothing-to-change", f"{department} is not a co-approver of {publisher}/{name}"
        )
    changed = msgspec.structs.replace(
        current,
        offer=msgspec.structs.replace(current.offer, co_approvers=remaining),
        version=current.version + 1,
        changed_height=context.height,
    )
    _put_version(context, changed)
    return None


def _find_permanent_dataset_refusal(current: Dataset, removed: Sequence[str]) -> Refusal | None:
    for name in removed:
        if name in current.permanent_fields:
            role = "the change column" if name == current.change_field else "a subject field"
            role = role if current.service is None else "an operation"
            return Refusal("incompatible-change", f"{name} is {role}, so it cannot be removed")
    return None


def _find_removal_refusal(current: Dataset, removed: Sequence[str]) -> Refusal | None:
    used = [
        f"{name} is part of {format_count(grants, 'grant')}"
        for name, grants in current.in_use
        if name in removed
    ]
    if used:
        return Refusal("field-in-use", ", ".join(used))
    if len(current.removed) + len(removed) > REMOVED_FIELDS_MAX:
        detail = f"at most {REMOVED_FIELDS_MAX} fields can ever be removed from a dataset"
        return Refusal("incompatible-change", detail)
    return None


def _find_reused_name_refusal(current: Dataset, names: Collection[str]) -> Refusal | None:
    reused = [name for name in current.removed_names if name in names]
    return Refusal("field-removed", ", ".join(reused)) if reused else None


def _find_changed_kind(current: Dataset, description: Description) -> str | None:
    """Describe why people would get other tags, which would hide accesses, or return None."""
    for name, kind in current.subject_kinds:
        if (name, kind) not in description.subject_kinds:
            return (
                f"{name} is declared as a {kind} number; to correct that, withdraw the dataset "
                "and publish it under another name"
            )
    return None


def _find_changed_filter(current: Dataset, types: Mapping[str, str]) -> str | None:
    """Describe why a row filter could match other rows, or return None.

    Text, for example, has no order, and in it 01067 differs from 1067.
    """
    old_types = dict(current.fields)
    for name, grants in current.pinned:
        old, new = old_types[name], types[name]
        if old != new and (old, new) != ("integer", "decimal"):
            return (
                f"as {new}, {name} could match other rows in the row filter of {grants} "
                f"grant{'s' * (grants > 1)}; first end or amend each, or add the column again as "
                "a new field"
            )
    return None


def _find_dropped_co_approver_refusal(
    context: Context, current: Dataset, body: DatasetOffer
) -> Refusal | None:
    for name in current.offer.co_approvers:
        if name not in body.co_approvers and not is_retired(context.state, name):
            return Refusal("co-approver-required", f"{name} must remain a co-approver")
    return None


def _read_description(context: Context) -> Description | Refusal:
    if context.document is None:
        return Refusal("invalid-dataset", "the description document is missing")
    try:
        return check_rules_version(parse_description(context.document), context.rules)
    except Malformed as error:
        return Refusal("invalid-dataset", str(error))


def _find_description_refusal(
    context: Context, body: DatasetOffer, description: Description
) -> Refusal | None:
    if body.name == ACCESS_LOG_DATASET and not _is_built_in_access_log(body, description):
        return Refusal("invalid-dataset", RESERVED_NAME_MESSAGE)
    names = [field.name for field in description.fields]
    if len(set(names)) != len(names):
        return Refusal("invalid-dataset", "a field name occurs twice")
    if description.service is None and len(names) > FIELDS_MAX:
        return Refusal("invalid-dataset", f"a table has at most {FIELDS_MAX} fields")
    problem = (
        find_invalid_service(description)
        or _find_invalid_subjects(description)
        or _find_invalid_change_field(description)
        or _find_invalid_nested_fields(description)
    )
    if problem is not None:
        return Refusal("invalid-dataset", problem)
    if description.subject_field is None and body.classification in PERSONAL_CLASSIFICATIONS:
        return Refusal(
            "invalid-dataset",
            f"{body.classification} data is about people: subject_field must specify the field "
            "that identifies them",
        )
    if _has_resident_field(description) and get_resident_number(context.state) is None:
        return Refusal("no-resident-number", f"{body.name} has a resident subject field")
    if body.retention_ms < (minimum_ms := retention_min_ms(context.state)):
        return Refusal(
            "invalid-dataset",
            f"the retention must be at least {minimum_ms / DAY_MS:g} days ({minimum_ms} ms), so "
            "that every access appears in a recounted usage index",
        )
    return None


def _has_resident_field(description: Description) -> bool:
    return any(kind == "resident" for _, kind in description.subject_kinds)


def _is_built_in_access_log(offer: DatasetOffer, description: Description) -> bool:
    """Return True if a dataset has the structure of the access log. Its texts may differ."""
    fields = sorted((field.name, field.type) for field in description.fields)
    return (
        fields == [("part", "text"), ("person", "text")]
        and description.subject_field == "person"
        and description.service is None
        and not description.about
        and description.subject_kinds == (("person", "resident"),)
        and offer.delivery == "nodes"
        and not offer.derived_from
    )


def _find_invalid_subjects(description: Description) -> str | None:
    """Describe an error in the subject fields or their kinds, or return None."""
    about = dict(description.about)
    declared = [name for name, _ in description.subject_kinds]
    if description.subject_field is None:
        return "about and subject_kinds need a subject_field" if about or declared else None
    subject_fields = sorted({description.subject_field, *about.values()})
    if description.service is None:
        types = {field.name: field.type for field in description.fields}
        for name in subject_fields:
            if name not in types:
                return f"the subject field {name} is not among the fields"
            if types[name] != "text":
                return f"{name} is a subject field, so its type must be text, even for numbers"
            if about.get(name, description.subject_field) != name:
                return f'{name} identifies a person, so it must have "about": "{name}"'
    if declared != subject_fields:
        return (
            f"subject_kinds must list exactly the subject fields ({', '.join(subject_fields)}), "
            "each as resident (the number with which people sign in) or local (any other number)"
        )
    return None


def _find_invalid_nested_fields(description: Description) -> str | None:
    names = description.nested_fields
    if names and (description.service is not None or description.subject_field is None):
        return "only a table with a subject field has nested_fields"
    if list(names) != sorted(description.fields_by_name.keys() & names):
        return "nested_fields must name fields of the table, sorted and without duplicates"
    return None


def _find_invalid_change_field(description: Description) -> str | None:
    """Describe why a field cannot be the change column, or return None."""
    name, types = description.change_field, {field.name: field.type for field in description.fields}
    if name is None:
        return None
    if name not in types:
        return f"the change column {name} is not among the fields"
    if types[name] not in CHANGE_TYPES:
        return f"{name} is the change column, so its type must be date, timestamp or integer"
    if name in dict(description.about):
        return f"{name} is about a further person, so it cannot be the change column"
    return None


def _find_co_approver_refusal(context: Context, body: DatasetOffer) -> Refusal | None:
    names = list(body.co_approvers)
    if names != sorted(set(names)):
        return Refusal("invalid-dataset", "the co-approvers must be sorted and unique")
    for name in names:
        if name == context.department:
            return Refusal("invalid-dataset", "the publisher cannot be a co-approver")
        refusal = find_inactive_department_refusal(context.state, name)
        if refusal is not None and refusal.code != "department-suspended":
            return refusal
    return None


def _evaluate_origins(context: Context, body: DatasetOffer) -> int | Refusal:
    """Validate the origin grants and return the length of the onward sharing chain."""
    if list(body.derived_from) != sorted(set(body.derived_from)):
        return Refusal("invalid-dataset", "the origin grants must be sorted and unique")
    derivations = 0
    for grant_id in body.derived_from:
        origin = get_grant(context.state, grant_id)
        if origin is None:
            return Refusal("unknown-grant", grant_id.hex())
        if origin.consumer != context.department:
            return Refusal("not-the-consumer", f"{origin.consumer} holds this grant")
        refusal = find_grant_refusal(context.state, origin, time_ms=context.time_ms)
        if refusal is not None:
            return refusal
        if not origin.request.onward:
            return Refusal(
                "onward-not-allowed", f"grant {grant_id.hex()[:16]}… does not allow onward sharing"
            )
        source = get_dataset(context.state, origin.request.provider, origin.request.dataset)
        assert source is not None, "a valid grant has a dataset"
        derivations = max(derivations, source.derivations + 1)
    if derivations > DERIVATIONS_MAX:
        return Refusal(
            "onward-not-allowed", f"data may be shared onward at most {DERIVATIONS_MAX} times"
        )
    return derivations


def _put_dataset(
    context: Context,
    body: DatasetOffer,
    description: Description,
    *,
    version: int,
    derivations: int,
    pinned: tuple[tuple[str, int], ...] = (),
    in_use: tuple[tuple[str, int], ...] = (),
    removed: tuple[RemovedField, ...] = (),
    earlier_retentions: tuple[tuple[int, int], ...] = (),
) -> None:
    assert context.document is not None
    value = Dataset(
        publisher=context.department,
        offer=body,
        title=description.title,
        translations=description.translations,
        fields=tuple((field.name, field.type) for field in description.fields),
        subject_field=description.subject_field,
        document=sha256(context.document).digest(),
        version=version,
        status="offered",
        changed_height=context.height,
        derivations=derivations,
        about=description.about,
        subject_kinds=description.subject_kinds,
        change_field=description.change_field,
        pinned=pinned,
        service=description.service,
        earlier_retentions=earlier_retentions,
        nested_since=_list_nested_since(context, body.name, description),
        in_use=in_use,
        removed=removed,
    )
    # Nodes publish the access log by themselves, which must not prevent a correction.
    if _has_resident_field(description) and not value.is_access_log:
        mark_in_use(context)
    _put_version(context, value)


def _list_nested_since(
    context: Context, dataset_name: str, description: Description
) -> tuple[tuple[str, int], ...]:
    current = get_dataset(context.state, context.department, dataset_name)
    heights: dict[str, int] = {}
    if current is not None:
        heights = {name: context.height for name, _ in current.fields}
        heights.update(current.nested_since)
    return tuple((name, heights.get(name, 0)) for name in description.nested_fields)


def _put_version(context: Context, dataset: Dataset) -> None:
    publisher, name = dataset.publisher, dataset.offer.name
    context.state.put(dataset_key(publisher, name), encode(dataset))
    version = DatasetVersion(context.time_ms, dataset.offer, dataset.document)
    context.state.append(dataset_versions_list(publisher, name), [encode(version)])
