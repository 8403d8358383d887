"""The situations in which a grant can be proved, and what every verifier must say about each."""

from functools import cache
from typing import NamedTuple

from msgspec.structs import replace

from audit.proofs.build import Prover
from contracts.catalogue import DatasetWithdraw
from contracts.grants import (
    GrantAmend,
    GrantApprove,
    GrantDecision,
    GrantReply,
    GrantRequest,
    PartialApproval,
)
from contracts.limits import Limits
from contracts.membership import RetireDepartment
from contracts.registry import decode_body
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset, grant_request

DAY_MS = 86_400_000
BOTH, NAME = ("id_number", "name"), ("name",)


class Situation(NamedTuple):
    """A grant's history, and its expected description.

    Attributes:
        steps: Names of `GrantHistory` methods. The first makes the request.
        requested: The fields that the consumer asked for in the version that the proof shows.
        granted: The fields of that version, or None if the verifier must call none granted.
    """

    steps: str
    validity: str
    requested: tuple[str, ...] = BOTH
    granted: tuple[str, ...] | None = BOTH


SITUATIONS = (
    Situation("request", "requested", granted=None),
    Situation("request refuse", "refused", granted=None),
    Situation("request withdraw", "withdrawn", granted=None),
    Situation("request approve", "approved"),
    Situation("request approve_part", "approved", granted=NAME),
    Situation("request approve_part expire", "expired", granted=NAME),
    Situation("request approve amend", "approved"),
    Situation("request approve amend approve", "approved", requested=NAME, granted=NAME),
    Situation("request approve_part renew approve_part", "approved", granted=NAME),
    Situation("request_for_tomorrow approve", "not-started"),
    Situation("request approve expire", "expired"),
    Situation("request approve suspend", "suspended"),
    Situation("request approve suspend resume", "approved"),
    Situation("request approve_part revoke", "revoked", granted=NAME),
    Situation("request approve withdraw", "withdrawn"),
    # The proof does not show these, so it must not claim a permission.
    Situation("request approve withdraw_dataset", "approved"),
    Situation("request approve retire_consumer", "approved"),
)

STATUS_WORDS = {
    "requested": ("is requested", "decision is pending", "尚未"),
    "refused": ("is refused", "was refused", "拒绝"),
    "not-started": ("is not yet valid", "had not yet begun", "尚未生效"),
    "approved": ("within its validity period", "within its validity period", "在有效期内"),
    "expired": ("has expired", "had expired", "已过期"),
    "suspended": ("is suspended", "was suspended", "暂停"),
    "revoked": ("is revoked", "was revoked", "撤销"),
    "withdrawn": ("is withdrawn", "withdrew", "撤回"),
}
"""The words for each validity: of the command line, the English page and the Chinese page."""

PERMISSION = r"(?i)\b(may|can) (not |no longer )?(read|be used by)|in force|可以?读取|可使用"
"""Matches a statement about what a consumer is allowed to do at present."""

CONSORTIUM = InMemoryConsortium(("civil-affairs", "health", "housing", "tourism"), voter_count=1)


class GrantHistory:
    """A ledger in which housing asks health for a grant."""

    def __init__(self) -> None:
        self.branch, self.version = Branch(CONSORTIUM), 1
        self.branch.block(dataset(CONSORTIUM, "health", "permits"))
        template = grant_request(CONSORTIUM, "housing", "health", "permits")
        self.terms: GrantRequest = decode_body(template.header)

    def _add(self, author: str, kind: str, body: object) -> bytes:
        record = CONSORTIUM.record(author, kind, body, created_ms=START_MS + 9_000)
        self.branch.block(record)
        return record.record_id

    def _decide(self, author: str, kind: str) -> None:
        self._add(author, kind, GrantDecision(self.grant_id, "a test"))

    def _amend(self, terms: GrantRequest) -> None:
        self._add("housing", "grant.amend", GrantAmend(self.grant_id, terms))
        self.version += 1

    def request(self) -> None:
        self.grant_id = self._add("housing", "grant.request", self.terms)

    def request_for_tomorrow(self) -> None:
        start_ms = START_MS + DAY_MS
        self.terms = replace(self.terms, valid_from_ms=start_ms, valid_until_ms=start_ms + DAY_MS)
        self.request()

    def amend(self) -> None:
        self._amend(replace(self.terms, fields=NAME))

    def renew(self) -> None:
        self._amend(replace(self.terms, valid_until_ms=START_MS + 2 * DAY_MS))

    def approve(self, part: PartialApproval | None = None) -> None:
        self._add("health", "grant.approve", GrantApprove(self.grant_id, self.version, part))

    def approve_part(self) -> None:
        self.approve(PartialApproval(NAME, START_MS + DAY_MS // 2, Limits(), onward=False))

    def refuse(self) -> None:
        self._add("health", "grant.refuse", GrantReply(self.grant_id, "a test", self.version))

    def suspend(self) -> None:
        self._decide("health", "grant.suspend")

    def resume(self) -> None:
        self._decide("health", "grant.resume")

    def revoke(self) -> None:
        self._decide("health", "grant.revoke")

    def withdraw(self) -> None:
        self._decide("housing", "grant.withdraw")

    def expire(self) -> None:
        self.branch.block(time_ms=START_MS + DAY_MS)

    def withdraw_dataset(self) -> None:
        self._add("health", "dataset.withdraw", DatasetWithdraw("permits", "closed"))

    def retire_consumer(self) -> None:
        self.branch.decide(RetireDepartment("housing"))


@cache
def prove_situation(situation: Situation) -> tuple[bytes, bytes]:
    """Return the grant's proof, and a voter chain that confirms it."""
    history = GrantHistory()
    for step in situation.steps.split():
        getattr(history, step)()
    history.branch.certify(("civil-affairs",))
    prover = Prover(CONSORTIUM.genesis_file, history.branch)
    return prover.grant(history.grant_id), prover.voters()
