"""Retention: when the secrets that link a grant's receipts to people must be destroyed.

    retained ── retention.expire ──> expired ── retention.destroyed ──> destroyed
       │ ↑      (provider or consumer)          (each node that had a copy)
      retention.hold, retention.release

Nodes store openings and tag keys per grant and period (`contracts.periods`), and each period has
its own tag epoch (`contracts.subjects`). A period is due once the dataset's retention and a margin
for wrong clocks have passed since the latest of its end, its last tagged receipt, and the grant's
disclosure. A grant's periods expire in order, and expiry is final. The receipts stay valid, but
nobody can open them.

A usage index omits exactly the receipts that expired before its cutoff. Only the contract can
expire a receipt, so a provider cannot hide an access by claiming that it has expired.
"""

from typing import NamedTuple

from msgspec.structs import replace

from contracts.catalogue import Dataset, get_dataset
from contracts.consortium import (
    get_active_nodes,
    get_node,
    get_setting,
    is_retired,
    may_act_for,
)
from contracts.grant_lifecycle import current_event, update_grant
from contracts.grants import Expiry, Grant, GrantDecision, LegalHold, get_grant
from contracts.periods import get_margin_ms, period_end_ms, period_of, record_expiry
from contracts.refusals import Refusal
from contracts.state import (
    Context,
    View,
    destroyed_key,
    expiry_key,
    latest_expiry_key,
    read,
    recounter_key,
)
from ledger.codec import Decoder, Format
from ledger.timestamps import format_time
from ledger.types import Hash, Natural, NodeId

RETENTION_INTERVALS_MIN = 3
"""Minimum retention, in index intervals: to index an access, to recount it, and to show it."""

SHORTENINGS_MAX = 16
"""Maximum number of earlier retentions that a dataset remembers separately."""


_EXPIRY: Decoder[Expiry] = Decoder(Expiry, what="expiry", bytes_max=1024)


class RetentionExpire(Format, frozen=True):
    """Body of `retention.expire`. The author is the grant's provider or consumer.

    Attributes:
        period: The latest period to expire. Earlier ones expire too.
        until_ms: Its end in Unix time, so that the record can be read without the settings.
    """

    grant_id: Hash
    period: Natural
    until_ms: Natural


class RetentionDestroyed(Format, frozen=True):
    """Body of `retention.destroyed`, a department's statement about one node that serves it.

    Nobody can verify the statement. It covers neither backups nor the department's other nodes.

    Attributes:
        until_ms: The node has destroyed the department's openings, tag keys and usage indexes for
            everything that expired before this Unix time.
    """

    node_id: NodeId
    until_ms: Natural


class Custodian(NamedTuple):
    """A node that may store a grant's openings or tags for a department."""

    department: str
    node_id: NodeId


def retention_min_ms(view: View) -> int:
    """Return the shortest retention that a dataset may have."""
    return RETENTION_INTERVALS_MIN * get_setting(view, "index-interval-ms")


def get_consent_retention_ms(view: View) -> int:
    """Return the time from the end of a consent until its destruction is due."""
    return get_setting(view, "consent-retention-ms") + get_margin_ms(view)


def list_earlier_retentions(
    context: Context, current: Dataset, retention_ms: int
) -> tuple[tuple[int, int], ...]:
    """Return a dataset's `earlier_retentions` after its retention changes to `retention_ms`."""
    earlier = current.earlier_retentions
    if retention_ms >= current.offer.retention_ms:
        return earlier
    end_ms = period_end_ms(context.state, period_of(context.state, context.time_ms))
    earlier = (*earlier, (end_ms, current.offer.retention_ms))
    if len(earlier) <= SHORTENINGS_MAX:
        return earlier
    (_, first_ms), (second_end_ms, second_ms), *rest = earlier
    return ((second_end_ms, max(first_ms, second_ms)), *rest)


def get_due_ms(view: View, grant: Grant, period: int) -> int:
    """Return the Unix time from which a grant's period may expire, unless a legal hold applies."""
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    assert dataset is not None, "datasets are never deleted"
    used_ms = _get_used_until_ms(view, grant, period)
    retentions = [(used_ms, max(dataset.offer.retention_ms, retention_min_ms(view)))]
    retentions += [each for each in dataset.earlier_retentions if each[0] > grant.requested.time_ms]
    return get_margin_ms(view) + max(
        max(min(used_ms, end_ms), grant.disclosed_from_ms) + retention_ms
        for end_ms, retention_ms in retentions
    )


def _get_used_until_ms(view: View, grant: Grant, period: int) -> int:
    """Return the period's end or, if later, the time until which its tag keys were in use."""
    used = [epoch.until_ms for epoch in grant.tag_epochs if epoch.period <= period]
    return max([period_end_ms(view, period), *used])


def get_holds(view: View, grant: Grant) -> tuple[LegalHold, ...]:
    """Return a grant's legal holds. That of a retired department lapses: nobody could lift it."""
    return tuple(each for each in grant.holds if not is_retired(view, each.event.department))


def get_expiry(view: View, grant: Grant, *, before_ms: int) -> Expiry | None:
    """Return the grant's latest expiry that was recorded before a Unix time, or None."""
    expiry = grant.expiry
    while expiry is not None and expiry.event.time_ms >= before_ms:
        expiry = read(view, expiry_key(grant.grant_id, expiry.period), _EXPIRY)
    return expiry


