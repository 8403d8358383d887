"""The records that publish, change and withdraw datasets.

`dataset.publish` and `dataset.change` have a document, the `Description`. `dataset.withdraw` ends a
dataset for good. A change may add fields and rewrite texts, but removes nothing that grants rely
on. A dataset that is derived from other departments' data names the grants under which its
publisher got that data. These grants must allow onward sharing, and the derived data is shared only
while they stand.
"""

from hashlib import sha256

import msgspec

from contracts.catalogue import (
    ABOUT_PERSONS,
    DERIVATIONS_MAX,
    SUBJECT_TYPES,
    Dataset,
    DatasetOffer,
    DatasetWithdraw,
    Description,
    dataset,
    parse_description,
)
from contracts.consortium import out_of_force
from contracts.grants import grant, standing
from contracts.refusals import Refusal
from contracts.state import Context, dataset_key, datasets_list
from ledger.codec import allowed, encode
from ledger.errors import Malformed


def publish(context: Context, body: DatasetOffer) -> Refusal | None:
    """Publish a new dataset."""
    if dataset(context.state, context.department, body.name) is not None:
        return Refusal("dataset-exists", f"{context.department}/{body.name}")
    described = _described(context, body)
    if isinstance(described, Refusal):
        return described
    refusal = _unfit_approvers(context, body)
    if refusal is not None:
        return refusal
    derivations = _derivations(context, body)
    if isinstance(derivations, Refusal):
        return derivations
    _put(context, body, described, version=1, derivations=derivations)
    context.state.append(datasets_list(context.department), [body.name.encode("ascii")])
    return None


def change(context: Context, body: DatasetOffer) -> Refusal | None:
    """Change a dataset's description or terms, as its publisher."""
    known = dataset(context.state, context.department, body.name)
    if known is None:
        return Refusal("unknown-dataset", f"{context.department}/{body.name}")
    if known.status == "withdrawn":
        return Refusal("dataset-withdrawn", f"{context.department}/{body.name}")
    described = _described(context, body)
    if isinstance(described, Refusal):
        return described
    offered = {(field.name, field.type) for field in described.fields}
    gone = [name for name, kind in known.fields if (name, kind) not in offered]
    if gone or known.subject_field != described.subject_field:
        what = f"fields {', '.join(gone)}" if gone else "the field that identifies the subject"
        return Refusal("incompatible-change", what)
    if body.derived_from != known.offer.derived_from:
        return Refusal("incompatible-change", "the grants from which it is derived")
    if body.carried != known.offer.carried:
        return Refusal("incompatible-change", "who carries it")
    refusal = _unfit_approvers(context, body)
    if refusal is not None:
        return refusal
    _put(context, body, described, version=known.version + 1, derivations=known.derivations)
    return None


def withdraw(context: Context, body: DatasetWithdraw) -> Refusal | None:
    """Withdraw a dataset, as its publisher. Grants on it allow no more exchanges."""
    known = dataset(context.state, context.department, body.name)
    if known is None:
        return Refusal("unknown-dataset", f"{context.department}/{body.name}")
    if known.status == "withdrawn":
        return Refusal("dataset-withdrawn", f"{context.department}/{body.name}")
    ended = msgspec.structs.replace(known, status="withdrawn", changed_height=context.height)
    context.state.put(dataset_key(context.department, body.name), encode(ended))
    return None


def _described(context: Context, body: DatasetOffer) -> Description | Refusal:
    if context.document is None:
        return Refusal("invalid-dataset", "its description is not attached as a document")
    try:
        described = allowed(parse_description(context.document), context.rules)
    except Malformed as error:
        return Refusal("invalid-dataset", str(error))
    names = [field.name for field in described.fields]
    if len(set(names)) != len(names):
        return Refusal("invalid-dataset", "a field is described twice")
    if described.subject_field is not None and described.subject_field not in names:
        return Refusal("invalid-dataset", "the field that identifies the subject is not described")
    types = {field.name: field.type for field in described.fields}
    if types.get(described.subject_field or "", "text") not in SUBJECT_TYPES:
        return Refusal(
            "invalid-dataset",
            f"{described.subject_field} identifies the subject, so its type has to be "
            f"{' or '.join(SUBJECT_TYPES)}",
        )
    if described.subject_field is None and body.classification in ABOUT_PERSONS:
        return Refusal(
            "invalid-dataset",
            f"{body.classification} data is about persons: subject_field has to name the field "
            "that identifies them",
        )
    return described


def _unfit_approvers(context: Context, body: DatasetOffer) -> Refusal | None:
    names = list(body.co_approvers)
    if names != sorted(set(names)):
        return Refusal("invalid-dataset", "the co-approvers are not sorted, each once")
    for name in names:
        if name == context.department:
            return Refusal("invalid-dataset", "the publisher approves anyway")
        absent = out_of_force(context.state, name)
        if absent is not None and absent.code != "department-suspended":
            return absent
    return None


def _derivations(context: Context, body: DatasetOffer) -> int | Refusal:
    """Return how often the data has been shared onward, or a refusal if that is not allowed."""
    if list(body.derived_from) != sorted(set(body.derived_from)):
        return Refusal("invalid-dataset", "the origins are not sorted, each once")
    derivations = 0
    for grant_id in body.derived_from:
        origin = grant(context.state, grant_id)
        if origin is None:
            return Refusal("unknown-grant", grant_id.hex())
        if origin.consumer != context.department:
            return Refusal("not-the-consumer", f"{origin.consumer} holds this grant")
        refusal = standing(context.state, origin, time_ms=context.time_ms)
        if refusal is not None:
            return refusal
        if not origin.request.onward:
            return Refusal("not-onward", f"grant {grant_id.hex()[:16]}… is for its holder alone")
        source = dataset(context.state, origin.request.provider, origin.request.dataset)
        assert source is not None, "a standing grant has its dataset"
        derivations = max(derivations, source.derivations + 1)
    if derivations > DERIVATIONS_MAX:
        return Refusal("not-onward", f"data is shared onward at most {DERIVATIONS_MAX} times")
    return derivations


def _put(
    context: Context,
    body: DatasetOffer,
    described: Description,
    *,
    version: int,
    derivations: int,
) -> None:
    assert context.document is not None
    value = Dataset(
        publisher=context.department,
        offer=body,
        title=described.title,
        fields=tuple((field.name, field.type) for field in described.fields),
        subject_field=described.subject_field,
        document=sha256(context.document).digest(),
        version=version,
        status="offered",
        changed_height=context.height,
        derivations=derivations,
    )
    context.state.put(dataset_key(context.department, body.name), encode(value))
