"""The check that rows are those that a receipt commits to (formats.md, parts 2 and 11).

The provider sends rows in chunks. The receipt commits to the root over the chunks. The answer
has the data that opens the commitment.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgpack

from concordat_client.errors import ProofRefused
from concordat_client.hashing import digest, root_of
from concordat_client.models import Answer, Value

CHUNK_BYTES = 262_144
"""A chunk ends with the first row that brings it to this many bytes."""


class Contents:
    """The chunks of an answer, rebuilt from its rows as they are read."""

    def __init__(self, answer: Answer) -> None:
        """Begin with no rows. answer: any page of the exchange."""
        self._answer = answer
        self._rows: list[Sequence[Value]] = []
        self._size = 0
        self._chunks: list[bytes] = []

    def add(self, rows: Iterable[Sequence[Value]]) -> None:
        """Add the next rows."""
        for row in rows:
            self._rows.append(row)
            self._size += sum(
                len(value.encode()) + 3 if isinstance(value, str) else 9 for value in row
            )
            if self._size >= CHUNK_BYTES:
                self._end()

    def _end(self) -> None:
        self._chunks.append(msgpack.packb([self._answer.fields, self._rows]))
        self._rows, self._size = [], 0

    def check(self, receipt: dict[str, Any]) -> None:
        """Check that the receipt commits to the rows, once all were added.

        receipt: its content. Raises ProofRefused.
        """
        ledger_id = bytes.fromhex(receipt["ledger_id"])
        if self._rows or not self._chunks:
            self._end()
        try:
            blinding = bytes.fromhex(self._answer.response_blinding)
        except (TypeError, ValueError):
            raise ProofRefused("the node does not open the receipt") from None
        tag = b"concordat/commitment/v1\x00response\x00"
        if digest(tag, ledger_id, blinding, root_of(self._chunks)).hex() != receipt["response"]:
            raise ProofRefused("the rows are not those that the receipt commits to")


def check_question(
    answer: Answer,
    query: Mapping[str, Any],
    fields: Sequence[str] | None,
    receipt: dict[str, Any],
) -> None:
    """Check that an answer and its receipt are about this query and these fields.

    fields: None or empty for all granted ones. Raises ProofRefused.
    """
    sent = json.dumps(json.loads(json.dumps(query)), ensure_ascii=False, sort_keys=True)
    content = msgpack.packb([answer.fields, sent.encode("utf-8", "surrogatepass")])
    try:
        blinding = bytes.fromhex(answer.request_blinding)
    except (TypeError, ValueError):
        raise ProofRefused("the node does not open the receipt") from None
    tag = b"concordat/commitment/v1\x00request\x00"
    ledger_id = bytes.fromhex(receipt["ledger_id"])
    is_other = bool(fields) and list(fields or ()) != answer.fields
    if is_other or digest(tag, ledger_id, blinding, content).hex() != receipt["request"]:
        raise ProofRefused("the answer is to another question")
