"""Carries the endings that a successor ledger lacks into a department's revocation journal.

The journal blocks releases from the node's first request on, and submits its records until the
ledger has decided (`node.gateway.exchange.provider.revocations`). The endings come from comparing
the two states, so a suspension that was lifted again is not repeated.

1. A department repeats its own decisions that end or preserve something.
2. A provider suspends a grant that another department ended, or whose terms were narrowed. It can
   sign neither for that department nor a new version, and its steward can lift a suspension.
3. A consent's portal and provider both repeat its withdrawal, since the other may never return.
"""

import secrets
from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import cached_property
from typing import NamedTuple

import msgspec

from contracts.catalogue import DatasetWithdraw, get_dataset
from contracts.consents import ConsentWithdraw, get_consent
from contracts.consortium import get_active_departments, get_member, get_record_key
from contracts.grants import (
    Grant,
    GrantDecision,
    GrantDefer,
    GrantReply,
    get_approvers,
    get_grant,
    is_narrowing,
)
from contracts.keys import KeyRevoke
from contracts.policies import PolicyWithdraw, get_policy
from contracts.state import consents_list
from ledger.codec import Format, encode
from ledger.records import Record, RecordHeader, assemble_record
from node.config import Config
from node.gateway.exchange.vault import open_vault
from node.replication.credentials.identity import load_identity
from node.replication.storage.ledger_view import LedgerView
from node.system.active_alarms import Alarms

ACTOR = "disaster recovery"
REASON = "The previous ledger ended or restricted it, in a block that this ledger lacks."


class Ending(NamedTuple):
    """A record to submit to the successor ledger.

    Attributes:
        about: Names its object for the operator.
        blocks: The ID of the grant or consent under which nothing is released meanwhile, if any.
    """

    department: str
    kind: str
    body: Format
    about: str
    blocks: bytes | None = None


