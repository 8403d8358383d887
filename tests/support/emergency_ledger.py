"""A ledger with emergency grants and their reviews."""

import msgspec

import contracts.emergencies as forms
from contracts.grants import GrantDecision, GrantRequest
from contracts.limits import Limits
from contracts.registry import CONTRACTS
from ledger.records import Record
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset, grant_request

DAY_MS = 86_400_000


class EmergencyLedger:
    """A ledger with four emergencies, each with a different outcome, and one ordinary grant."""

    def __init__(self) -> None:
        self.consortium = InMemoryConsortium(("health", "housing"), voter_count=1)
        self.branch = Branch(self.consortium)
        self.branch.block(dataset(self.consortium, "health", "table", subject="id_number"))
        ordinary = grant_request(self.consortium, "housing", "health", "table", days=365)
        self.branch.block(ordinary)
        form = CONTRACTS["grant.request"].body
        asked: GrantRequest = form.decode(bytes(ordinary.header.body))
        self.ids: dict[str, bytes] = {}
        for name in ("declared", "awaiting-review", "justified", "unjustified"):
            start = self.record("housing", "emergency.start", self.start(asked, name))
            self.ids[name] = start.record_id
            self.branch.block(start)
            if name == "declared":
                continue
            confirmation = forms.EmergencyConfirm(start.record_id)
            self.branch.block(self.record("health", "emergency.confirm", confirmation))
            if name == "justified":
                ending = GrantDecision(start.record_id, "the flood has ended")
                self.branch.block(self.record("housing", "grant.withdraw", ending))
            if name != "awaiting-review":
                review = forms.EmergencyReview(start.record_id, name, "two hundred were found")
                self.branch.block(self.record("health", "emergency.review", review))

    def start(self, asked: GrantRequest, name: str) -> forms.EmergencyStart:
        narrow = msgspec.structs.replace(
            asked,
            limits=Limits(exchanges_max=5),
            valid_until_ms=START_MS + DAY_MS,
        )
        return forms.EmergencyStart(narrow, f"a flood that ends\n\n{name}: grant of others")

    def record(self, by: str, kind: str, body: object) -> Record:
        return self.consortium.record(by, kind, body, created_ms=START_MS + 9_000)
