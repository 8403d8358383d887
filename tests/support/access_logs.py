"""Builds a data subject's access log from an in-memory ledger."""

from collections.abc import Container, Mapping, Sequence
from typing import Any

import msgspec

from audit.proofs.build import Prover
from contracts.calendars import DAY_MS
from contracts.catalogue import (
    RETENTION_DEFAULT_MS,
    DatasetOffer,
    Description,
    Field,
    ReceiptMode,
    SubjectKinds,
)
from contracts.exchanges import (
    Receipt,
    ReceiptLine,
    Receipts,
    group_tags,
    subjects_root,
)
from contracts.grants import GrantAmend, GrantApprove, get_grant
from contracts.periods import get_period, period_end_ms, period_of
from contracts.registry import CONTRACTS
from contracts.retention import RetentionExpire
from contracts.row_filters import RowCondition
from contracts.subjects import SubjectsKey, subject_tag
from contracts.usage_index import COVERED_GRANTS_KEY, SubjectsIndex, SubjectsRecount
from contracts.usage_index_proofs import OpenedTags, VerifiableAccessLog, parse_tag_keys
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.vrf import VrfKey
from node.privacy.usage_index.tree import (
    finalize_index,
    get_index_summary,
    iter_pending_batches,
    prove_access_list,
    prove_subject_accesses,
    read_terms,
)
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch
from support.identifiers import resident
from support.index_store import index_batch
from support.leveldb_ledger import GRANT_TERMS, grant_request
from support.service_operations import PERSONS

UNTIL_MS = START_MS - START_MS % DAY_MS + DAY_MS

FIELDS = ("district", "id_number", "name")