class LostEndings:
    """Finds what has ended in a predecessor's state, but not in its successor's.

    Args:
        fork_height: The predecessor's last block that the successor includes.
    """

    def __init__(
        self, department: str, *, old: LedgerView, new: LedgerView, fork_height: int
    ) -> None:
        self._department = department
        self._old = old
        self._new = new
        self._fork_height = fork_height

    def find(self, *, is_hosted: bool) -> Iterator[Ending]:
        """Yield the endings. Those that block the same grant must be submitted in this order."""
        for grant in self._new.grants():
            if (old := get_grant(self._old, grant.grant_id)) is not None:
                yield from self._compare_grant(old, grant)
        yield from self._compare_datasets()
        yield from self._compare_consents()
        yield from self._find_token_endings()
        if not is_hosted:  # a host's key cannot revoke keys
            yield from self._compare_keys()

    def _compare_grant(self, old: Grant, new: Grant) -> Iterator[Ending]:
        department, grant_id, about = self._department, new.grant_id, new.grant_id.hex()[:16]
        for hold in old.holds:
            if hold.event.department == department and hold.event.height > self._fork_height:
                body = GrantDecision(grant_id, hold.reason)
                yield Ending(department, "retention.hold", body, about, grant_id)
        deferral = old.deferral
        is_longer = old.deferred_until_ms > new.deferred_until_ms
        if is_longer and deferral is not None and deferral.event.department == department:
            extension = GrantDefer(grant_id, deferral.until_ms, deferral.reason)
            yield Ending(department, "grant.defer", extension, about)
        if not new.open_terms:
            return
        if decision := self._find_decision(old, new):
            kind, reason = decision
            # A policy could approve the request again. If it is faster, the next record applies.
            if new.status == "requested" and kind != "grant.withdraw":
                refusal = GrantReply(grant_id, reason, new.version)
                yield Ending(department, "grant.refuse", refusal, about, grant_id)
            yield Ending(department, kind, GrantDecision(grant_id, reason), about, grant_id)
        if new.request.provider == department and self._was_withdrawn(name := new.request.dataset):
            withdrawal = DatasetWithdraw(name, REASON)
            yield Ending(department, "dataset.withdraw", withdrawal, name, grant_id)

    def _find_decision(self, old: Grant, new: Grant) -> tuple[str, str] | None:
        """Return the kind and the reason of the record that stops an open grant again."""
        department = self._department
        if not old.open_terms and old.decided.department == department:
            if department == old.consumer:
                return "grant.withdraw", old.reason
            if department in get_approvers(self._new, new):
                return "grant.revoke", old.reason if old.emergency is None else REASON
        suspensions = [each for each in old.suspensions if each.event.height > self._fork_height]
        for suspension in suspensions:
            if suspension.event.department == department:
                return "grant.suspend", suspension.reason
        if department != new.request.provider:
            return None
        is_narrowed = old.version > new.version and not is_narrowing(old.request, new.request)
        has_lost_consumer = new.consumer in self._lost_departments
        if not old.open_terms or suspensions or is_narrowed or has_lost_consumer:
            return "grant.suspend", REASON
        return None

    @cached_property
    def _lost_departments(self) -> set[str]:
        """The departments that a vote suspended or retired, and that are active again."""
        return set(get_active_departments(self._new)) - set(get_active_departments(self._old))

    def _was_withdrawn(self, name: str) -> bool:
        old, new = (get_dataset(view, self._department, name) for view in (self._old, self._new))
        return old is not None and new is not None and old.status == "withdrawn" != new.status

    def _compare_datasets(self) -> Iterator[Ending]:
        department = self._department
        for dataset in self._new.datasets(department):
            name = dataset.offer.name
            if self._was_withdrawn(name):
                yield Ending(department, "dataset.withdraw", DatasetWithdraw(name, REASON), name)
            old, new = (get_policy(view, department, name) for view in (self._old, self._new))
            # A changed policy may be stricter. Without one, the stewards decide.
            if old is not None and new is not None and new.document not in (None, old.document):
                yield Ending(department, "policy.withdraw", PolicyWithdraw(name, REASON), name)

    def _compare_consents(self) -> Iterator[Ending]:
        for consent_id in self._new.list_items(consents_list(self._department)):
            old, new = (get_consent(view, consent_id) for view in (self._old, self._new))
            if old is None or new is None or new.withdrawal_reason == "requested":
                continue
            reason = old.withdrawal_reason
            if reason is None and old.is_replaced and not new.is_replaced:
                reason = "lost"  # her later decision is gone, so she is asked again
            if reason is not None and reason != new.withdrawal_reason:
                body, about = ConsentWithdraw(consent_id, reason), consent_id.hex()[:16]
                yield Ending(self._department, "consent.withdraw", body, about, consent_id)

    def _find_token_endings(self) -> Iterator[Ending]:
        """Yield the revocations of tokens, which are admin events and leave no state."""
        first = self._old.read_block_header(self._fork_height + 1).tree_size
        leaves = range(first, self._old.count_leaves())
        for record in self._old.iter_records(leaves, kinds=["node.admin-event"]):
            if record.header.department == self._department and record.body.act == "token-ended":
                yield Ending(self._department, record.header.kind, record.body, record.body.act)

    def _compare_keys(self) -> Iterator[Ending]:
        old, new = (get_member(view, self._department) for view in (self._old, self._new))
        if old is None or new is None:
            return
        for key in new.record_keys:
            if key not in old.record_keys and get_record_key(self._old, key) is not None:
                yield Ending(self._department, "key.revoke", KeyRevoke(key, REASON), key.hex()[:16])


def write_to_journal(config: Config, endings: Sequence[Ending]) -> None:
    """Add endings to the journal of a department whose node is stopped.

    Raises:
        NodeError: The vault or its secret is unusable.
    """
    if not endings:
        return
    keys, path = config.path(config.node.keys), config.path(config.node.spool) / "vault"
    with closing(open_vault(path, load_identity(keys), keys=keys, alarms=Alarms())) as vault:
        records = [_draft_record(ending, number) for number, ending in enumerate(endings)]
        vault.revocation_journal.put_all(
            (ending.blocks or record.record_id, record)
            for ending, record in zip(endings, records, strict=True)
        )


def _draft_record(ending: Ending, number: int) -> Record:
    """Build an unsigned record. The node dates and signs it, in the order of `created_ms`."""
    header = RecordHeader(
        version=1,
        ledger_id=bytes(32),
        kind=ending.kind,
        department=ending.department,
        actor=ACTOR,
        key=bytes(32),
        created_ms=number,
        valid_until_ms=0,
        nonce=secrets.token_bytes(16),
        body=msgspec.Raw(encode(ending.body)),
        attached=None,
    )
    return assemble_record(header, bytes(64))
