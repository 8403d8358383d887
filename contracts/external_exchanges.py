"""External exchanges: those that a provider's own gateway carries out and tells its node about.

Every exchange of a dataset with external delivery is external. The node never sees its data.
It commits to the gateway's `Report` in place of a query, and tags the persons whom it lists. The
ledger proves what was reported. It cannot prove that this is true or complete.
"""

from collections.abc import Collection
from hashlib import sha256
from typing import Annotated

import msgspec
from msgspec import Meta

from contracts.catalogue import FIELDS_MAX, Dataset, Description, ReceiptMode
from ledger.errors import Malformed
from ledger.types import Identifier

EXTERNAL_ID_SUFFIX = b"reported"
"""The last bytes of an external exchange's id. Providers refuse requests with such an id."""

TEXT_LENGTH_MAX = 200
"""Maximum length of a case, an official's pseudonym or an identifier in a report."""

HexDigest = Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\Z")]
MessageId = Annotated[str, Meta(min_length=1, max_length=500)]
_Text = Annotated[str, Meta(max_length=TEXT_LENGTH_MAX)]
_Amount = Annotated[int, Meta(ge=0, lt=2**53)]


class Report(
    msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True
):
    """A gateway's statement about one exchange.

    Attributes:
        id: The gateway's message id, unique under the grant. It makes reporting idempotent.
        subjects: The identifiers of the data subjects. If a table has several subject fields, they
            can be listed by subject field. The node converts them to the identifiers that it tags
            before it commits to the report.
        fields: The fields or operations that were accessed. By default, all granted ones.
        mode: By default, see `classify_external_exchange`.
        official: The pseudonym of the consumer's official.
        time_ms: Unix time of the exchange. The ledger shows only when it was reported.
        rows: Number of rows in the response, or 0 if unknown.
        size_bytes: Size of the response, or 0 if unknown.
    """

    grant_id: HexDigest
    id: MessageId | None = None
    case: _Text = ""
    subjects: tuple[_Text, ...] | dict[str, tuple[_Text, ...]] = ()
    fields: Annotated[tuple[_Text, ...], Meta(max_length=FIELDS_MAX)] = ()
    mode: ReceiptMode | None = None
    application: Identifier | None = None
    official: _Text | None = None
    time_ms: _Amount | None = None
    rows: _Amount = 0
    size_bytes: _Amount = 0
    request_sha256: HexDigest | None = None
    response_sha256: HexDigest | None = None


def encode_external_exchange(exchange: Report) -> bytes:
    """Encode an external exchange as the query to which its receipt commits."""
    return msgspec.json.encode(exchange, order="deterministic")


def parse_external_exchange(data: bytes) -> Report:
    """Decode an external exchange from JSON. Raises Malformed if it is invalid."""
    try:
        return msgspec.json.decode(data, type=Report)
    except (ValueError, RecursionError) as error:
        raise Malformed("report", str(error)) from None


def external_exchange_id(grant_id: bytes, message_id: str) -> bytes:
    """Derive the 32-byte exchange id, which provider and consumer both know, from a message id."""
    digest = sha256(b"concordat/reported/v1\x00" + grant_id + message_id.encode()).digest()
    return digest[: -len(EXTERNAL_ID_SUFFIX)] + EXTERNAL_ID_SUFFIX


def list_subjects(dataset: Dataset | Description, exchange: Report) -> list[tuple[str | None, str]]:
    """Return the subject field and the identifier of each person in an exchange."""
    by_field = (
        exchange.subjects.items()
        if isinstance(exchange.subjects, dict)
        else [(dataset.subject_field, exchange.subjects)]
    )
    return [(field, identifier) for field, identifiers in by_field for identifier in identifiers]


def classify_external_exchange(
    dataset: Dataset | Description, exchange: Report, granted: Collection[str]
) -> ReceiptMode:
    """Return the mode that the gateway states, or else the default.

    For a service, that is `write` if any of the operations is one, and otherwise `read`.
    For a table, it is `search` if the gateway could list persons and does not, or else `lookup`.

    Args:
        granted: The grant's fields, which apply if the gateway lists none.
    """
    if exchange.mode is not None:
        return exchange.mode
    if dataset.service is not None:
        names = exchange.fields or granted
        effects = {each.effect for each in dataset.service.operations if each.name in names}
        return "write" if "write" in effects else "read"
    is_search = dataset.subject_field is not None and not list_subjects(dataset, exchange)
    return "search" if is_search else "lookup"