class PatientRegister:
    """A ledger on which `housing` reads the dataset `patients` of `health`.

    Attributes:
        period: The period to which the methods refer. `start_next_period` advances it.
        index: The store of its usage index, once it is published.
    """

    def __init__(self) -> None:
        self.branch = Branch(
            InMemoryConsortium(("civil-affairs", "health", "housing"), voter_count=3)
        )
        self.period = period_of(self.branch.replay.view(), START_MS)
        self.index: dict[bytes, bytes] = {}
        self._time_ms: int | None = None
        self._keys: dict[bytes, VrfKey] = {}
        self._openings: dict[bytes, OpenedTags | None] = {}
        fields = tuple(Field(name, "text", name) for name in FIELDS)
        document = encode(Description("Patients", "", fields, "id_number", resident("id_number")))
        offer = DatasetOffer("patients", "personal", "conditional", True)
        self._write("health", "dataset.publish", offer, document=document)

    def _write(self, department: str, kind: str, body: Any, **options: Any) -> bytes:
        record = self.branch.consortium.record(
            department, kind, body, created_ms=self._time_ms or START_MS + 9_000, **options
        )
        self.branch.block(record, time_ms=self._time_ms)
        return record.record_id

    @property
    def end_ms(self) -> int:
        """The end of the period."""
        return period_end_ms(self.branch.replay.view(), self.period)

    def advance(self, time_ms: int) -> None:
        """Certify a block with this time, which later records have too."""
        self._time_ms = time_ms
        self.branch.block(time_ms=time_ms)
        self.branch.certify(
            self.branch.consortium.departments, clock_ms=self.branch.replay.tip.time_ms
        )

    def start_next_period(self) -> None:
        """Move on to the start of the next period, with an empty index."""
        self.advance(self.end_ms)
        self.period, self.index = self.period + 1, {}

    def add_grant(self, **terms: Any) -> bytes:
        """Add an approved grant with these terms and its tag key, and return its id."""
        request = grant_request(self.branch.consortium, "housing", "health", "patients")
        body = CONTRACTS["grant.request"].body.decode(bytes(request.header.body))
        defaults = {"description": f"purpose {len(self._keys)}", "fields": FIELDS}
        body = msgspec.structs.replace(body, **defaults | terms)
        grant_id = self._write("housing", "grant.request", body)
        key = self._keys[grant_id] = VrfKey(len(self._keys).to_bytes(32, "big"))
        self._write("health", "subjects.key", SubjectsKey(grant_id, 1, key.public_key))
        self._write("health", "grant.approve", GrantApprove(grant_id, 1))
        return grant_id

    def amend(self, grant_id: bytes, **terms: Any) -> None:
        """Request and approve a new version. `exchange` works only under the first."""
        grant = get_grant(self.branch.replay.view(), grant_id)
        assert grant is not None
        request = msgspec.structs.replace(grant.request, **terms)
        self._write("housing", "grant.amend", GrantAmend(grant_id, request))
        self._write("health", "grant.approve", GrantApprove(grant_id, grant.versions + 1))

    def add_service_grant(self) -> bytes:
        """Publish the service `persons`, and return the id of a grant on `get` and `move`."""
        offer = DatasetOffer("persons", "personal", "conditional", True)
        document = encode(PERSONS)
        self._write("health", "dataset.publish", offer, document=document)
        return self.add_grant(dataset="persons", fields=("get", "move"), modes=("call",))

    def publish_pupils(self, name: str = "pupils") -> None:
        """Publish a table with the local number `pupil`, and the resident number `parent`."""
        fields = (
            Field("pupil", "text", "pupil"),
            Field("parent", "text", "parent", about="parent"),
        )
        kinds: SubjectKinds = (("parent", "resident"), ("pupil", "local"))
        document = encode(Description(name, "", fields, "pupil", kinds))
        offer = DatasetOffer(name, "personal", "conditional", True)
        self._write("health", "dataset.publish", offer, document=document)

    def exchange(
        self,
        grant_id: bytes,
        fields_by_person: Mapping[str, Sequence[str]],
        mode: ReceiptMode = "lookup",
        *,
        opened: bool = True,
    ) -> None:
        """Record an exchange. Unless it is `opened`, the provider loses its tags."""
        key, exchange_id = self._keys[grant_id], len(self._openings).to_bytes(32, "big")
        groups = group_tags(
            {subject_tag(key, grant_id, each): names for each, names in fields_by_person.items()}
        )
        self._openings[exchange_id] = OpenedTags(exchange_id, groups) if opened else None
        root = subjects_root(self.branch.genesis.ledger_id, exchange_id, groups, count=10)
        items = (encode(Receipt(exchange_id, *3 * [bytes(32)], 10, 10_000, 10, root)),)
        line = ReceiptLine(grant_id, *GRANT_TERMS, 1, 10, 10_000, items_root(items), 1, mode)
        self._write("health", "exchange.receipts", Receipts((line,)), items=items)

    def expire(self, grant_id: bytes) -> int:
        """Expire a grant's exchanges so far, and return the time from which logs are complete."""
        view, time_ms = self.branch.replay.view(), UNTIL_MS + RETENTION_DEFAULT_MS + 94 * DAY_MS
        period = period_of(view, START_MS)
        body = RetentionExpire(grant_id, period, period_end_ms(view, period))
        record = self.branch.consortium.record(
            "housing", "retention.expire", body, created_ms=time_ms
        )
        self.branch.block(record, time_ms=time_ms)
        self.branch.certify(
            self.branch.consortium.departments, clock_ms=self.branch.replay.tip.time_ms
        )
        return body.until_ms

    def publish_index(self, until_ms: int = UNTIL_MS, *, confirmed: bool = True) -> None:
        """Extend and publish the usage index, and optionally have it recounted."""
        branch, store, sign = self.branch, self.index, self.branch.consortium.record
        view = branch.replay.view()
        period = get_period(view, "health", self.period)
        assert period is not None
        for batch in iter_pending_batches(
            branch.get, view, store.get, provider="health", period=period, until_ms=until_ms
        ):
            openings = [self._openings[each.receipt.exchange_id] for each in batch.receipts]
            index_batch(store, batch, openings)
        store.update(finalize_index(branch.get, view, store.get, "health", self.period))
        index = SubjectsIndex(self.period, until_ms, *get_index_summary(store.get))
        branch.block(sign("health", "subjects.index", index, created_ms=until_ms), time_ms=until_ms)
        if confirmed:
            recount = SubjectsRecount("health", self.period, until_ms, index.root, index.unopened)
            record = sign("housing", "subjects.recount", recount, created_ms=until_ms)
            branch.block(record, time_ms=until_ms)
        branch.certify(branch.consortium.departments, clock_ms=branch.replay.tip.time_ms)

    def build_log(
        self, *identifiers: str, until_ms: int = UNTIL_MS, without: Container[bytes] = ()
    ) -> VerifiableAccessLog:
        """Return a person's log, with proofs for all grants except those in `without`."""
        get = self.index.get
        covered = prove_access_list(get, COVERED_GRANTS_KEY)
        accesses = tuple(
            tuple(
                prove_subject_accesses(get, self._keys[grant_id], grant_id, epoch, each)
                for grant_id, epoch in parse_tag_keys(covered)
                if grant_id not in without
            )
            for each in identifiers
        )
        terms = read_terms(get, (proof for proofs in accesses for proof in proofs))
        return VerifiableAccessLog(self.period, until_ms, covered, identifiers, accesses, terms)

    def prove(self, log: VerifiableAccessLog | None) -> bytes:
        """Return the file that a person downloads. `log` is None if the provider is silent."""
        return self.prove_logs(self.period, [log] if log else [])

    def prove_logs(self, period: int | None, logs: Sequence[VerifiableAccessLog]) -> bytes:
        """Return a file that claims to cover a period or, with None, the whole history."""
        return Prover(self.branch.genesis, self.branch).access_log(period, {"health": logs})


def build_sample_register() -> PatientRegister:
    """Return an indexed ledger with a lookup and a search about ADA, and an export."""
    register = PatientRegister()
    hill = (RowCondition("district", "in", ("Hill", None)),)
    grant_id = register.add_grant(modes=("export", "lookup", "search"), row_filter=hill)
    register.exchange(grant_id, {"ADA": ("id_number", "name"), "BEN": ("district",)})
    register.exchange(grant_id, {"ADA": ("district",)}, "search")
    register.exchange(grant_id, {"BEN": ("district",)}, "search")
    register.exchange(grant_id, {}, "export", opened=False)
    register.publish_index()
    return register


def build_amended_register(**terms: Any) -> PatientRegister:
    """Build a ledger with a search and an export of one district, followed by this amendment."""
    register = PatientRegister()
    grant_id = register.add_grant(
        description="benefit fraud",
        fields=("id_number", "name"),
        modes=("export", "lookup", "search"),
        row_filter=(RowCondition("district", "=", ("Hill",)),),
    )
    register.exchange(grant_id, {"ADA": ("name",)}, "search")
    register.exchange(grant_id, {}, "export")
    register.amend(grant_id, **terms)
    register.publish_index()
    return register
