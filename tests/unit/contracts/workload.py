"""A seeded random data-sharing workload that runs on the contracts and the oracle together.

Each operation is signed by a department and added to the next block. Most are valid; some have the
wrong signer, time or version. Time advances between blocks, including nights and weekends.
"""

import random
from collections import Counter
from collections.abc import Sequence
from hashlib import sha256
from typing import Any

from msgspec.structs import replace
from support.factories import InMemoryConsortium

import contracts.emergencies as emergencies
import contracts.policies as policies
from common.cedar import ENGINE, evaluate_policy
from contracts.catalogue import DatasetOffer, DatasetWithdraw, get_dataset
from contracts.exchanges import (
    Acknowledgement,
    Acknowledgements,
    Denial,
    Denials,
    Item,
    Receipts,
    Void,
    Voids,
)
from contracts.grants import (
    GrantAccept,
    GrantAmend,
    GrantApprove,
    GrantDecision,
    GrantReply,
    GrantRequest,
    PartialApproval,
    get_grant,
    is_overdue,
)
from contracts.limits import Hours, Limits, Rate
from contracts.subjects import SubjectsKey
from ledger.codec import encode
from ledger.records import Record
from unit.contracts.harness import (
    TAG_KEY,
    Ledger,
    description,
    fake_id,
    lines_of,
    receipt,
    receipt_lines,
)
from unit.contracts.oracle import DAY_MS, HOUR_MS, Grant, Oracle
from unit.contracts.policy_oracle import random_policy, to_cedar

DEPARTMENTS, DATASETS = 46, 60
FIELDS = ("district", "insured", "person")
PURPOSES = ("dpv:ServiceProvision", "dpv:PublicBenefit", "dpv:LegalCompliance")
LEGAL_BASES = ("dpv:LegalObligation", "dpv:PublicInterest", "dpv:VitalInterest")

WEIGHTS = {
    "receipts": 60,
    "settle": 20,
    "deny": 4,
    "request": 20,
    "decide": 24,
    "amend": 3,
    "stop": 1.5,
    "resume": 3,
    "withdraw-grant": 0.5,
    "start-emergency": 2,
    "publish": 1,
    "withdraw-dataset": 0.1,
    "publish-policy": 3,
    "withdraw-policy": 0.1,
}
"""Relative frequency of each operation."""

STEADY_WEIGHTS = {
    "receipts": 80,
    "settle": 30,
    "request": 2.6,
    "decide": 4,
    "amend": 0.3,
    "stop": 0.15,
    "resume": 0.3,
    "withdraw-grant": 0.05,
    "start-emergency": 0.2,
    "publish": 0.1,
    "withdraw-dataset": 0.01,
    "publish-policy": 0.3,
    "withdraw-policy": 0.01,
}
"""Weights for long runs: few grants, with many exchanges under each."""


