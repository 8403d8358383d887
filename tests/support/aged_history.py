"""Writes the past of an aged consortium (`support.aged_consortium`) into its nodes' stores.

The contracts execute every record, and each lookup has its own receipt and acknowledgement records.
The past differs from a real one in three ways. Expiries, indexes and recounts happen at the end of
each quarter and of the history, instead of daily. Responses never existed, so their commitments are
random. Consents are never destroyed, which the nodes make up for.
"""

import asyncio
import json
import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import replace

from contracts import exchanges
from contracts.calendars import DAY_MS
from contracts.catalogue import ACCESS_LOG_DATASET, DatasetOffer, Description, Field
from contracts.consents import ConsentGive, ConsentTerms, ConsentWithdraw
from contracts.exchanges import encode_actor
from contracts.governance import Ballot, Propose
from contracts.grants import GrantApprove, GrantDecision, GrantRequest, get_grant
from contracts.limits import Limits
from contracts.membership import AddIssuer
from contracts.periods import CLOCK_JUMP_MS_MAX
from contracts.request_signatures import RequestSignature
from contracts.retention import RetentionDestroyed, RetentionExpire
from contracts.subjects import SubjectsKey
from contracts.usage_index import encode_access_id
from contracts.usage_index_proofs import get_line_terms
from contracts.vocabularies import SUBJECT_ACCESS_TERMS
from ledger.attachments import items_root
from ledger.codec import Format, encode
from ledger.records import parse_record
from ledger.vrf import VrfKey
from node.gateway.exchange.messages import SubjectProofs
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.access_table import AccessCursor, AccessRow
from node.gateway.exchange.vault.entries import ConsumerEntry, ProviderEntry
from node.gateway.exchange.vault.journals import PendingEntry
from node.gateway.exchange.vault.progress import Progress
from node.gateway.exchange.vault.subjects import SubjectTag, TagKey
from node.privacy.access_logs import access_log
from node.privacy.consent import store
from node.privacy.consent.messages import SignedConsent, StoredConsent
from node.replication.credentials.identity import load_genesis, load_identity
from node.replication.storage.ledger_view import LedgerView
from node.replication.storage.scope_schedule import Scope
from support import id_tokens
from support.aged_indexes import build_indexes
from support.identifiers import resident
from support.offline_ledger import SETTINGS, LedgerWriter, RecordSigner, open_ledger

PROVIDER, CONSUMER, RECOUNTER = DEPARTMENTS = ("registry", id_tokens.PORTAL, "taxes")
ADA, BEN = "SYN-9001", "SYN-9002"

APPLICATION = "front-desk"
FIELDS = ("id_number", "name")
PURPOSE, LEGAL_BASIS = "dpv:RequestedServiceProvision", "dpv:LegalObligation"

VALIDITY_MS = 3_660 * DAY_MS
"""Validity of every grant, which limits a history to 40 quarters."""

ROWS, SIZE_BYTES, SUBJECTS = 10, 10_000, 10
"""The amounts of a lookup of one person, rounded up as in a receipt."""

BLOCK_RECORDS = 20
"""Number of lookups or consents that share a block, and therefore a timestamp."""


