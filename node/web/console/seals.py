"""What a seal asks the browser to verify, and how a page marks everything else.

The node's store may have been edited, so a page with a seal follows two rules:

1. Sealed text is rendered only from the seal's sources. The browser (`static/seals.js`) verifies
   each source's proof, and compares it with the bytes or values from which the text was rendered.
2. Whatever else is read from the store, including titles, is marked as unverified.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Any, NamedTuple

import msgspec
from markupsafe import Markup

from common.terms.rows import Row
from contracts.catalogue import Dataset
from contracts.exchanges import Receipt
from contracts.grants import Grant
from ledger.codec import encode
from node.replication.storage.ledger_view import StoredRecord
from node.web.handlers.record_descriptions import RecordDescriber
from node.web.handlers.schemas.my_data import AccessLogEntry, GrantNotice

CURRENT_TERMS = ("consumer", "status", "request")
ALL_TERMS = (*CURRENT_TERMS, "pending", "original_request", "emergency", "deferral")
"""The fields of a grant's state from which its terms are rendered."""

SAFE_INTEGER_MAX = 2**53 - 1
"""JavaScript rounds larger numbers, so they are compared as strings."""

_TITLE_DELIMITER = "\x00"


class Source(NamedTuple):
    """A proof's URL path, and what it must show, keyed as by `readFacts` in `seals.js`."""

    path: str
    claims: dict[str, Any]


def cite_record(record: StoredRecord, *, about: bytes = b"") -> Source:
    """Cover every byte of a record, and its position.

    Args:
        about: An ID that the record must have or contain, such as that of the page's grant.
            Without it, an edited index could substitute another genuine record.
    """
    claims = {"leaf": sha256(record.signed.leaf_bytes).hexdigest(), "leaf_index": record.leaf_index}
    if about:
        claims[f"ids.{about.hex()}"] = True
    return Source(f"/v1/records/{record.record_id.hex()}/proof", claims)


def cite_receipt(record: StoredRecord, exchange_id: str, **claims: object) -> Source:
    """Cover a record, that it has an exchange's receipt, and further `claims` about the receipt."""
    source = cite_record(record)
    claims |= {"leaf": source.claims["leaf"], "exchange_id": exchange_id}
    return Source(f"{source.path}?exchange_id={exchange_id}", claims)


def hash_receipt(receipt: Receipt) -> str:
    """Return the claim `item`, which covers every field of a receipt."""
    return sha256(encode(receipt)).hexdigest()


def cite_grant(grant_id: str, grant: Grant, names: Sequence[str] = ALL_TERMS) -> Source:
    """Cover fields of a grant's certified state. Its counters change too often to be compared."""
    values = msgspec.msgpack.decode(encode(grant))
    indexes = map(Grant.__struct_fields__.index, ("grant_id", *names))
    claims = {f"state.{index}": _to_json(values[index]) for index in indexes}
    return Source(f"/v1/grants/{grant_id}/proof", {"grant_id": grant_id, **claims})


def cite_consumer(dataset: Dataset, grant: Grant) -> Source:
    """Cover a grant's current terms, and that it belongs to the dataset that lists it."""
    path, claims = cite_grant(grant.grant_id.hex(), grant, CURRENT_TERMS)
    claims |= {"request.provider": dataset.publisher, "request.dataset": dataset.offer.name}
    return Source(path, claims)


def _to_json(value: object) -> object:
    if isinstance(value, list):
        return list(map(_to_json, value))
    if isinstance(value, int) and value > SAFE_INTEGER_MAX:
        return str(value)
    return value.hex() if isinstance(value, bytes) else value


def claim_access(access: AccessLogEntry, *, is_emergency: bool = False) -> list[object]:
    """Return what My data shows of an access, for `matchesAccesses` in `my-data.js`."""
    records = [receipt.record_id[:16] for receipt in access.receipts]
    terms = [access.consumer, access.dataset_name, access.mode, access.purpose, access.description]
    return [records, terms, access.time_ms, access.fields, is_emergency]


def claim_notice(notice: GrantNotice) -> dict[str, object]:
    """Return what My data shows of a notice, for `matchesNotices` in `my-data.js`."""
    claims = notice.model_dump(exclude={"consumer_title", "provider_title", "dataset_title"})
    return claims | {"exported_ms": notice.exported_ms or 0}


def mark_unverified(text: str, signed: str = "") -> str:
    """Mark text from the store, unless it equals `signed`, the verified text that it stands for."""
    if not text or text == signed:
        return text
    tooltip = Markup(' title="{}"').format(signed) if signed else ""
    return Markup('<span class="unverified"{}>{}</span>').format(tooltip, text)


def pair_rows(rows: Sequence[Row], signed: Sequence[Row]) -> list[tuple[Row, Row | None]]:
    """Pair each row with the one that the sources alone give, if any. No signed row is omitted."""
    by_label = {row.label: row for row in signed}
    pairs = [(row, row if row in signed else by_label.get(row.label)) for row in rows]
    paired = [signed_row for _, signed_row in pairs]
    return [*pairs, *((row, row) for row in signed if row not in paired)]


class SealedDescriber(RecordDescriber):
    """Describes records beside a seal. Use only `mark_summary`."""

    def mark_summary(self, record: StoredRecord) -> Markup:
        """Return a record's sentence, with the titles marked as unverified."""
        parts = self.summarize(record).split(_TITLE_DELIMITER)
        parts[1::2] = map(mark_unverified, parts[1::2])
        return Markup().join(parts)

    def _title(self, department: str) -> str:
        return _delimit(super()._title(department))

    def _dataset_title(self, name: str) -> str:
        return _delimit(super()._dataset_title(name))


def _delimit(title: str) -> str:
    return _TITLE_DELIMITER + title.replace(_TITLE_DELIMITER, "") + _TITLE_DELIMITER