def is_expired(grant: Grant, period: int) -> bool:
    """Return True if a grant's period has expired."""
    return grant.expiry is not None and period <= grant.expiry.period


def get_latest_expiry_ms(view: View, department: str) -> int:
    """Return when a grant that a department provides or holds last expired, or 0 if none has."""
    return int.from_bytes(view.get(latest_expiry_key(department)) or b"", "big")


def get_destroyed_until_ms(view: View, custodian: Custodian) -> int:
    """Return the `until_ms` of the latest `retention.destroyed` about a node, or 0."""
    return int.from_bytes(view.get(destroyed_key(*custodian)) or b"", "big")


def has_recounted(view: View, department: str, provider: str) -> bool:
    """Return True if a department has ever recounted a provider's index, and so had its tags."""
    return view.get(recounter_key(provider, department)) is not None


def list_unconfirmed_custodians(view: View, grant: Grant) -> list[Custodian]:
    """Return the active nodes for which no destruction is recorded since a grant's latest expiry.

    The nodes of the provider, the consumer and the provider's recounters count, whether or not they
    ever had a copy. Nothing is known about retired nodes.
    """
    if grant.expiry is None:
        return []
    provider, custodians = grant.request.provider, set[Custodian]()
    for node_id in get_active_nodes(view):
        names = [name for name in (provider, grant.consumer) if may_act_for(view, node_id, name)]
        node = get_node(view, node_id)
        if node and grant.subjects_epoch and has_recounted(view, node.department, provider):
            names.append(node.department)
        custodians.update(Custodian(name, node_id) for name in names)
    expired_ms = grant.expiry.event.time_ms
    return sorted(each for each in custodians if get_destroyed_until_ms(view, each) <= expired_ms)


def expire(context: Context, body: RetentionExpire) -> Refusal | None:
    """Expire a grant's periods up to a time, if they are due and there is no legal hold."""
    view, grant = context.state, _get_party_grant(context, body.grant_id)
    if isinstance(grant, Refusal):
        return grant
    if holds := get_holds(view, grant):
        return Refusal("legal-hold", f"by {', '.join(each.event.department for each in holds)}")
    period = body.period
    if period_end_ms(view, period) != body.until_ms:
        return Refusal("retention-not-due", f"it does not end at {format_time(body.until_ms)}")
    if is_expired(grant, period):
        return Refusal("nothing-to-change", "this period has already expired")
    if context.time_ms < (due_ms := get_due_ms(view, grant, period)):
        return Refusal("retention-not-due", f"it is retained until {format_time(due_ms)}")
    retained = tuple(epoch for epoch in grant.tag_epochs if epoch.period > period)
    until_ms = max(_get_used_until_ms(view, grant, period), grant.expired_until_ms)
    expiry = Expiry(period, grant.subjects_epoch - len(retained), until_ms, current_event(context))
    if grant.expiry is not None:
        view.put_value(expiry_key(grant.grant_id, period), grant.expiry)
    for name in (grant.request.provider, grant.consumer):
        view.put(latest_expiry_key(name), context.time_ms.to_bytes(8, "big"))
    record_expiry(context, grant, expiry)
    update_grant(context, replace(grant, expiry=expiry, tag_epochs=retained))
    return None


def hold(context: Context, body: GrantDecision) -> Refusal | None:
    """Place the author's legal hold on a grant of any status. It cannot undo an earlier expiry."""
    grant = _get_party_grant(context, body.grant_id)
    if isinstance(grant, Refusal):
        return grant
    if any(each.event.department == context.department for each in grant.holds):
        return Refusal("nothing-to-change", f"{context.department} already has a legal hold on it")
    added = LegalHold(body.reason, current_event(context))
    update_grant(context, replace(grant, holds=(*grant.holds, added)))
    return None


def release(context: Context, body: GrantDecision) -> Refusal | None:
    """Lift the author's own legal hold. That of the other party remains."""
    grant = _get_party_grant(context, body.grant_id)
    if isinstance(grant, Refusal):
        return grant
    others = tuple(each for each in grant.holds if each.event.department != context.department)
    if others == grant.holds:
        return Refusal("nothing-to-change", f"{context.department} has no legal hold on it")
    update_grant(context, replace(grant, holds=others))
    return None


def record_destruction(context: Context, body: RetentionDestroyed) -> Refusal | None:
    """Record that one of the nodes that serve the author has destroyed what has expired."""
    if not may_act_for(context.state, body.node_id, context.department):
        return Refusal("unknown-node", f"it does not serve {context.department}")
    if body.until_ms > context.time_ms:
        return Refusal("retention-not-due", f"{format_time(body.until_ms)} is in the future")
    custodian = Custodian(context.department, body.node_id)
    if body.until_ms <= get_destroyed_until_ms(context.state, custodian):
        return Refusal("nothing-to-change", "this destruction is already recorded")
    context.state.put(destroyed_key(*custodian), body.until_ms.to_bytes(8, "big"))
    return None


def _get_party_grant(context: Context, grant_id: bytes) -> Grant | Refusal:
    grant = get_grant(context.state, grant_id)
    if grant is None:
        return Refusal("unknown-grant", grant_id.hex())
    if context.department not in (grant.request.provider, grant.consumer):
        return Refusal("not-a-party", f"{grant.request.provider} and {grant.consumer} are")
    return grant
