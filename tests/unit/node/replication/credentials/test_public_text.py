"""Every string that a record or its document can have is checked for resident numbers."""

import msgspec
import pytest
from msgspec import inspect

from contracts.calendars import Calendar
from contracts.catalogue import Description
from contracts.registry import CONTRACTS
from contracts.vocabularies import Vocabulary
from ledger.genesis import Enrolment
from node.replication.credentials.public_text import (
    MASKED_KINDS,
    REFERENCES,
    find_number_error,
    mask_body,
)

PATTERNS = ("SYN-[0-9]{4}",)
TEXT = "about SYN-0101"

NOT_TYPED = {
    *("AddIssuer.portal", "AdoptDocument.publisher", "ApplicationTitle.department"),
    *(
        "EnrolledDepartment.department",
        "NodeDescription.rpc_address",
        "GrantRequest.dataset",
        "GrantRequest.legal_basis",
    ),
    *("GrantRequest.provider", "GrantRequest.purpose", "Issuer.client_id", "Issuer.url"),
    *("KeyAdd.host", "KeyRecover.department", "NodeMove.rpc_address", "PolicyPublish.dataset"),
    *("PolicyWithdraw.dataset", "ReceiptLine.legal_basis", "ReceiptLine.purpose"),
    *("RemoveCoApprover.dataset", "RemoveCoApprover.department", "RemoveCoApprover.publisher"),
    *("RemoveIssuer.url", "RenameDepartment.department", "ResidentNumber.patterns"),
    *("ResumeDepartment.department", "RetireDepartment.department", "SubjectsRecount.provider"),
    *("SuspendDepartment.department", "WriteRequest.dataset"),
}
"""The strings that are not checked. Add one only if nobody can type prose into it."""

UNMASKED = {
    *("DatasetWithdraw.name", "GrantRequest.applications"),
    *("GrantRequest.fields", "Hours.utc_offset", "RowCondition.values"),
}
"""The names and conditions in urgent records. Masking would change their meaning."""


def fill(info, field=""):
    """Yield (field, value) for each string that a type can have, with `TEXT` in that string."""
    if isinstance(info, inspect.StrType):
        yield field, TEXT
    elif isinstance(info, inspect.Metadata):
        yield from fill(info.type, field)
    elif isinstance(info, inspect.UnionType):
        for each in info.types:
            yield from fill(each, field)
    elif isinstance(info, inspect.VarTupleType | inspect.TupleType):
        for each in getattr(info, "item_types", None) or [info.item_type]:
            yield from ((name, (value,)) for name, value in fill(each, field))
    elif isinstance(info, inspect.StructType):
        for each in info.fields:
            for name, value in fill(each.type, f"{info.cls.__name__}.{each.name}"):
                yield name, build_unvalidated(info.cls, **{"operator": "=", each.name: value})


def build_unvalidated(cls, **values):
    namespace = {"__post_init__": lambda _: None}
    lenient = msgspec.defstruct(cls.__name__, [], bases=(cls,), namespace=namespace)
    return lenient(*map(values.get, cls.__struct_fields__))


def test_every_string_is_checked_or_known_to_be_a_reference():
    types = [contract.body._info for contract in CONTRACTS.values()]
    types += map(inspect.type_info, (Description, Calendar, Vocabulary, Enrolment))
    values = [pair for info in types for pair in fill(info)]
    unchecked = {field for field, value in values if find_number_error(PATTERNS, value) is None}
    assert unchecked == NOT_TYPED | {"RowCondition.field"}
    assert {field.partition(".")[2] for field in NOT_TYPED} == REFERENCES


def test_every_kind_of_document_is_known():
    """A new one must be parsed by `public_text`, and added to the test above."""
    kinds = {kind for kind, each in CONTRACTS.items() if each.attachment_type == "document"}
    assert kinds == {"dataset.publish", "dataset.change", "document.publish", "policy.publish"}


@pytest.mark.parametrize("kind", sorted(MASKED_KINDS))
def test_no_prose_delays_an_urgent_record(kind):
    refused = {
        field
        for field, body in fill(CONTRACTS[kind].body._info)
        if find_number_error(PATTERNS, mask_body(PATTERNS, kind, body))
    }
    assert refused <= UNMASKED