def quarter_of(time_ms: int) -> int:
    """Return the retention period of a Unix time: its calendar quarter, counted from 1970."""
    day = datetime.fromtimestamp(time_ms // 1_000, UTC)
    return (day.year - 1970) * 4 + (day.month - 1) // 3


def quarter_start_ms(period: int) -> int:
    """Return the Unix time at which a retention period starts."""
    years, quarter = divmod(period, 4)
    return int(datetime(1970 + years, 3 * quarter + 1, 1, tzinfo=UTC).timestamp()) * 1_000


def last_midnight_ms() -> int:
    """Return the Unix time at which today began in UTC."""
    return time.time_ns() // 1_000_000 // DAY_MS * DAY_MS


def format_resident(number: int) -> str:
    """Return the identifier of a resident about whom no ground truth is kept."""
    return f"SYN-{number:07}"


@dataclass(frozen=True, slots=True)
class Plan:
    """The age and size of a history.

    Attributes:
        quarters: Calendar quarters with traffic, 1 to 40. The last one contains the day before
            `end_ms`, and has as much traffic as the others however short it is.
        grants: Grants that are used in rotation, spread over the datasets.
        lookups: Lookups per quarter, each about another resident.
        consents: Consents per quarter, each by another resident. Every tenth is withdrawn.
        persons: The persons about whom the ground truth is kept. In each quarter, each is also
            looked up once per dataset, and once under the held and the deferred grant.
        retention_days: The retention of each dataset including the margin, at least 5.
        legal_hold: Adds a grant on the first dataset that is under a legal hold throughout.
        deferred_quarters: If positive, adds a grant on the first dataset whose accesses are
            disclosed after that many quarters. It is still deferred if this exceeds `quarters`.
        end_ms: The cutoff of the last index: a midnight in UTC, by default the last one.
        is_busy: Lookups share records as on a busy node, and only `persons` get real tags. That is
            several times faster to write. It needs at least `LINES_MAX` grants.
    """

    quarters: int = 4
    grants: int = 3
    lookups: int = 6
    consents: int = 0
    persons: tuple[str, ...] = (ADA, BEN)
    retention_days: tuple[int, ...] = (1_096,)
    legal_hold: bool = False
    deferred_quarters: int = 0
    end_ms: int = field(default_factory=last_midnight_ms)
    is_busy: bool = False

    @property
    def periods(self) -> range:
        """The retention periods with traffic."""
        last = quarter_of(self.end_ms - 1)
        return range(last - self.quarters + 1, last + 1)

    @property
    def start_ms(self) -> int:
        """The Unix time of the genesis."""
        return quarter_start_ms(self.periods[0])

    @property
    def retentions_ms(self) -> dict[str, int]:
        """The retention of each dataset, by name.

        With the margin, it is a millisecond short of whole days. Periods thus fall due just before
        an index, and there is no date on which starting the nodes changes the ground truth.
        """
        numbered = enumerate(self.retention_days)
        return {
            f"residents-{number}": days * DAY_MS - CLOCK_JUMP_MS_MAX - 1
            for number, days in numbered
        }


class Access(NamedTuple):
    """A lookup of one person. `time_ms` is the Unix time of its receipt's block."""

    time_ms: int
    grant_id: bytes
    exchange_id: bytes
    case: str

    @property
    def scope(self) -> Scope:
        """The grant and period with which the access expires."""
        return Scope(self.grant_id, quarter_of(self.time_ms))


class _RandomTagKey(TagKey):
    """Makes up tags and proofs of the right size."""

    def compute_tag(self, identifier: str, *, proof: bool) -> SubjectTag:
        return SubjectTag(os.urandom(32), os.urandom(80))


class _Lookup(NamedTuple):
    person: str
    key: TagKey
    served: ProviderEntry
    requested: ConsumerEntry
    receipt: exchanges.Receipt


class GivenConsent(NamedTuple):
    """A consent to `History.consent_grant`."""

    consent_id: bytes
    person: str
    is_withdrawn: bool


@dataclass(slots=True)
class History:
    """The ground truth: what was written, kept without reading the ledger, a vault or an index.

    Attributes:
        grants: Ids of the grants in rotation.
        held_grant, deferred_grant: Ids, or empty unless the plan has such a grant.
        holds: Ids of all grants under a legal hold.
        requests: The terms of every grant, by id.
        accesses: All lookups of the plan's persons, including expired and undisclosed ones.
        tag_keys: The newest tag key of each grant that was used.
        retained: The unexpired scopes that have lookups.
        lookups: Total number of lookups.
        lines: Number of receipt lines, by grant id.
        indexed_until_ms: Cutoff of the last index.
        time_ms: Unix time of the last block.
    """

    plan: Plan
    grants: list[bytes] = field(default_factory=list)
    held_grant: bytes = b""
    deferred_grant: bytes = b""
    consent_grant: bytes = b""
    holds: set[bytes] = field(default_factory=set)
    requests: dict[bytes, GrantRequest] = field(default_factory=dict)
    accesses: dict[str, list[Access]] = field(default_factory=dict)
    consents: list[GivenConsent] = field(default_factory=list)
    tag_keys: dict[bytes, TagKey] = field(default_factory=dict)
    retained: set[Scope] = field(default_factory=set)
    lookups: int = 0
    lines: Counter[bytes] = field(default_factory=Counter)
    indexed_until_ms: int = 0
    time_ms: int = 0

    def list_visible_accesses(self, person: str) -> list[Access]:
        """Return what a person's access log must show as of the last index, oldest first."""
        visible = []
        for access in self.accesses[person]:
            is_indexed = access.time_ms < self.indexed_until_ms
            is_disclosed = self._get_disclosure_ms(access.grant_id) <= self.indexed_until_ms
            if is_indexed and is_disclosed and access.scope in self.retained:
                visible.append(access)
        return sorted(visible)

    def is_due(self, scope: Scope) -> bool:
        """Return True if a scope may expire at `time_ms`."""
        request = self.requests[scope.owner]
        since_ms = max(quarter_start_ms(scope.period + 1), self._get_disclosure_ms(scope.owner))
        due_ms = since_ms + self.plan.retentions_ms[request.dataset] + CLOCK_JUMP_MS_MAX
        return due_ms <= self.time_ms and scope.owner not in self.holds

    def _get_disclosure_ms(self, grant_id: bytes) -> int:
        until_ms = self.requests[grant_id].deferred_until_ms
        return until_ms + CLOCK_JUMP_MS_MAX if until_ms else 0


@contextmanager
def open_history(directory: Path, history: History) -> Iterator[HistoryWriter]:
    """Open the stores of nodes that have never run, to write or continue their history."""
    folders = {name: directory / name for name in DEPARTMENTS}
    with ExitStack() as stack:
        ledger = stack.enter_context(open_ledger(list(folders.values())))
        vaults = {
            name: stack.enter_context(open_node_vault(folders[name]))
            for name in (PROVIDER, CONSUMER)
        }
        runner = stack.enter_context(asyncio.Runner())
        yield HistoryWriter(history, folders, ledger, vaults, runner)


def open_node_vault(folder: Path) -> closing[Vault]:
    """Open the vault of the stopped node in `folder`."""
    (folder / "spool").mkdir(mode=0o700, exist_ok=True)
    return closing(Vault(folder / "spool" / "vault", load_identity(folder / "keys")))


class HistoryWriter:
    """Does what the nodes would have done, in chronological order. Times are Unix times.

    Attributes:
        fills_access_table: Clear it to leave further receipts for the provider's node to add to its
            `AccessTable`.
    """

    def __init__(
        self,
        history: History,
        folders: Mapping[str, Path],
        ledger: LedgerWriter,
        vaults: Mapping[str, Vault],
        runner: asyncio.Runner,
    ) -> None:
        self.fills_access_table = True
        self._history = history
        self._plan = history.plan
        self._folders = folders
        self._ledger = ledger
        self._vaults = vaults
        self._runner = runner
        self._ledger_id = load_genesis(folders[PROVIDER] / "genesis.json").ledger_id
        self._signer = RecordSigner(self._ledger_id, folders)
        self._records: list[bytes] = []
        self._access_rows: list[tuple[Scope, bytes, AccessRow]] = []
        self._vault_writes: list[Callable[[], Awaitable[None]]] = []

    def write_plan(self) -> None:
        """Write the whole history of the plan."""
        plan, history = self._plan, self._history
        history.time_ms = plan.start_ms
        self._add_portal()
        self._add_datasets_and_grants()
        self._commit()
        grant_ids = history.grants[: len(plan.retention_days)]
        grant_ids += filter(None, (history.held_grant, history.deferred_grant))
        for period in plan.periods:
            until_ms = min(quarter_start_ms(period + 1), plan.end_ms)
            self.add_consents(plan.consents)
            self.add_traffic(plan.lookups, until_ms=until_ms)
            for person in plan.persons:
                self.add_lookups([(grant_id, person) for grant_id in grant_ids])
            self.close_day(until_ms)

    def add_traffic(self, count: int, *, until_ms: int, per_block: int = BLOCK_RECORDS) -> None:
        """Spread lookups of further residents evenly between the last block and `until_ms`."""
        history = self._history
        numbers = range(history.lookups, history.lookups + count)
        offsets = range(0, count, per_block)
        step_ms = (until_ms - history.time_ms) // (len(offsets) + 1)
        for offset in offsets:
            history.time_ms += step_ms
            lookups = [
                (history.grants[number % len(history.grants)], format_resident(number))
                for number in numbers[offset : offset + per_block]
            ]
            self.add_lookups(lookups)

    def add_lookups(self, lookups: Sequence[tuple[bytes, str]]) -> None:
        """Add a block of receipts for (grant id, person) pairs, and one of acknowledgements."""
        for grant_id, _ in lookups:
            self._renew_tag_key(grant_id)
        self._commit()
        size = exchanges.LINES_MAX if self._plan.is_busy else 1
        records = [
            [self._build_lookup(*lookup) for lookup in sorted(lookups[start : start + size])]
            for start in range(0, len(lookups), size)
        ]
        record_ids = [self._add_receipts(record) for record in records]
        self._commit()
        self._write_access_rows()
        for record, record_id in zip(records, record_ids, strict=True):
            self._add_acknowledgements(record, record_id)
        self._commit()

    def add_consents(self, count: int) -> None:
        """Add consents of further residents, to the ledger and to both vaults."""
        consents = self._history.consents
        for number in range(len(consents), len(consents) + count):
            consent = GivenConsent(os.urandom(32), format_resident(number), number % 10 == 1)
            consents.append(consent)
            self._give_consent(consent)
            if consent.is_withdrawn:
                self._add_record(CONSUMER, "consent.withdraw", ConsentWithdraw(consent.consent_id))
            if len(self._records) >= BLOCK_RECORDS:
                self._commit()
        self._commit()
        for name in (PROVIDER, CONSUMER):  # a running node would have seen each one
            self._vaults[name].progress.put(b"consent" + self._ledger_id, Progress(len(consents)))

    def add_hold(self, grant_id: bytes) -> None:
        """Place a grant under a legal hold."""
        self._history.holds.add(grant_id)
        self._add_record(PROVIDER, "retention.hold", GrantDecision(grant_id, "a lawsuit"))
        self._commit()

    def expire(self, time_ms: int) -> list[Scope]:
        """Record the expiry of the scopes that are due, and return them. Destroys nothing."""
        history = self._history
        history.time_ms = time_ms
        expired = sorted(filter(history.is_due, history.retained))
        for scope in expired:
            body = RetentionExpire(scope.owner, scope.period, quarter_start_ms(scope.period + 1))
            self._add_record(PROVIDER, "retention.expire", body)
        self._commit()
        history.retained.difference_update(expired)
        return expired

    def publish_indexes(self, midnight_ms: int) -> None:
        """Build, publish and recount the indexes that are due at a midnight."""
        self._history.time_ms = self._history.indexed_until_ms = midnight_ms
        for index, recount in build_indexes(
            self._ledger.store,
            self._vaults[PROVIDER],
            provider=self._folders[PROVIDER],
            recounter=self._folders[RECOUNTER],
            until_ms=midnight_ms,
        ):
            self._add_record(PROVIDER, "subjects.index", index)
            self._commit()
            self._add_record(RECOUNTER, "subjects.recount", recount)
            self._commit()

    def close_day(self, midnight_ms: int) -> None:
        """Expire what is due, publish and recount the indexes, and destroy what has expired."""
        expired = self.expire(midnight_ms - 1)
        self.publish_indexes(midnight_ms)
        if not expired:
            return
        for vault in self._vaults.values():
            for scope in expired:
                vault.scopes.destroy(scope)
        for name, folder in self._folders.items():
            node_id = load_identity(folder / "keys").node_id
            self._add_record(name, "retention.destroyed", RetentionDestroyed(node_id, midnight_ms))
        self._commit()

    def _add_portal(self) -> None:
        proposal = Propose(AddIssuer(id_tokens.PORTAL, id_tokens.issuer()), "for My data")
        proposal_id = self._add_record(PROVIDER, "consortium.propose", proposal)
        self._add_record(CONSUMER, "consortium.ballot", Ballot(proposal_id, True))
        self._publish_dataset(ACCESS_LOG_DATASET, access_log.DESCRIPTION)
        purpose, legal_basis = SUBJECT_ACCESS_TERMS
        self._add_grant(
            ACCESS_LOG_DATASET,
            fields=tuple(sorted(each.name for each in access_log.DESCRIPTION.fields)),
            purpose=purpose,
            description="",
            legal_basis=legal_basis,
            legal_reference="",
            disclosure="folded",
            applications=(),
        )

    def _add_datasets_and_grants(self) -> None:
        plan, history = self._plan, self._history
        fields = tuple(Field(name, "text", name) for name in FIELDS)
        description = Description("Residents", "", fields, "id_number", resident("id_number"))
        for name, retention_ms in plan.retentions_ms.items():
            self._publish_dataset(name, description, retention_ms=retention_ms)
        datasets = list(plan.retentions_ms)
        history.grants = [self._add_grant(name) for name in islice(cycle(datasets), plan.grants)]
        history.consent_grant = self._add_grant(datasets[0], legal_basis="dpv:Consent")
        if plan.legal_hold:
            history.held_grant = self._add_grant(datasets[0])
            self.add_hold(history.held_grant)
        if plan.deferred_quarters:
            until_ms = quarter_start_ms(plan.periods[0] + plan.deferred_quarters)
            history.deferred_grant = self._add_grant(
                datasets[0], disclosure="deferred", deferred_until_ms=until_ms - CLOCK_JUMP_MS_MAX
            )

    def _publish_dataset(self, name: str, description: Description, **terms: Any) -> None:
        offer = DatasetOffer(name, "personal", "conditional", True, **terms)
        self._add_record(PROVIDER, "dataset.publish", offer, document=encode(description))

    def _add_grant(self, dataset: str, **terms: Any) -> bytes:
        request = GrantRequest(
            provider=PROVIDER,
            dataset=dataset,
            fields=FIELDS,
            purpose=PURPOSE,
            description=f"public service {len(self._history.requests)}",
            legal_basis=LEGAL_BASIS,
            legal_reference="Registration Act, section 4",
            valid_from_ms=self._plan.start_ms,
            valid_until_ms=self._plan.start_ms + VALIDITY_MS,
            limits=Limits(),
            onward=False,
            applications=(APPLICATION,),
        )
        request = replace(request, **terms)
        grant_id = self._add_record(CONSUMER, "grant.request", request)
        self._add_record(PROVIDER, "grant.approve", GrantApprove(grant_id, 1))
        self._history.requests[grant_id] = request
        return grant_id

    def _renew_tag_key(self, grant_id: bytes) -> None:
        """Give a grant a tag key for the current period, unless it has one."""
        history = self._history
        period = quarter_of(history.time_ms)
        previous = history.tag_keys.get(grant_id)
        if previous is not None and previous.period == period:
            return
        seed = os.urandom(32)
        epoch = 1 if previous is None else previous.epoch + 1
        key = history.tag_keys[grant_id] = TagKey(grant_id, epoch, VrfKey(seed), period)
        history.retained.add(key.scope)
        public_key = key.prover.public_key
        self._queue(self._vaults[PROVIDER].subjects.put_tag_key, public_key, seed, scope=key.scope)
        self._add_record(PROVIDER, "subjects.key", SubjectsKey(grant_id, epoch, public_key, period))

    def _build_lookup(self, grant_id: bytes, person: str) -> _Lookup:
        self._history.lookups += 1
        key = self._history.tag_keys[grant_id]
        if self._plan.is_busy and person not in self._plan.persons:
            key = _RandomTagKey(key.grant_id, key.epoch, key.prover, key.period)
            person = person.replace("SYN", "OLD")  # no real lookup may find the random proof
        served, requested = self._build_entries(key, person)
        return _Lookup(person, key, served, requested, self._build_receipt(served, requested))

    def _add_receipts(self, lookups: Sequence[_Lookup]) -> bytes:
        """Add the record and vault entries of lookups under distinct grants. Returns its id."""
        history = self._history
        items = [encode(lookup.receipt) for lookup in lookups]
        terms = (1, PURPOSE, LEGAL_BASIS, 1, ROWS, SIZE_BYTES)
        lines = tuple(
            exchanges.ReceiptLine(lookup.key.grant_id, *terms, items_root([item]), lookup.key.epoch)
            for lookup, item in zip(lookups, items, strict=True)
        )
        body = exchanges.Receipts(lines)
        record_id = self._add_record(PROVIDER, "exchange.receipts", body, *items)
        pending = []
        for number, (person, key, served, requested, receipt) in enumerate(lookups):
            grant_id, exchange_id = key.grant_id, receipt.exchange_id
            requested.receipt_record = record_id
            pending.append(PendingEntry(exchange_id, None, served, key.period, history.time_ms))
            self._queue(
                self._vaults[CONSUMER].entries.put, exchange_id, requested, period=key.period
            )
            access_id = encode_access_id(record_id, number)
            access_terms = get_line_terms(lines[number], FIELDS)
            row = AccessRow(history.lines[grant_id], access_id, history.time_ms, access_terms)
            self._access_rows.append((key.scope, served.subjects[0].tags[0], row))
            history.lines[grant_id] += 1
            if person in self._plan.persons:
                access = Access(history.time_ms, grant_id, exchange_id, requested.case)
                history.accesses.setdefault(person, []).append(access)
        self._queue(self._vaults[PROVIDER].exchange_journal.begin, pending)
        return record_id

    def _add_acknowledgements(self, lookups: Sequence[_Lookup], record_id: bytes) -> None:
        items, lines = [], []
        for lookup in lookups:
            receipt = lookup.receipt
            fields = (receipt.exchange_id, record_id, receipt.request, receipt.response)
            items.append(encode(exchanges.Acknowledgement(*fields)))
            lines.append(exchanges.SummaryLine(lookup.key.grant_id, 1, items_root(items[-1:])))
        body = exchanges.Acknowledgements(tuple(lines))
        self._add_record(CONSUMER, "exchange.acknowledgements", body, *items)

    def _write_access_rows(self) -> None:
        rows, self._access_rows = self._access_rows, []
        if not self.fills_access_table:
            return
        cursors = {}
        for scope, _, row in rows:
            position = (row.line + 1, 0)
            cursors[scope.owner] = AccessCursor(position, position)
        period = quarter_of(self._history.time_ms)
        self._vaults[PROVIDER].get_access_table(self._ledger_id, period).append(rows, cursors)

    def _build_entries(self, key: TagKey, person: str) -> tuple[ProviderEntry, ConsumerEntry]:
        [tag] = self._vaults[PROVIDER].subjects.tag(key, [person], proofs=True)
        shared: dict[str, Any] = {
            "grant_id": key.grant_id,
            "query": json.dumps({"where": {"id_number": person}}).encode(),
            "fields": FIELDS,
            "application": APPLICATION,
            "request_blinding": os.urandom(32),
            "response_blinding": os.urandom(32),
        }
        subjects = exchanges.group_tags({tag.tag: FIELDS})
        blinding = os.urandom(32)
        # Only its size matters.
        signature = RequestSignature(2**40, os.urandom(32), bytes(32), os.urandom(64))
        served = ProviderEntry(
            subjects=subjects,
            subjects_blinding=blinding,
            subjects_epoch=key.epoch,
            request_signature=signature,
            **shared,
        )
        requested = ConsumerEntry(
            case=f"case-{self._history.lookups}",
            case_blinding=os.urandom(32),
            app=APPLICATION,
            official="",
            actor_blinding=os.urandom(32),
            subjects=SubjectProofs(tag.proof, blinding),
            **shared,
        )
        return served, requested

    def _build_receipt(self, served: ProviderEntry, requested: ConsumerEntry) -> exchanges.Receipt:
        def commit(role: exchanges.Role, blinding: bytes, content: bytes) -> bytes:
            return exchanges.commitment(
                self._ledger_id, role=role, blinding=blinding, content=content
            )

        return exchanges.Receipt(
            exchange_id=os.urandom(32),
            request=commit("request", served.request_blinding, encode((FIELDS, served.query))),
            response=os.urandom(32),
            case=commit("case", requested.case_blinding, requested.case.encode()),
            rows=ROWS,
            size_bytes=SIZE_BYTES,
            subjects=SUBJECTS,
            subjects_root=exchanges.subjects_root(
                self._ledger_id, served.subjects_blinding, served.subjects, count=SUBJECTS
            ),
            actor=commit(
                "actor", requested.actor_blinding, encode_actor("application", APPLICATION)
            ),
            application=APPLICATION,
        )

    def _give_consent(self, consent: GivenConsent) -> None:
        consent_id, person, _ = consent
        grant = get_grant(LedgerView(self._ledger.store), self._history.consent_grant)
        assert grant is not None
        now_ms, until_ms = self._history.time_ms, grant.request.valid_until_ms
        terms = ConsentTerms(
            consent_id=consent_id,
            grant_id=grant.grant_id,
            grant_version=grant.version,
            fields=FIELDS,
            purpose=PURPOSE,
            description=grant.request.description,
            valid_until_ms=until_ms,
            blinding=os.urandom(32),
        )
        digest = terms.commit(self._ledger_id)
        now_s = now_ms // 1_000
        id_token = id_tokens.token(
            person, nonce=digest.hex(), iat=now_s, auth_time=now_s, exp=now_s + 300
        )
        issuer_key = json.dumps(id_tokens.KEYS["ES256"].as_dict(private=False)).encode()
        signed = SignedConsent(CONSUMER, id_token, terms)
        stored = StoredConsent(
            signed, issuer_key, (person,), False, until_ms, now_ms, registration=1
        )
        index_values = {
            PROVIDER: store.index_by_grant(grant, person),
            CONSUMER: store.index_by_person(person),
        }
        for name, value in index_values.items():
            self._queue(
                self._vaults[name].documents.put,
                store.DOCUMENT_KIND,
                consent_id,
                encode(stored),
                scope=Scope(consent_id, 0),
                index=[value],
            )
        self._add_record(
            CONSUMER,
            "consent.give",
            ConsentGive(consent_id, grant.grant_id, digest, registration=1),
        )

    def _add_record(
        self, author: str, kind: str, body: Format, *items: bytes, document: bytes | None = None
    ) -> bytes:
        """Sign a record for the next block, and return its id."""
        if len(self._records) == SETTINGS.block_records_max:
            self._commit()
        now_ms = self._history.time_ms
        raw = self._signer.record(author, kind, body, items, document=document, now_ms=now_ms)
        self._records.append(raw)
        return parse_record(raw).record_id

    def _queue(self, write: Callable[..., Awaitable[None]], *args: Any, **kwargs: Any) -> None:
        """Queue a call of a vault's method, so that the writes of one block share a sync."""
        self._vault_writes.append(partial(write, *args, **kwargs))

    def _commit(self) -> None:
        """Perform the queued vault writes, and append the signed records as a block."""

        async def write_vaults() -> None:
            await asyncio.gather(*(write() for write in self._vault_writes))

        self._runner.run(write_vaults())
        self._vault_writes.clear()
        if self._records:
            self._ledger.append(self._history.time_ms, self._records)
            self._records.clear()
