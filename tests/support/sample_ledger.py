"""A small data-sharing ledger whose query results can be worked out by hand.

civil-affairs/residents (id_number, name, birth_date, address)
    g-housing, onward ──> housing ── derives ──> housing/tenants (id_number, rent)
                                          g-tourism ──> tourism, after housing had read
                                          g-back    ──> civil-affairs
    g-health          ──> health, name only in version 2
    g-transport       ──> transport, never used
health/vaccinations (id_number, vaccine)
    g-civil           ──> civil-affairs
transport/lines (no personal data)
    g-lines           ──> housing, revoked
tourism/guests (id_number, address): published after tourism had read housing/tenants
health/patients (id_number, name): published after health had read residents, lineage undeclared
"""

from dataclasses import dataclass, field

from contracts.catalogue import DatasetOffer, Description, Field
from contracts.exchanges import Receipt, ReceiptLine, Receipts
from contracts.grants import GrantAmend, GrantApprove, GrantDecision, GrantRequest
from contracts.limits import Limits
from contracts.subjects import SubjectsKey
from ledger.attachments import items_root
from ledger.codec import encode
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch
from support.identifiers import resident
from support.leveldb_ledger import GRANT_TERMS, TAG_KEY


@dataclass
class SampleLedger:
    """A ledger under construction. `grants` maps the names used in tests to grant ids."""

    branch: Branch = field(default_factory=lambda: Branch(InMemoryConsortium()))
    grants: dict[str, bytes] = field(default_factory=dict)
    exchanges: int = 0

    def send(self, department: str, kind: str, body: object, **options: object) -> bytes:
        """Append a record in its own block and return its id."""
        self.exchanges += 1
        defaults = {"created_ms": START_MS + 9_000, "nonce": self.exchanges.to_bytes(16, "big")}
        record = self.branch.consortium.record(department, kind, body, **defaults | options)
        self.branch.block(record)
        return record.record_id

    def publish(self, name: str, fields: str, *derived_from: str, person: bool = True) -> None:
        """Publish the dataset "publisher/name" with these space-separated fields."""
        department, _, dataset_name = name.partition("/")
        names = fields.split()
        description = Description(
            title=dataset_name.capitalize(),
            description="for tests",
            fields=tuple(Field(each, "text", each) for each in names),
            subject_field=names[0] if person else None,
            subject_kinds=resident(names[0] if person else None),
            translations=(("zh", f"数据集{dataset_name}"),),
        )
        origins = tuple(sorted(self.grants[each] for each in derived_from))
        offer = DatasetOffer(
            dataset_name,
            "personal" if person else "public",
            "conditional",
            not origins,
            (),
            origins,
        )
        self.send(department, "dataset.publish", offer, document=encode(description))

    def request(self, dataset: str, fields: str, *, onward: bool = False) -> GrantRequest:
        """Build the body of a grant request."""
        provider, _, dataset_name = dataset.partition("/")
        return GrantRequest(
            provider=provider,
            dataset=dataset_name,
            fields=tuple(sorted(fields.split())),
            purpose=GRANT_TERMS[1],
            description="a test",
            legal_basis=GRANT_TERMS[2],
            legal_reference="none",
            valid_from_ms=START_MS,
            valid_until_ms=START_MS + 86_400_000,
            limits=Limits(),
            onward=onward,
        )

    def grant(
        self, name: str, consumer: str, dataset: str, fields: str, *, onward: bool = False
    ) -> None:
        """Request and approve a grant, and record the key of its subject tags."""
        request = self.request(dataset, fields, onward=onward)
        self.grants[name] = self.send(consumer, "grant.request", request)
        self.key(name, request.provider)
        self.send(request.provider, "grant.approve", GrantApprove(self.grants[name], 1))

    def key(self, name: str, provider: str) -> None:
        """Record the key of a grant's subject tags."""
        self.send(provider, "subjects.key", SubjectsKey(self.grants[name], 1, TAG_KEY))

    def amend(
        self, name: str, consumer: str, dataset: str, fields: str, *, version: int, onward: bool
    ) -> None:
        """Request and approve another version of a grant."""
        request = self.request(dataset, fields, onward=onward)
        self.send(consumer, "grant.amend", GrantAmend(self.grants[name], request))
        self.send(request.provider, "grant.approve", GrantApprove(self.grants[name], version))

    def read(self, name: str, provider: str, count: int = 1, *, version: int = 1) -> bytes:
        """Append receipts for `count` exchanges of two rows each, and return the record id."""
        items = []
        for _ in range(count):
            self.exchanges += 1
            number = self.exchanges.to_bytes(32, "big")
            items.append(encode(Receipt(number, *[bytes(32)] * 3, 2, 20, 2, bytes(32))))
        terms = (version, *GRANT_TERMS[1:])
        line = ReceiptLine(
            self.grants[name], *terms, count, 2 * count, 20 * count, items_root(items), 1
        )
        return self.send(provider, "exchange.receipts", Receipts((line,)), items=tuple(items))

    def revoke(self, name: str, provider: str) -> None:
        """Revoke a grant as its provider."""
        self.send(provider, "grant.revoke", GrantDecision(self.grants[name], "a test"))


def make_sample_ledger() -> SampleLedger:
    """Build the ledger shown in the module docstring, certified by every department."""
    ledger = SampleLedger()
    residents, tenants = "civil-affairs/residents", "housing/tenants"
    ledger.publish(residents, "id_number name birth_date address")
    ledger.publish("health/vaccinations", "id_number vaccine")
    ledger.publish("transport/lines", "line stop", person=False)
    ledger.grant("housing", "housing", residents, "id_number name", onward=True)
    ledger.grant("health", "health", residents, "id_number")
    ledger.grant("transport", "transport", residents, "id_number address")
    ledger.grant("civil", "civil-affairs", "health/vaccinations", "id_number vaccine")
    ledger.grant("lines", "housing", "transport/lines", "line stop")
    ledger.publish(tenants, "id_number rent", "housing")
    ledger.grant("tourism", "tourism", tenants, "id_number rent")
    ledger.grant("back", "civil-affairs", tenants, "rent")
    ledger.read("back", "housing")
    ledger.read("housing", "civil-affairs", 40)
    ledger.read("tourism", "housing", 5)
    ledger.read("health", "civil-affairs", 3)
    ledger.amend("health", "health", residents, "id_number name", version=2, onward=False)
    ledger.read("health", "civil-affairs", 2, version=2)
    ledger.read("civil", "health", 7)
    ledger.read("lines", "transport", 300)
    ledger.revoke("lines", "transport")
    ledger.publish("health/patients", "id_number name ward")
    ledger.publish("tourism/guests", "id_number address")
    ledger.branch.certify(ledger.branch.consortium.departments)
    return ledger
