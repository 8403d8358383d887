"""A provider whose receipts and openings a test chooses freely."""

import json
from collections.abc import Iterable
from typing import Any

import msgspec
from support.exchange_ledger import TAG_KEY, ExchangeLedger, number, request_grant
from support.ledger_checks import recount_all
from support.leveldb_ledger import GRANT_TERMS

from audit.analysis.subject_counts import Recount
from audit.openings import (
    OpenedGroup,
    Opening,
    RequestOpening,
)
from contracts import exchanges as forms
from contracts.catalogue import ReceiptMode
from contracts.exchanges import TagGroup, commitment, subjects_root
from contracts.grants import GrantAmend, GrantApprove
from contracts.limits import round_up_count
from contracts.subjects import tag_from_proof, tag_proof
from ledger.attachments import items_root
from ledger.codec import encode


class Provider:
    """A provider that writes arbitrary receipts and retains their openings."""

    def __init__(self, **limits: Any) -> None:
        self.book = ExchangeLedger()
        self.ask(**limits)
        self.shown: dict[int, Opening] = {}

    def ask(self, **limits: Any) -> None:
        """Create and approve a grant with these limits."""
        book = self.book
        book.asked = book.record("housing", "grant.request", request_grant(**limits), ())
        book.branch.block(book.asked)
        book.approve()

    def amend(self, **limits: Any) -> None:
        """Add a second version of the grant."""
        book = self.book
        body = GrantAmend(book.grant, request_grant(**limits))
        book.branch.block(book.record("housing", "grant.amend", body, ()))
        book.branch.block(book.record("health", "grant.approve", GrantApprove(book.grant, 2), ()))

    def answer(
        self,
        value: int,
        people: Iterable[str],
        *,
        query: str | None = None,
        version: int = 1,
        epoch: int = 1,
        mode: ReceiptMode = "lookup",
        **changes: Any,
    ) -> None:
        """Record one exchange about these subjects. By default, `query` identifies exactly them."""
        people = list(people)
        if query is None:
            query = json.dumps({"where": {"id_number": {"in": people}}})
        ledger_id = self.book.consortium.genesis_file.ledger_id
        blinding = number(value, "blinding")
        content = encode((("id_number", "name"), query.encode()))
        proofs = {each: tag_proof(TAG_KEY, self.book.grant, each) for each in people}
        tags, count = [tag_from_proof(proofs[each]) for each in people], round_up_count(len(people))
        groups = (TagGroup(("id_number", "name"), tuple(tags)),)
        subjects_blinding = number(value, "subjects")
        receipt = msgspec.structs.replace(
            self.book.receipt(value),
            rows=max(len(people), 1),
            request=commitment(ledger_id, role="request", blinding=blinding, content=content),
            subjects=count,
            subjects_root=subjects_root(ledger_id, subjects_blinding, groups, count=count),
        )
        receipt = msgspec.structs.replace(receipt, **changes)
        items = (encode(receipt),)
        counts = (1, receipt.rows, receipt.size_bytes)
        right = (version, *GRANT_TERMS[1:])
        line = forms.ReceiptLine(self.book.grant, *right, *counts, items_root(items), epoch, mode)
        record = self.book.record("health", "exchange.receipts", forms.Receipts((line,)), items)
        self.book.branch.block(record)
        self.shown[value] = Opening(
            exchange_id=number(value).hex(),
            grant_id=self.book.grant.hex(),
            subjects=[OpenedGroup.from_group(group) for group in groups],
            blinding=subjects_blinding.hex(),
            request=RequestOpening(
                fields=["id_number", "name"],
                query=query,
                request_blinding=blinding.hex(),
                proofs={each: proof.hex() for each, proof in proofs.items()},
            ),
        )

    def counted(self) -> Recount:
        """Run the auditor's recount."""
        return recount_all(self.book.branch, self.shown.values())


def people(*places: int) -> list[str]:
    return [f"S{place}" for place in places]
