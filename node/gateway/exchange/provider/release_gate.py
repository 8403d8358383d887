"""The release gate: decides before each chunk whether data may still leave the provider's node.

The gate is what makes a revocation or a withdrawal of consent take effect during a transfer. No
other code makes this decision. It does no I/O and reads no clock, so the simulator runs it
unchanged (`tests/simulation/replicas/race.py`).

    submitted ── receipt certified ──> open ── every chunk passes ──> complete
        │                               └─ a chunk is refused ─> stopped; the receipt is voided
        └─ receipt rejected ─> nothing was sent, and there is nothing to void

A chunk passes only if all of these conditions hold:

1. The receipt is certified in the ledger that this node has executed.
2. At most `release-window-ms` have passed on the monotonic clock since the receipt was submitted.
   So a partitioned node, which cannot learn of a revocation, soon stops sending, and a restart
   closes every window.
3. This node is not itself submitting a revocation or suspension of the grant, or the withdrawal of
   one of the exchange's consents.
4. The grant is valid according to this node's clock and its *executed* state, durable or not.
5. By the same clock and state, none of the exchange's consents is withdrawn or has ended.

The caller must write each chunk in the same event loop iteration in which the gate lets it pass.

A stopped gate never reopens, whatever happens to the grant. Only if the window has expired may the
provider create a new gate for the same exchange: a long transfer has more chunks, and a read
barrier confirms that this node knows all committed records. The new window starts just before that
barrier.
"""

from dataclasses import dataclass, field

from contracts.consents import NO_CONSENTS, ConsentSet, find_consent_refusal
from contracts.consortium import get_setting
from contracts.grants import find_grant_refusal, get_grant
from contracts.refusals import Refusal
from contracts.state import View
from node.replication.peers.rpc import RpcError

REVOCATION_PENDING = Refusal("grant-revoked", "a revocation of the grant is being submitted")

WINDOW_EXPIRED = "release-window-expired"
"""The only reason for a stop after which a new window may be opened."""


@dataclass(frozen=True, slots=True)
class GateContext:
    """State and clocks that the release gate checks before each chunk.

    Attributes:
        view: The state that the node has executed.
        certified_height: The height of its latest certified block.
        now_ms: Unix time.
        monotonic_ms: The time on a monotonic clock.
    """

    view: View
    certified_height: int
    now_ms: int
    monotonic_ms: int


@dataclass(slots=True)
class PendingRevocations:
    """Grants and consents, by id, whose end or suspension this node is submitting.

    Their releases stop at once, without waiting for the ledger. Several records can be pending for
    one id, so they are counted.
    """

    _counts: dict[bytes, int] = field(default_factory=dict)

    def begin(self, blocked_id: bytes) -> None:
        """Register a record that is about to be submitted."""
        self._counts[blocked_id] = self._counts.get(blocked_id, 0) + 1

    def end(self, blocked_id: bytes) -> None:
        """Unregister a record that was executed or rejected."""
        remaining = self._counts.pop(blocked_id, 1) - 1
        if remaining > 0:
            self._counts[blocked_id] = remaining

    def is_pending(self, blocked_id: bytes) -> bool:
        """Return True if the end or suspension of a grant or consent is being submitted."""
        return blocked_id in self._counts


@dataclass(slots=True)
class ReleaseGate:
    """The gate for one release window of one exchange.

    Attributes:
        submitted_ms: Start of the window on the monotonic clock. It is read before the receipt is
            submitted or, for a later window, before the read barrier.
        height: Height of the block with the receipt, or None while unknown.
        delivered_bytes: Content bytes that have passed.
        stopped: Why no more data may pass, or None while the gate is open.
    """

    grant_id: bytes
    submitted_ms: int
    height: int | None = None
    delivered_bytes: int = 0
    stopped: RpcError | None = None
    consents: ConsentSet = NO_CONSENTS

    def admit(
        self, size_bytes: int, context: GateContext, revocations: PendingRevocations
    ) -> RpcError | None:
        """Decide whether a chunk may be sent now, and count it if so.

        Returns:
            None if the chunk may be sent, otherwise the reason, which is final.
        """
        if self.stopped is None:
            self.stopped = self._find_stop_reason(context, revocations)
        if self.stopped is None:
            self.delivered_bytes += size_bytes
        return self.stopped

    def stop(self, reason: RpcError) -> None:
        """Stop the release permanently. An earlier reason takes precedence."""
        self.stopped = self.stopped or reason

    def override_stop(self, reason: RpcError) -> None:
        """Stop the release permanently, and replace any earlier reason."""
        self.stopped = reason

    def restart_window(self, submitted_ms: int) -> None:
        """Start the window again, just before the outcome of a write is submitted."""
        self.submitted_ms = submitted_ms

    def _find_stop_reason(
        self, context: GateContext, revocations: PendingRevocations
    ) -> RpcError | None:
        if self.height is None or self.height > context.certified_height:
            return RpcError("not-certified", "the receipt is not certified at this node")
        window_ms = get_setting(context.view, "release-window-ms")
        if context.monotonic_ms - self.submitted_ms > window_ms:
            return RpcError(
                "release-window-expired", "the release took too long; send a new request"
            )
        if revocations.is_pending(self.grant_id):
            return RpcError(REVOCATION_PENDING.code, REVOCATION_PENDING.detail)
        if any(map(revocations.is_pending, self.consents.ids)):
            return RpcError("consent-required", "a consent is being withdrawn")
        current = get_grant(context.view, self.grant_id)
        assert current is not None, "the grant of a recorded receipt exists"
        refusal = find_grant_refusal(context.view, current, time_ms=context.now_ms)
        if refusal is None:
            refusal = find_consent_refusal(context.view, self.consents, time_ms=context.now_ms)
        return None if refusal is None else RpcError(refusal.code, refusal.detail)
