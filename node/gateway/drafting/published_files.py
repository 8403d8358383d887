"""Decides which description file the members of a consortium may read.

1. The published file is derived from the provider's: without omitted operations, hosts and
   credentials and, for a service about people, without examples. The ledger has its digest.
2. The provider's node keeps the original and repeats the derivation. So a change to its output
   makes stewards publish their services again.
3. The ledger may have the digest of an original instead. That file is served only if it has no
   credentials, such examples or omitted operations.
4. No file is served whose prose has a resident number. Its provider must remove that, because the
   patterns can change, and so cannot be part of the derivation.
"""

import sys
import threading
from hashlib import sha256
from typing import NamedTuple

from cachetools import LRUCache, cached

from common.typed_numbers import mask_numbers
from contracts.catalogue import Dataset, Description
from contracts.services import Operation
from node.gateway.drafting.interfaces import InvalidDescription, is_xml
from node.gateway.drafting.openapi_redaction import redact_openapi
from node.gateway.drafting.redaction import Redactor
from node.gateway.drafting.wsdl_redaction import redact_wsdl
from node.gateway.sources.service import DESCRIPTION_BYTES_MAX

CACHE_BYTES = 4 * DESCRIPTION_BYTES_MAX


class FileWithheld(Exception):
    """The published file must not be served. The message says why, and quotes no content."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"the description file {reason}, so it is not served until its provider publishes it "
            "again with `concordat dataset add-service`; calls are not affected"
        )


class DerivedFile(NamedTuple):
    """The file to publish, the `Redactor.findings` in its original, and its remaining prose."""

    data: bytes
    findings: tuple[str, ...]
    prose: tuple[str, ...]


@cached(
    LRUCache(
        CACHE_BYTES,
        getsizeof=lambda file: sum(
            map(sys.getsizeof, (file.data, *file.prose)), CACHE_BYTES // 1024
        ),
    ),
    key=lambda data, *others: sha256(data + repr(others).encode()).digest(),
    lock=threading.Lock(),
)
def derive_file(
    data: bytes, operations: tuple[Operation, ...], subject: str | None, /
) -> DerivedFile:
    """Derive the file to publish from an OpenAPI or WSDL file. Blocks.

    Args:
        subject: The service's `subject_field`, which it has if it is about people.

    Raises:
        InvalidDescription: The file cannot be read, or is too large.
    """
    redact = redact_wsdl if is_xml(data) else redact_openapi
    first, second = (Redactor(is_about_people=subject is not None) for _ in range(2))
    try:
        derived = redact(data, operations, first)
        if first.findings:  # Removing text can join its neighbours into another finding.
            derived = redact(derived, operations, second)
    except RecursionError:
        raise InvalidDescription(
            "the description is nested too deeply, or a part that is no schema refers to itself"
        ) from None
    if len(derived) > DESCRIPTION_BYTES_MAX:
        raise InvalidDescription(
            f"the published file would be larger than {DESCRIPTION_BYTES_MAX // 2**20} MiB",
            "Publish fewer operations.",
        )
    return DerivedFile(derived, tuple(sorted(first.findings)), tuple(first.prose))


def select_published(
    data: bytes, dataset: Dataset | Description, patterns: tuple[str, ...]
) -> bytes | None:
    """Return the published file, or None if `data` is neither that file nor its original. Blocks.

    Args:
        patterns: Those of the resident number.

    Raises:
        FileWithheld: It is the published file, but must not be served.
    """
    service = dataset.service
    if service is None:
        return None
    is_published = sha256(data).digest() == service.description_digest
    try:
        derived = derive_file(data, service.operations, dataset.subject_field)
    except InvalidDescription:
        if is_published:
            raise FileWithheld("cannot be examined as OpenAPI or WSDL") from None
        return None
    if is_published and derived.findings:
        raise FileWithheld(f"has {' and '.join(derived.findings)}")
    if not is_published and sha256(derived.data).digest() != service.description_digest:
        return None
    if any(mask_numbers(patterns, text) != text for text in derived.prose):
        raise FileWithheld(
            "has a resident number in its text (remove it; write a case number like "
            "nonpersonal:2027-00123)"
        )
    return data if is_published else derived.data


def compute_digest(data: bytes, operations: tuple[Operation, ...], subject: str | None) -> bytes:
    """Return the `description_digest` for an original file. See `derive_file`."""
    return sha256(derive_file(data, operations, subject).data).digest()
