"""A naive reference model of the data-sharing rules, written from the documentation.

It shares only the body formats with the contracts. `Oracle.apply` returns the set of *all* reasons
to refuse a record. If the set is empty, the record must be accepted and the oracle applies it.
Working days are Monday to Friday in UTC, counted one at a time with `datetime`.
"""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Any

from msgspec.structs import replace

from unit.contracts.policy_oracle import PolicyInput, Rules, evaluate, to_cedar

PURPOSES = {"dpv:ServiceProvision", "dpv:PublicBenefit", "dpv:LegalCompliance"}
"""The subset of the vocabulary that the workload uses."""
LEGAL_BASES = {"dpv:LegalObligation", "dpv:PublicInterest", "dpv:VitalInterest"}

VALIDITY_MAX_MS = 5 * 366 * 86_400_000
HOUR_MS = 3_600_000
SKEW_MS = 5_000
DAY_MS = 86_400_000

ACCEPT_DAYS = {"open": 1, "conditional": 3, "closed": 5}
DECIDE_DAYS = {"open": 1, "conditional": 10, "closed": 20}


@dataclass
class Dataset:
    """The oracle's view of a dataset."""

    fields: set[str]
    subject: str | None
    sharing: str
    approvers: set[str]
    origins: list[bytes]
    delivery: str
    classification: str
    withdrawn: bool = False
    rules: Rules | None = None
    document: bytes | None = None


@dataclass
class PendingVersion:
    """A grant version that awaits a decision."""

    version: int
    request: Any
    sharing: str
    approvers: set[str]
    clock_ms: int
    requested_ms: int
    stage: str = "received"
    approved: set[str] = field(default_factory=set)
    allowed: Any = None


@dataclass
class Grant:
    """The oracle's view of a grant."""

    consumer: str
    request: Any
    approvers: set[str]
    requested_ms: int
    status: str = "requested"
    version: int = 1
    versions: int = 1
    pending: PendingVersion | None = None
    suspended_by: list[str] = field(default_factory=list)
    emergency: bool = False
    confirmed_ms: int | None = None
    stopped_ms: int | None = None
    reviewed: bool = False
    total: list[int] = field(default_factory=lambda: [0, 0, 0])
    before: list[int] = field(default_factory=lambda: [0, 0, 0])
    windows: dict[tuple[int, int], int] = field(default_factory=dict)
    acknowledged: int = 0
    voided: int = 0
    denied: int = 0
    epoch: int = 0

    @property
    def end_ms(self) -> int:
        """When the grant expires, unless it was revoked or withdrawn earlier."""
        until_ms: int = self.request.valid_until_ms
        return min(until_ms, self.stopped_ms or until_ms)

    @property
    def parties(self) -> tuple[str, str, str]:
        """The consumer, the provider and the dataset."""
        return self.consumer, self.request.provider, self.request.dataset

    @property
    def is_exhausted(self) -> bool:
        """Whether the limit on exchanges has been reached."""
        return bool(0 < self.request.limits.exchanges_max <= self.total[0] - self.before[0])