class Workload:
    """Feeds the same records to a ledger and an oracle.

    Attributes:
        differences: Descriptions of disagreements between the two.
        documents: Published documents by digest.
        false_decisions: IDs of automatic decisions that their policy does not support.
        unsupported: The false decisions that the ledger accepted.
        policy_verdicts: Number of policy evaluations by verdict.
        refused: Number of refused records by code.
        record_count: Number of records executed.
    """

    def __init__(self, seed: int, *, steady: bool = False) -> None:
        """Publish the datasets. `steady` selects `STEADY_WEIGHTS` and larger receipt batches."""
        self.rng = random.Random(seed)
        names = tuple(f"department-{number:02}" for number in range(DEPARTMENTS))
        self.weights = WEIGHTS | STEADY_WEIGHTS if steady else WEIGHTS
        self.batch_size_max = 6 if steady else 1
        self.names = names
        self.ledger = Ledger(InMemoryConsortium(departments=names))
        self.oracle = Oracle()
        self.queued: list[tuple[Record, str, Any, Any]] = []
        self.differences: list[str] = []
        self.documents: dict[bytes, bytes] = {}
        self.false_decisions: set[bytes] = set()
        self.unsupported: set[bytes] = set()
        self.policy_verdicts = Counter[str]()
        self.refused = Counter[str]()
        self.record_count = self.sequence = 0
        for number in range(DATASETS):
            self._publish(names[number % DEPARTMENTS])
        self.execute_block(1_000)

    # Operations.

    def add_operation(self) -> None:
        """Add a random operation to the next block."""
        choice = self.rng.choices(list(self.weights), list(self.weights.values()))[0]
        getattr(self, "_" + choice.replace("-", "_"))()

    def _send(self, by: str, kind: str, body: Any, fields: Any = None, **extra: Any) -> Record:
        if self.rng.random() < 0.06:
            by = self.rng.choice(self.names)
        record = self.ledger.sign(by, kind, body, valid_ms=DAY_MS, **extra)
        self.queued.append((record, by, body, fields))
        return record

    def _publish(self, by: str | None = None) -> None:
        by = by or self.rng.choice(self.names)
        others = [name for name in self.names if name != by]
        self.sequence += 1
        sharing = self.rng.choices(("open", "conditional", "closed"), (3, 6, 1))[0]
        approvers = sorted(self.rng.sample(others, self.rng.choice((0, 0, 1, 2))))
        onward = [
            grant_id
            for grant_id, grant in self.oracle.grants.items()
            if grant.consumer == by and grant.request.onward
        ]
        origins = sorted(onward[:1]) if self.rng.random() < 0.5 else []
        subject = self.rng.choice(("person", None))
        classification = self.rng.choice(("personal", "personal", "sensitive"))
        if subject is None:
            classification = "internal"
        offer = DatasetOffer(
            name=f"data-{self.sequence}",
            classification=classification,
            sharing=sharing,
            authoritative=True,
            co_approvers=tuple(approvers),
            derived_from=tuple(origins),
            delivery=self.rng.choice(("nodes", "nodes", "nodes", "external")),
        )
        document = description(FIELDS, subject)
        self.documents[sha256(document).digest()] = document
        record = self.ledger.sign(by, "dataset.publish", offer, document=document, valid_ms=DAY_MS)
        self.queued.append((record, by, offer, (FIELDS, subject)))

    def _withdraw_dataset(self) -> None:
        publisher, name = self.rng.choice(sorted(self.oracle.datasets))
        self._send(publisher, "dataset.withdraw", DatasetWithdraw(name, "replaced"))

    def _publish_policy(self) -> None:
        """Publish a random policy for a dataset."""
        publisher, name = self.rng.choice(sorted(self.oracle.datasets))
        rules = random_policy(self.rng, self.names, PURPOSES)
        document = to_cedar(rules).encode()
        self.documents[sha256(document).digest()] = document
        body = policies.PolicyPublish(name)
        self._send(publisher, "policy.publish", body, rules, document=document)

    def _withdraw_policy(self) -> None:
        with_policy = sorted(
            key for key, dataset in self.oracle.datasets.items() if dataset.rules is not None
        )
        publisher, name = self.rng.choice(with_policy or sorted(self.oracle.datasets))
        self._send(publisher, "policy.withdraw", policies.PolicyWithdraw(name, "it is reviewed"))

    def _decide_by_policy(self, grant_id: bytes) -> None:
        """Evaluate a request as the provider's node would, and sign the decision.

        Occasionally the decision contradicts the policy or cites a different one.
        """
        grant = self.oracle.grants[grant_id]
        assert grant.pending is not None
        request, state = grant.pending.request, self.ledger.state
        in_force = policies.get_policy(state, request.provider, request.dataset)
        if in_force is None or in_force.document is None:
            return
        offered = get_dataset(state, request.provider, request.dataset)
        assert offered is not None
        source = self.documents[in_force.document].decode()
        found = evaluate_policy(source, consumer=grant.consumer, request=request, dataset=offered)
        expected = self.oracle.policy_verdict(grant_id)
        if (found.verdict, found.policies) != expected:
            self.differences.append(f"{source}: {found}, the oracle says {expected}")
        self.policy_verdicts[found.verdict] += 1
        verdict = found.verdict
        if self.rng.random() < 0.1:
            verdict = self.rng.choice(("permit", "forbid"))
        if verdict == "steward":
            return
        document = in_force.document if self.rng.random() < 0.85 else bytes(32)
        citation = policies.PolicyReference(document, ENGINE, found.policies or ("rule-9",))
        body: Any = policies.GrantPermit(grant_id, grant.pending.version, citation)
        if verdict == "forbid":
            reason = "forbidden by policy"
            body = policies.GrantForbid(grant_id, grant.pending.version, citation, reason)
        record = self._send(request.provider, f"grant.{verdict}", body)
        if verdict != found.verdict:
            self.false_decisions.add(record.record_id)

    def _random_request(self, provider: str, name: str, **changes: Any) -> GrantRequest:
        now = self.ledger.time_ms
        pick = self.rng.choice
        start = now + pick((0, 0, 0, HOUR_MS, 2 * DAY_MS))
        limits = Limits(
            exchanges_max=pick((0, 0, 10, 100, 1_000)),
            rows_max=pick((0, 0, 20, 20_000, 200_000)),
            size_bytes_max=pick((0, 0, 0, 0, 9_000)),
            rate=pick((None, None, None, None, Rate(2, HOUR_MS), Rate(20, HOUR_MS))),
            hours=pick((*6 * (None,), Hours(480, 1_020, "+00:00"), Hours(1_200, 300, "+00:00"))),
            subjects_max=pick((0, 0, 0, 5)),
        )
        request = {
            "provider": provider,
            "dataset": name,
            "fields": tuple(sorted(self.rng.sample(FIELDS, self.rng.randint(1, 2)))),
            "purpose": pick((*5 * PURPOSES, "dpv:Curiosity")),
            "description": "",
            "legal_basis": pick(LEGAL_BASES),
            "legal_reference": "",
            "valid_from_ms": start,
            "valid_until_ms": start + pick((0, HOUR_MS, *4 * (DAY_MS, 20 * DAY_MS, 90 * DAY_MS))),
            "limits": limits,
            "onward": pick((False, False, True)),
        }
        return GrantRequest(**(request | changes))

    def _random_partial_approval(self, request: GrantRequest) -> PartialApproval | None:
        """Return None for a full approval, or a partial approval that is occasionally invalid."""
        draw = self.rng.random()
        if draw < 0.6:
            return None
        other = self._random_request(request.provider, request.dataset)
        if draw < 0.65:
            return PartialApproval(
                other.fields, other.valid_until_ms, other.limits, other.onward, request.modes
            )
        fields = tuple(sorted(self.rng.sample(request.fields, 1)))
        until_ms = request.valid_until_ms - self.rng.choice((0, 0, HOUR_MS, DAY_MS))
        limits = request.limits
        if not limits.exchanges_max or limits.exchanges_max > 5:
            limits = replace(limits, exchanges_max=5)
        return PartialApproval(fields, max(0, until_ms), limits, onward=False, modes=request.modes)

    def _request(self) -> None:
        provider, name = self.rng.choice(sorted(self.oracle.datasets))
        consumer = self.rng.choice(self.names)
        self._send(consumer, "grant.request", self._random_request(provider, name))

    def _start_emergency(self) -> None:
        provider, name = self.rng.choice(sorted(self.oracle.datasets))
        wide = self.rng.random() < 0.2
        limits = Limits(exchanges_max=0 if wide else 50)
        now = self.ledger.time_ms
        request = self._random_request(
            provider,
            name,
            limits=limits,
            onward=False,
            valid_from_ms=now,
            valid_until_ms=now + DAY_MS,
        )
        consumer = self.rng.choice(self.names)
        self._send(consumer, "emergency.start", emergencies.EmergencyStart(request, "a flood"))

    def _pick_usable_grant(self) -> tuple[bytes, Grant] | None:
        """Pick an approved, unexpired and unexhausted grant, or occasionally another one."""
        if self.rng.random() < 0.1:
            return self._pick_grant("approved")
        now = self.ledger.time_ms
        found = [
            (grant_id, grant)
            for grant_id, grant in self.oracle.grants.items()
            if grant.status == "approved"
            and now < grant.request.valid_until_ms
            and not grant.is_exhausted
        ]
        return self.rng.choice(found) if found else None

    def _pick_grant(self, *statuses: str) -> tuple[bytes, Grant] | None:
        """Pick a grant that has one of `statuses` or is "pending", or occasionally any grant."""
        found = [
            (grant_id, grant)
            for grant_id, grant in self.oracle.grants.items()
            if grant.status in statuses or ("pending" in statuses and grant.pending is not None)
        ]
        if self.rng.random() < 0.05:
            found = list(self.oracle.grants.items())
        return self.rng.choice(found) if found else None

    def _decide(self) -> None:
        chosen = self._pick_grant("pending", "requested")
        if chosen is None:
            return
        grant_id, grant = chosen
        if grant.emergency:
            self._confirm_or_review(grant_id, grant)
            return
        pending = grant.pending
        approvers = sorted(grant.approvers if pending is None else pending.approvers)
        by = self.rng.choice(approvers)
        version = grant.versions + (self.rng.random() < 0.03)
        if pending is not None and pending.stage == "information-asked":
            choice, by = self.rng.choice(("answer", "retract")), grant.consumer
        else:
            choice = self.rng.choices(
                ("approve", "accept", "ask", "refuse", "retract"), (14, 4, 2, 2, 1)
            )[0]
        if choice == "retract":
            by = grant.consumer
        if choice == "accept":
            by = grant.request.provider
        body: Any = GrantReply(grant_id, "as agreed", version)
        if choice == "accept":
            body = GrantAccept(grant_id, version)
        if choice == "approve":
            part = None if pending is None else self._random_partial_approval(pending.request)
            body = GrantApprove(grant_id, version, part)
        self._send(by, f"grant.{choice}", body)

    def _confirm_or_review(self, grant_id: bytes, grant: Grant) -> None:
        by = self.rng.choice(sorted(grant.approvers))
        if grant.confirmed_ms is not None and self.rng.random() < 0.2:
            by = self.rng.choice(self.names)
        if grant.confirmed_ms is None:
            self._send(by, "emergency.confirm", emergencies.EmergencyConfirm(grant_id))
        else:
            verdict = self.rng.choice(("justified", "justified", "unjustified"))
            body = emergencies.EmergencyReview(grant_id, verdict, "it was looked into")
            self._send(by, "emergency.review", body)

    def _amend(self) -> None:
        chosen = self._pick_grant("approved", "suspended")
        if chosen is not None:
            grant_id, grant = chosen
            request = self._random_request(grant.request.provider, grant.request.dataset)
            if self.rng.random() < 0.9:
                request = replace(
                    request,
                    purpose=grant.request.purpose,
                    legal_basis=grant.request.legal_basis,
                    valid_from_ms=self.ledger.time_ms,
                )
            self._send(grant.consumer, "grant.amend", GrantAmend(grant_id, request))

    def _stop(self) -> None:
        stopped = ("approved", "suspended") if self.rng.random() < 0.2 else ("approved",)
        chosen = self._pick_grant(*stopped)
        if chosen is not None:
            grant_id, grant = chosen
            if grant.emergency and self.rng.random() < 0.7:
                self._confirm_or_review(grant_id, grant)
                return
            by = self.rng.choice(sorted(grant.approvers))
            choice = self.rng.choice(("suspend", "suspend", "revoke"))
            self._send(by, f"grant.{choice}", GrantDecision(grant_id, "an odd pattern"))

    def _resume(self) -> None:
        chosen = self._pick_grant("suspended")
        if chosen is not None:
            grant_id, grant = chosen
            by = self.rng.choice((*grant.suspended_by, grant.request.provider))
            self._send(by, "grant.resume", GrantDecision(grant_id, "it was explained"))

    def _withdraw_grant(self) -> None:
        chosen = self._pick_grant("approved", "requested")
        if chosen is not None:
            grant_id, grant = chosen
            self._send(grant.consumer, "grant.withdraw", GrantDecision(grant_id, "done"))

    def _receipts(self) -> None:
        chosen = self._pick_usable_grant()
        if chosen is None:
            return
        grant_id, grant = chosen
        entries = []
        for _ in range(self.rng.randint(1, self.batch_size_max) + (self.rng.random() < 0.2)):
            self.sequence += 1
            entries.append(receipt(self.sequence, rows=self.rng.choice((0, 10, 20, 200))))
        stated = {
            "version": grant.version,
            "purpose": grant.request.purpose,
            "legal_basis": grant.request.legal_basis,
        }
        if self.rng.random() < 0.04:
            wrong = {"version": 9, "purpose": PURPOSES[0], "legal_basis": LEGAL_BASES[2]}
            choice = self.rng.choice(sorted(wrong))
            stated[choice] = wrong[choice]
        stated["subjects_epoch"] = grant.epoch + self._begin_epoch(grant_id, grant)
        lines = receipt_lines({grant_id: entries}, **stated)
        items = tuple(encode(each) for each in entries)
        self._send(grant.request.provider, "exchange.receipts", Receipts(lines), items=items)

    def _begin_epoch(self, grant_id: bytes, grant: Grant) -> bool:
        """Maybe record a subject tag key; return whether receipts should use the next epoch."""
        if self.rng.random() < (0.02 if grant.epoch else 0.1):
            return self.rng.random() < 0.2
        if grant.epoch and self.rng.random() < 0.95:
            return False
        epoch = grant.epoch + (1 if self.rng.random() < 0.97 else 2)
        body = SubjectsKey(grant_id, epoch, TAG_KEY if self.rng.random() < 0.99 else bytes(32))
        self._send(grant.request.provider, "subjects.key", body)
        return True

    def _settle(self) -> None:
        """Acknowledge or void receipts, occasionally more than exist."""
        chosen = self._pick_usable_grant()
        if chosen is None:
            return
        grant_id, grant = chosen
        kind = self.rng.choices(("acknowledgements", "voids"), (6, 1))[0]
        left = grant.total[0] - grant.acknowledged
        if kind == "voids":
            left = grant.total[0] - grant.voided
        if left <= 0 and self.rng.random() < 0.8:
            return
        count = max(1, min(left, self.rng.randint(1, self.batch_size_max)))
        entries: list[Item] = []
        for _ in range(count):
            self.sequence += 1
            name = fake_id("half", self.sequence)
            if kind == "acknowledgements":
                entries.append(Acknowledgement(name, name, name, name))
            else:
                entries.append(Void(name, name, 0, "the line broke"))
        by = grant.consumer if kind == "acknowledgements" else grant.request.provider
        body_type = {"acknowledgements": Acknowledgements, "voids": Voids}[kind]
        self._send_items(by, f"exchange.{kind}", body_type, grant_id, entries)

    def _deny(self) -> None:
        """Record a denial."""
        chosen = self._pick_grant("approved", "revoked", "suspended")
        if chosen is None:
            return
        grant_id, grant = chosen
        self.sequence += 1
        name = fake_id("denied", self.sequence)
        entries = [Denial(name, grant.consumer, name, "grant-expired", 1)]
        self._send_items(grant.request.provider, "exchange.denials", Denials, grant_id, entries)

    def _send_items(
        self, by: str, kind: str, body_type: Any, grant_id: bytes, entries: Sequence[Item]
    ) -> None:
        items = tuple(encode(each) for each in entries)
        self._send(by, kind, body_type(lines_of({grant_id: entries})), items=items)

    # Blocks.

    def execute_block(self, step_ms: int) -> None:
        """Execute the queued records, compare each verdict, then apply policies to new requests."""
        queued, self.queued = self.queued, []
        time_ms = self.ledger.time_ms + step_ms
        block = self.ledger.execute(*(each[0] for each in queued), time_ms=time_ms)
        refusals = {each.record_id: each.refusal for each in block.refused}
        request = []
        for record, by, body, fields in queued:
            kind = record.header.kind
            expected = self.oracle.apply(
                kind, by, body, record_id=record.record_id, time_ms=time_ms, fields=fields
            )
            refusal = refusals.get(record.record_id)
            code = None if refusal is None else refusal.code
            self.record_count += 1
            if code is None:
                if kind in ("grant.request", "grant.amend"):
                    request.append(record.record_id if kind == "grant.request" else body.grant_id)
                if record.record_id in self.false_decisions:
                    self.unsupported.add(record.record_id)
            else:
                self.refused[code] += 1
            if (code is None) != (not expected) or (code is not None and code not in expected):
                self.differences.append(f"{kind} by {by}: {code}, the oracle says {expected}")
        for grant_id in request:
            if self.oracle.grants[grant_id].pending is not None:
                self._decide_by_policy(grant_id)

    def compare(self) -> None:
        """Compare the status, counters and overdue flag of every grant."""
        now = self.ledger.tip.time_ms
        for grant_id, grant in self.oracle.grants.items():
            stored = get_grant(self.ledger.state, grant_id)
            assert stored is not None
            total = [stored.total.exchanges, stored.total.rows, stored.total.size_bytes]
            is_late = is_overdue(self.ledger.state, stored, time_ms=now)
            expected_counts = [grant.acknowledged, grant.voided, grant.denied]
            suspended_by = tuple(grant.suspended_by) if grant.status == "suspended" else ()
            late = self.oracle.is_overdue(grant, now)
            expected = (grant.status, suspended_by, grant.version, grant.total, late)
            actual = (stored.status, stored.suspended_by, stored.version, total, is_late)
            actual_counts = [stored.acknowledged, stored.voided, stored.denied]
            if (actual, actual_counts) != (expected, expected_counts):
                self.differences.append(
                    f"{grant_id.hex()[:8]}: {actual}, the oracle says {expected}"
                )
        assert len(self.oracle.grants) == len(self.ledger.grants())