def _least(total: int, count: int, smallest: int) -> int:
    """Return the lower bound on a true amount whose `count` rounded parts add up to `total`."""
    steps = [digit * 10**power for power in range(1, 10) for digit in (1, 2, 5)]
    below_mean = [step + 1 for step in steps if smallest <= step < total / count]
    return max(0, (total - count * smallest) * 2 // 5, *below_mean)


def _minutes(hours: Any) -> set[int]:
    """Return the UTC minutes of the day that `hours` covers."""
    if hours is None:
        return set(range(1_440))
    first, stop = hours.from_minute, hours.until_minute
    return {each % 1_440 for each in range(first, stop if first < stop else stop + 1_440)}


def _check_partial_approval(request: Any, part: Any, subject: str | None) -> set[str]:
    """Return the reasons to refuse a partial approval, regardless of other approvals."""
    codes, requested, approved = set(), request.limits, part.limits
    if subject is None and approved.subjects_max:
        codes.add("invalid-limits")
    amounts = ("exchanges_max", "rows_max", "size_bytes_max", "subjects_max")
    wider = [
        getattr(requested, name) and not 0 < getattr(approved, name) <= getattr(requested, name)
        for name in amounts
    ]
    if (
        not set(part.fields) <= set(request.fields)
        or part.valid_until_ms > request.valid_until_ms
        or (part.onward and not request.onward)
        or any(wider)
        or (
            requested.rate
            and (not approved.rate or approved.rate.exchanges > requested.rate.exchanges)
        )
        or not _minutes(approved.hours) <= _minutes(requested.hours)
    ):
        codes.add("exceeds-request")
    return codes


def _intersect(allowed: Any, part: Any) -> Any:
    """Return the intersection of two approvals, or None if it is empty.

    The workload's hours are always either equal or disjoint.
    """
    one, other = allowed.limits, part.limits
    fields = tuple(sorted(set(allowed.fields) & set(part.fields)))
    if not fields or not _minutes(one.hours) & _minutes(other.hours):
        return None
    least = {
        name: min((each for each in (getattr(one, name), getattr(other, name)) if each), default=0)
        for name in ("exchanges_max", "rows_max", "size_bytes_max", "subjects_max")
    }
    rates = sorted((each for each in (one.rate, other.rate) if each), key=lambda x: x.exchanges)
    limits = replace(
        one,
        **least,
        rate=rates[0] if rates else None,
        hours=one.hours or other.hours,
    )
    until_ms = min(allowed.valid_until_ms, part.valid_until_ms)
    onward = allowed.onward and part.onward
    return replace(allowed, fields=fields, valid_until_ms=until_ms, limits=limits, onward=onward)


class Oracle:
    """The state of all datasets, policies and grants."""

    def __init__(self) -> None:
        self.datasets: dict[tuple[str, str], Dataset] = {}
        self.grants: dict[bytes, Grant] = {}
        self.had_policy: set[tuple[str, str]] = set()
        self.revoked: set[tuple[str, str, str]] = set()
        self.pause_changed_ms: dict[tuple[str, str, str], int] = {}

    def apply(
        self, kind: str, by: str, body: Any, *, record_id: bytes, time_ms: int, fields: Any = None
    ) -> set[str]:
        """Return all reasons to refuse a record, and apply it if there are none.

        Args:
            fields: The field names and subject field of a dataset, or the rules of a policy.
        """
        name = "_" + kind.replace(".", "_")
        codes: set[str]
        if kind == "dataset.publish":
            codes = self._publish(by, body, fields, time_ms)
        elif kind == "policy.publish":
            codes = self._publish_policy(by, body, fields)
            if not codes:
                self.had_policy.add((by, body.dataset))
        elif kind in ("grant.request", "emergency.start"):
            codes = self._request(kind, by, body, record_id, time_ms)
        elif kind == "exchange.receipts":
            codes = self._receipts(by, body, time_ms)
        else:
            codes = getattr(self, name)(by, body, time_ms)
        return codes

    # Datasets.

    def _publish(self, by: str, body: Any, fields: Any, time_ms: int) -> set[str]:
        codes = set()
        if (by, body.name) in self.datasets:
            codes.add("dataset-exists")
        for origin in body.derived_from:
            grant = self.grants.get(origin)
            if grant is None:
                codes.add("unknown-grant")
            else:
                if grant.consumer != by:
                    codes.add("not-the-consumer")
                codes |= self._check_grant_valid(grant, time_ms)
                if not grant.request.onward:
                    codes.add("onward-not-allowed")
        if not codes:
            names, subject = fields
            approvers = set(body.co_approvers)
            origins = list(body.derived_from)
            self.datasets[by, body.name] = Dataset(
                fields=set(names),
                subject=subject,
                sharing=body.sharing,
                approvers=approvers,
                origins=origins,
                delivery=body.delivery,
                classification=body.classification,
            )
        return codes

    def _dataset_withdraw(self, by: str, body: Any, time_ms: int) -> set[str]:
        dataset = self.datasets.get((by, body.name))
        if dataset is None:
            return {"unknown-dataset"}
        if dataset.withdrawn:
            return {"dataset-withdrawn"}
        dataset.withdrawn = True
        return set()

    # Policies.

    def _publish_policy(self, by: str, body: Any, rules: Rules) -> set[str]:
        dataset = self.datasets.get((by, body.dataset))
        if dataset is None:
            return {"unknown-dataset"}
        if dataset.withdrawn:
            return {"dataset-withdrawn"}
        dataset.rules, dataset.document = rules, sha256(to_cedar(rules).encode()).digest()
        return set()

    def _policy_withdraw(self, by: str, body: Any, time_ms: int) -> set[str]:
        dataset = self.datasets.get((by, body.dataset))
        if dataset is None or dataset.rules is None:
            return {"policy-mismatch"}
        dataset.rules = dataset.document = None
        return set()

    def policy_verdict(self, grant_id: bytes) -> tuple[str, tuple[str, ...]]:
        """Return the active policy's verdict and matching rules for a grant's pending version."""
        grant = self.grants[grant_id]
        assert grant.pending is not None
        request = grant.pending.request
        dataset = self.datasets[request.provider, request.dataset]
        if dataset.rules is None:
            return "steward", ()
        return evaluate(
            dataset.rules,
            PolicyInput(grant.consumer, request, dataset.classification, dataset.sharing),
        )

    def _check_citation(self, by: str, body: Any) -> set[str]:
        grant = self.grants.get(body.grant_id)
        if grant is None:
            return {"unknown-grant"}
        codes = set()
        if by != grant.request.provider:
            codes.add("not-the-provider")
        if (
            self.datasets[grant.request.provider, grant.request.dataset].document
            != body.citation.document
        ):
            codes.add("policy-mismatch")
        return codes

    def _grant_permit(self, by: str, body: Any, time_ms: int) -> set[str]:
        if codes := self._check_citation(by, body):
            return codes
        grant = self.grants[body.grant_id]
        is_suspended = any(
            each.parties == grant.parties and each.status == "suspended"
            for each in self.grants.values()
        )
        if grant.pending is not None and (
            is_suspended or grant.parties in self.revoked or self._predates_pause(grant)
        ):
            return {"steward-required"}
        return self._grant_approve(by, body, time_ms)

    def _predates_pause(self, grant: Grant) -> bool:
        assert grant.pending is not None
        return grant.pending.requested_ms <= self.pause_changed_ms.get(grant.parties, 0)

    def _object(self, grant: Grant, time_ms: int) -> None:
        self.revoked.add(grant.parties)
        self.pause_changed_ms[grant.parties] = time_ms

    def _grant_forbid(self, by: str, body: Any, time_ms: int) -> set[str]:
        return self._check_citation(by, body) or self._grant_refuse(by, body, time_ms)

    # Grants.

    def _check_terms(self, by: str, request: Any, time_ms: int) -> set[str]:
        dataset = self.datasets.get((request.provider, request.dataset))
        if dataset is None:
            return {"unknown-dataset"}
        span = request.valid_until_ms - request.valid_from_ms
        limits = request.limits
        broken = {
            "dataset-withdrawn": dataset.withdrawn,
            "own-dataset": request.provider == by,
            "self-approval": by in dataset.approvers,
            "unknown-field": not set(request.fields) <= dataset.fields,
            "unknown-purpose": request.purpose not in PURPOSES,
            "unknown-legal-basis": request.legal_basis not in LEGAL_BASES,
            "invalid-limits": dataset.subject is None and bool(limits.subjects_max),
            "invalid-validity": span <= 0
            or span > VALIDITY_MAX_MS
            or request.valid_until_ms <= time_ms,
        }
        return {code for code, applies in broken.items() if applies}

    def _request(self, kind: str, by: str, body: Any, record_id: bytes, time_ms: int) -> set[str]:
        emergency = kind == "emergency.start"
        request = body.request if emergency else body
        codes = self._check_terms(by, request, time_ms)
        dataset = self.datasets.get((request.provider, request.dataset))
        if dataset is not None and dataset.sharing == "closed":
            codes.add("not-shared")
        if emergency:
            if any(self._is_review_overdue(each, time_ms) for each in self._unreviewed(by)):
                codes.add("review-missing")
            narrow = (
                len(request.fields) <= 8
                and 0 < request.limits.exchanges_max <= 1_000
                and (request.modes == ("lookup",) or dataset is None or dataset.subject is None)
                and not request.onward
                and request.valid_until_ms <= time_ms + 3 * DAY_MS
            )
            if not narrow:
                codes.add("emergency-too-broad")
        if not codes:
            assert dataset is not None
            grant = Grant(by, request, {request.provider} | dataset.approvers, time_ms)
            grant.emergency = emergency
            if not emergency:
                grant.pending = self._new_pending(request, dataset, 1, time_ms)
            self.grants[record_id] = grant
        return codes

    @staticmethod
    def _new_pending(request: Any, dataset: Dataset, version: int, time_ms: int) -> PendingVersion:
        approvers = {request.provider} | dataset.approvers
        return PendingVersion(
            version, request, dataset.sharing, approvers, clock_ms=time_ms, requested_ms=time_ms
        )

    def _grant_amend(self, by: str, body: Any, time_ms: int) -> set[str]:
        grant = self.grants.get(body.grant_id)
        if grant is None:
            return {"unknown-grant"}
        request = body.request
        codes = self._check_terms(by, request, time_ms)
        if grant.consumer != by:
            codes.add("not-the-consumer")
        if (request.provider, request.dataset) != (grant.request.provider, grant.request.dataset):
            codes.add("dataset-mismatch")
        if request.purpose != grant.request.purpose:
            codes.add("purpose-mismatch")
        if request.legal_basis != grant.request.legal_basis:
            codes.add("legal-basis-mismatch")
        if grant.status not in ("approved", "suspended") or grant.emergency:
            codes.add("already-decided")
        if grant.pending is not None:
            codes.add("already-pending")
        if request.valid_from_ms > time_ms + SKEW_MS:
            codes.add("invalid-validity")
        if not codes:
            grant.versions += 1
            dataset = self.datasets[request.provider, request.dataset]
            grant.pending = self._new_pending(request, dataset, grant.versions, time_ms)
        return codes

    def _check_pending(
        self, by: str, body: Any, stages: tuple[str, ...], *, role: str
    ) -> tuple[set[str], Grant | None]:
        """Return the reasons to refuse a record about a pending version, and the grant."""
        grant = self.grants.get(body.grant_id)
        if grant is None:
            return {"unknown-grant"}, None
        codes = set()
        pending = grant.pending
        approvers = grant.approvers if pending is None else pending.approvers
        if role == "consumer" and by != grant.consumer:
            codes.add("not-the-consumer")
        if role == "provider" and by != grant.request.provider:
            codes.add("not-the-provider")
        if role == "approvers" and by not in approvers:
            codes.add("not-the-provider")
        if pending is None:
            return codes | {"already-decided"}, grant
        if pending.version != body.version:
            codes.add("version-mismatch")
        if pending.stage not in stages:
            codes.add("already-decided")
        return codes, grant

    def _grant_accept(self, by: str, body: Any, time_ms: int) -> set[str]:
        codes, grant = self._check_pending(by, body, ("received",), role="provider")
        if not codes and grant is not None and grant.pending is not None:
            grant.pending.stage = "in-review"
        return codes

    def _grant_ask(self, by: str, body: Any, time_ms: int) -> set[str]:
        codes, grant = self._check_pending(by, body, ("received", "in-review"), role="approvers")
        if not codes and grant is not None and grant.pending is not None:
            grant.pending.stage = "information-asked"
        return codes

    def _grant_answer(self, by: str, body: Any, time_ms: int) -> set[str]:
        codes, grant = self._check_pending(by, body, ("information-asked",), role="consumer")
        if not codes and grant is not None and grant.pending is not None:
            grant.pending.stage, grant.pending.clock_ms = "in-review", time_ms
        return codes

    def _grant_approve(self, by: str, body: Any, time_ms: int) -> set[str]:
        codes, grant = self._check_pending(by, body, ("received", "in-review"), role="approvers")
        if grant is None or grant.pending is None:
            return codes
        pending = grant.pending
        if by in pending.approved:
            codes.add("already-decided")
        if grant.status == "suspended":
            codes.add("grant-suspended")
        allowed = pending.allowed or pending.request
        if getattr(body, "part", None) is not None:
            dataset = self.datasets[grant.request.provider, grant.request.dataset]
            codes |= _check_partial_approval(pending.request, body.part, dataset.subject)
            allowed = _intersect(allowed, body.part)
        if allowed is None:
            return codes | {"approvals-disjoint"}
        if allowed.valid_until_ms <= allowed.valid_from_ms:
            codes.add("approvals-disjoint")
        if allowed.valid_until_ms <= time_ms:
            codes.add("invalid-validity")
        if codes:
            return codes
        pending.allowed = allowed
        pending.approved.add(by)
        pending.stage = "in-review"
        _, provider, name = grant.parties
        is_stale = (provider, name) in self.had_policy and self._predates_pause(grant)
        if pending.approved == pending.approvers and by != provider and is_stale:
            pending.approved.remove(provider)
        if pending.approved == pending.approvers:
            if grant.parties in self.revoked:
                self.revoked.remove(grant.parties)
                self.pause_changed_ms[grant.parties] = time_ms
            grant.request, grant.version, grant.pending = allowed, pending.version, None
            grant.status, grant.approvers = "approved", set(pending.approvers)
            grant.before, grant.windows = list(grant.total), {}
        return codes

    def _grant_refuse(self, by: str, body: Any, time_ms: int) -> set[str]:
        grant = self.grants.get(body.grant_id)
        is_unconfirmed = grant is not None and grant.emergency and grant.status == "requested"
        if grant and is_unconfirmed and by == grant.request.provider and body.version == 1:
            grant.status = "refused"
            return set()
        return self._discard_pending(by, body, "approvers", "refused")

    def _grant_retract(self, by: str, body: Any, time_ms: int) -> set[str]:
        return self._discard_pending(by, body, "consumer", "withdrawn")

    def _discard_pending(self, by: str, body: Any, role: str, after: str) -> set[str]:
        all_stages = ("received", "in-review", "information-asked")
        codes, grant = self._check_pending(by, body, all_stages, role=role)
        if not codes and grant is not None:
            grant.pending = None
            if grant.status == "requested":
                grant.status = after
        return codes

    def _change_status(self, by: str, body: Any, before: tuple[str, ...], after: str) -> set[str]:
        grant = self.grants.get(body.grant_id)
        if grant is None:
            return {"unknown-grant"}
        codes = set()
        if by not in grant.approvers:
            codes.add("not-the-provider")
        if grant.status not in before:
            codes.add("already-decided")
        if not codes:
            grant.status = after
        return codes

    def _grant_suspend(self, by: str, body: Any, time_ms: int) -> set[str]:
        grant = self.grants.get(body.grant_id)
        if grant is not None and grant.status == "suspended" and by in grant.suspended_by:
            return {"already-decided"}
        codes = self._change_status(by, body, ("approved", "suspended"), "suspended")
        if not codes and grant is not None:
            if not grant.suspended_by:
                self.pause_changed_ms[grant.parties] = time_ms
            grant.suspended_by.append(by)
        return codes

    def _grant_resume(self, by: str, body: Any, time_ms: int) -> set[str]:
        grant = self.grants.get(body.grant_id)
        if grant is not None and grant.status == "suspended" and by not in grant.suspended_by:
            return {"not-the-suspender"}
        codes = self._change_status(by, body, ("suspended",), "suspended")
        if not codes and grant is not None:
            grant.suspended_by.remove(by)
            if not grant.suspended_by:
                grant.status = "approved"
                self.pause_changed_ms[grant.parties] = time_ms
        return codes

    def _grant_revoke(self, by: str, body: Any, time_ms: int) -> set[str]:
        codes = self._change_status(by, body, ("approved", "suspended"), "revoked")
        if not codes:
            grant = self.grants[body.grant_id]
            grant.pending, grant.stopped_ms = None, time_ms
            self._object(grant, time_ms)
        return codes

    def _grant_withdraw(self, by: str, body: Any, time_ms: int) -> set[str]:
        grant = self.grants.get(body.grant_id)
        if grant is None:
            return {"unknown-grant"}
        codes = set()
        if by != grant.consumer:
            codes.add("not-the-consumer")
        if grant.status in ("refused", "revoked", "withdrawn"):
            codes.add("already-decided")
        if not codes:
            if grant.status == "suspended":
                self._object(grant, time_ms)
            grant.status, grant.pending, grant.stopped_ms = "withdrawn", None, time_ms
        return codes

    # Emergencies.

    def _unreviewed(self, consumer: str) -> list[Grant]:
        return [
            grant
            for grant in self.grants.values()
            if grant.consumer == consumer and grant.confirmed_ms is not None and not grant.reviewed
        ]

    @staticmethod
    def _is_review_overdue(grant: Grant, time_ms: int) -> bool:
        if grant.confirmed_ms is None or grant.reviewed:
            return False
        return time_ms >= max(grant.end_ms, grant.confirmed_ms) + DAY_MS

    def _emergency_confirm(self, by: str, body: Any, time_ms: int) -> set[str]:
        grant = self.grants.get(body.grant_id)
        if grant is None:
            return {"unknown-grant"}
        if not grant.emergency:
            return {"not-an-emergency"}
        codes = set()
        if by != grant.request.provider:
            codes.add("not-the-provider")
        if grant.status != "requested":
            codes.add("already-decided")
        if time_ms >= grant.requested_ms + HOUR_MS:
            codes.add("emergency-expired")
        if len(self._unreviewed(grant.consumer)) >= 16:
            codes.add("review-missing")
        if not codes:
            grant.status, grant.confirmed_ms = "approved", time_ms
        return codes

    def _emergency_review(self, by: str, body: Any, time_ms: int) -> set[str]:
        grant = self.grants.get(body.grant_id)
        if grant is None:
            return {"unknown-grant"}
        if not grant.emergency:
            return {"not-an-emergency"}
        codes = set()
        is_late = self._is_review_overdue(grant, time_ms)
        reviewers = grant.approvers - {grant.request.provider} or grant.approvers
        if by not in reviewers and not is_late:
            codes.add("not-the-provider")
        if by == grant.consumer and is_late:
            codes.add("self-approval")
        if grant.confirmed_ms is None or grant.reviewed:
            codes.add("already-decided")
        if body.verdict == "justified" and time_ms < grant.end_ms:
            codes.add("emergency-not-ended")
        if codes:
            return codes
        grant.reviewed = True
        if body.verdict == "unjustified":
            self._object(grant, time_ms)
            if grant.status in ("approved", "suspended"):
                grant.status = "revoked"
        return codes

    # Exchanges.

    def _check_grant_valid(self, grant: Grant, time_ms: int) -> set[str]:
        """Return all reasons why the grant allows no exchange at `time_ms`."""
        request = grant.request
        status = {
            "requested": "grant-not-active",
            "refused": "grant-not-active",
            "suspended": "grant-suspended",
            "revoked": "grant-revoked",
            "withdrawn": "grant-withdrawn",
        }
        codes = {status[grant.status]} if grant.status in status else set()
        if time_ms < request.valid_from_ms:
            codes.add("grant-not-started")
        if time_ms >= request.valid_until_ms:
            codes.add("grant-expired")
        if request.limits.hours is not None:
            now = datetime.fromtimestamp(time_ms / 1_000, UTC)
            minute = 60 * now.hour + now.minute
            start, stop = request.limits.hours.from_minute, request.limits.hours.until_minute
            inside = start <= minute < stop if start < stop else minute >= start or minute < stop
            if not inside:
                codes.add("outside-hours")
        dataset = self.datasets[request.provider, request.dataset]
        if dataset.withdrawn:
            codes.add("dataset-withdrawn")
        for origin in dataset.origins:
            source = self.grants[origin]
            if (
                self._check_grant_valid(source, time_ms) - {"outside-hours"}
                or not source.request.onward
            ):
                codes.add("origin-grant-invalid")
        return codes

    def _receipts(self, by: str, body: Any, time_ms: int) -> set[str]:
        """Check a batch, which is accepted or refused as a whole."""
        codes: set[str] = set()
        for line in body.lines:
            grant = self.grants.get(line.grant_id)
            if grant is None:
                codes.add("unknown-grant")
                continue
            request = grant.request
            dataset = self.datasets[request.provider, request.dataset]
            is_external = dataset.delivery == "external"
            codes |= self._check_grant_valid(grant, time_ms) - (
                {"outside-hours"} if is_external else set()
            )
            if by != request.provider:
                codes.add("not-the-provider")
            if line.subjects_epoch != grant.epoch:
                codes.add("epoch-mismatch")
            elif not grant.epoch and dataset.subject is not None and dataset.delivery == "nodes":
                codes.add("no-subjects-key")
            if line.version != grant.version:
                codes.add("version-mismatch")
            if line.purpose != request.purpose:
                codes.add("purpose-mismatch")
            if line.legal_basis != request.legal_basis:
                codes.add("legal-basis-mismatch")
            added = (line.count, line.rows, line.size_bytes)
            maxima = (
                request.limits.exchanges_max,
                request.limits.rows_max,
                request.limits.size_bytes_max,
            )
            limit_codes = ("exchanges-exhausted", "rows-exhausted", "bytes-exhausted")
            count, rows, size = (
                used - old + new
                for used, old, new in zip(grant.total, grant.before, added, strict=True)
            )
            least = (count, _least(rows, count, 10), _least(size, count, 10_000))
            for code, amount, limit in zip(limit_codes, least, maxima, strict=True):
                if limit and amount > limit:
                    codes.add(code)
            rate = request.limits.rate
            if rate is not None and not is_external:
                window = (rate.window_ms, time_ms // rate.window_ms)
                if grant.windows.get(window, 0) + line.count > rate.exchanges:
                    codes.add("rate-exceeded")
        if not codes:
            for line in body.lines:
                grant = self.grants[line.grant_id]
                added = (line.count, line.rows, line.size_bytes)
                grant.total = [a + b for a, b in zip(grant.total, added, strict=True)]
                rate = grant.request.limits.rate
                if rate is not None:
                    window = (rate.window_ms, time_ms // rate.window_ms)
                    grant.windows[window] = grant.windows.get(window, 0) + line.count
        return codes

    def _subjects_key(self, by: str, body: Any, time_ms: int) -> set[str]:
        grant = self.grants[body.grant_id]
        codes = set()
        if by != grant.request.provider:
            codes.add("not-the-provider")
        if body.epoch != grant.epoch + 1:
            codes.add("epoch-mismatch")
        if body.epoch > 100:
            codes.add("epochs-exhausted")
        if body.key == bytes(32):
            codes.add("invalid-key")
        if not codes:
            grant.epoch += 1
        return codes

    def _exchange_acknowledgements(self, by: str, body: Any, time_ms: int) -> set[str]:
        [line] = body.lines
        grant = self.grants[line.grant_id]
        if by != grant.consumer:
            return {"not-the-consumer"}
        if grant.acknowledged + line.count > grant.total[0]:
            return {"exceeds-receipts"}
        grant.acknowledged += line.count
        return set()

    def _exchange_voids(self, by: str, body: Any, time_ms: int) -> set[str]:
        [line] = body.lines
        grant = self.grants[line.grant_id]
        if by != grant.request.provider:
            return {"not-the-provider"}
        if grant.voided + line.count > grant.total[0]:
            return {"exceeds-receipts"}
        grant.voided += line.count
        return set()

    def _exchange_denials(self, by: str, body: Any, time_ms: int) -> set[str]:
        [line] = body.lines
        grant = self.grants[line.grant_id]
        if by == grant.request.provider:
            grant.denied += line.requests
        return set()

    # Deadlines.

    def is_overdue(self, grant: Grant, time_ms: int) -> bool:
        """Return whether the decision on the pending version is overdue."""
        pending = grant.pending
        if pending is None or pending.stage == "information-asked":
            return False
        terms = pending.allowed or pending.request or grant.request
        if (
            self.datasets[terms.provider, terms.dataset].withdrawn
            or time_ms >= terms.valid_until_ms
        ):
            return False
        days = (ACCEPT_DAYS if pending.stage == "received" else DECIDE_DAYS)[pending.sharing]
        day = datetime.fromtimestamp(pending.clock_ms / 1_000, UTC).date()
        while days:
            day += timedelta(days=1)
            days -= day.isoweekday() <= 5
        end = datetime(day.year, day.month, day.day, tzinfo=UTC) + timedelta(days=1)
        return time_ms >= int(end.timestamp()) * 1_000
