"""Writes: service calls that change something at the provider, and so must happen at most once.

    write.request ──> the named node calls the service ──> write.outcome

Both records come from the provider. A write's id derives from the client's idempotency key, so the
ledger refuses a second request however it reaches the provider. The only exception is a write that
is safe to repeat (`WriteState.may_repeat`).

The only receipt of a write is certified before its request. It tags the persons whom the write
names and counts against the grant's limits, whatever happens afterwards (decision 0045).

| what       | bytes                                                                        |
|------------|------------------------------------------------------------------------------|
| blinding   | SHA-256("concordat/write/blinding/v1" ‖ 00 ‖ first ledger id ‖               |
|            | encoded (consumer, owner of the key, idempotency key))                       |
| write id   | SHA-256("concordat/write/id/v1" ‖ 00 ‖ blinding)                             |
| `call`     | commitment of the role `write` to the encoded (provider, dataset, call JSON) |

Every node of the consumer can thus recognize a retry from the ledger alone. In return, the
commitments of a write are only as secret as its idempotency key.
"""

from hashlib import sha256
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from contracts.catalogue import get_dataset
from contracts.consortium import may_act_for
from contracts.exchanges import commitment
from contracts.grant_lifecycle import current_event
from contracts.grants import Grant, GrantEvent, find_grant_refusal, get_grant
from contracts.refusals import Refusal
from contracts.services import Operation, OperationName
from contracts.state import Context, View, read, write_count_key, write_key
from ledger.codec import Decoder, Format, encode
from ledger.types import Hash, Identifier, NodeId

Outcome = Literal["completed", "rejected", "unknown"]


class WriteRequest(Format, frozen=True):
    """Body of `write.request`. The author is the provider.

    Attributes:
        consumer: The grant's consumer. It is repeated here, like the dataset, so that the proof of
            an outcome needs no other record.
        application: The consumer's application, or None for a steward.
        node_id: The only node that may call the service for this request.
        exchange_id: The exchange whose receipt tags and counts the write.
        call: Commitment to the service and the call.
    """

    write_id: Hash
    grant_id: Hash
    consumer: Identifier
    application: Identifier | None
    dataset: Identifier
    operation: OperationName
    node_id: Hash
    exchange_id: Hash
    call: Hash


class WriteOutcome(Format, frozen=True):
    """Body of `write.outcome`. The author is the provider.

    Attributes:
        request: The body of the open request.
        outcome: A write that is `rejected` without a status was never sent.
        status: The service's HTTP status code, or None if it did not respond.
        response: Commitment to the response, as in a receipt, or None if none can be released.
    """

    request: WriteRequest
    outcome: Outcome
    status: Annotated[int, Meta(ge=200, le=599)] | None = None
    response: Hash | None = None

    @property
    def was_never_sent(self) -> bool:
        """True if the service did not get the request."""
        return self.outcome == "rejected" and self.status is None


class WriteState(Format, frozen=True):
    """The latest request for a write id, as stored in the state.

    Attributes:
        idempotent: Whether the operation was declared idempotent when it was requested.
        requested: The author, height and time of the request.
        result: None while the request is open.
        outcome_record: Id of the `write.outcome` record, or None while the request is open.
    """

    request: WriteRequest
    idempotent: bool
    request_record: Hash
    requested: GrantEvent
    result: WriteOutcome | None = None
    outcome_record: Hash | None = None

    @property
    def was_never_sent(self) -> bool:
        """True if the provider has certified that the service did not get the request."""
        return self.result is not None and self.result.was_never_sent

    @property
    def may_repeat(self) -> bool:
        """True if the write was never sent, or is idempotent and has the outcome `unknown`."""
        is_unknown = self.result is not None and self.result.outcome == "unknown"
        return self.was_never_sent or (is_unknown and self.idempotent)


_WRITE: Decoder[WriteState] = Decoder(WriteState, what="write", bytes_max=4096)


def get_write(view: View, consumer: str, write_id: bytes) -> WriteState | None:
    """Return a consumer's write, or None if it was never requested."""
    return read(view, write_key(consumer, write_id), _WRITE)


def derive_write_blinding(first_ledger_id: bytes, *, consumer: str, owner: str, key: str) -> bytes:
    """Derive the 32-byte request blinding of a write from an application's idempotency key."""
    scoped_key = encode((consumer, owner, key))
    return sha256(b"concordat/write/blinding/v1\x00" + first_ledger_id + scoped_key).digest()


def derive_write_id(blinding: bytes) -> bytes:
    """Derive a write's 32-byte id from its request blinding."""
    return sha256(b"concordat/write/id/v1\x00" + blinding).digest()


def call_commitment(first_ledger_id: bytes, grant: Grant, *, blinding: bytes, call: bytes) -> bytes:
    """Compute the commitment to a grant's service and to a call, as `encode_write` gives it.

    Unlike a receipt's request commitment, it stays the same if the grant is amended or replaced.
    """
    content = encode((grant.request.provider, grant.request.dataset, call))
    return commitment(first_ledger_id, role="write", blinding=blinding, content=content)


def classify_status(status: int | None) -> Outcome:
    """Return the outcome of a write that was sent, given the service's status code, if any.

    A server error, or a redirect other than 303 (RFC 9110 §15.4.4), leaves the effect open.
    """
    if status is None:
        return "unknown"
    if status < 300 or status == 303:
        return "completed"
    return "rejected" if 400 <= status < 500 else "unknown"


def get_write_operation(view: View, grant: Grant, name: str) -> Operation | None:
    """Return an operation of a grant's service, or None unless it exists and is a write."""
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    service = None if dataset is None else dataset.service
    operation = None if service is None else service.get_operation(name)
    return operation if operation is not None and operation.effect == "write" else None


def record_request(context: Context, body: WriteRequest) -> Refusal | None:
    """Record that a node is about to call a service. The grant must be valid at this point.

    Receipts enforce the grant's limits, so a grant can never have more requests than receipts.
    """
    state = context.state
    grant = get_grant(state, body.grant_id)
    if grant is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    refusal = _find_parties_refusal(context, grant, body) or find_grant_refusal(
        state, grant, time_ms=context.time_ms
    )
    if refusal is not None:
        return refusal
    operation = get_write_operation(state, grant, body.operation)
    if operation is None or body.dataset != grant.request.dataset:
        return Refusal("invalid-write", f"{body.operation} is not a write of the grant's service")
    if body.operation not in grant.request.fields:
        return Refusal("field-not-granted", body.operation)
    previous = get_write(state, body.consumer, body.write_id)
    if previous is not None and not (previous.may_repeat and previous.request.call == body.call):
        return Refusal("write-exists", f"requested at height {previous.requested.height}")
    count = (state.read_int(write_count_key(body.grant_id)) or 0) + 1
    if count > grant.exchanges:
        return Refusal("exceeds-receipts", f"{count} writes in {grant.exchanges} exchanges")
    state.put(write_count_key(body.grant_id), count.to_bytes(8, "big"))
    write = WriteState(body, operation.idempotent, context.record_id, current_event(context))
    state.put_value(write_key(body.consumer, body.write_id), write)
    return None


def _find_parties_refusal(context: Context, grant: Grant, body: WriteRequest) -> Refusal | None:
    if grant.request.provider != context.department:
        return Refusal("not-the-provider", f"{grant.request.provider} provides this service")
    if grant.consumer != body.consumer:
        return Refusal("not-the-consumer", f"{grant.consumer} holds this grant")
    if body.application not in (None, *grant.request.applications):
        return Refusal("application-not-granted", f"the grant does not name {body.application}")
    if not may_act_for(context.state, NodeId(body.node_id), context.department):
        return Refusal("invalid-write", f"the node does not act for {context.department}")
    return None


def record_outcome(context: Context, body: WriteOutcome) -> Refusal | None:
    """Record the outcome of an open request. Allowed even after the grant has ended."""
    request = body.request
    write = get_write(context.state, request.consumer, request.write_id)
    if write is None or write.request != request or write.result is not None:
        return Refusal("write-not-open", request.write_id.hex())
    if write.requested.department != context.department:
        return Refusal("not-the-provider", f"{write.requested.department} provides this service")
    if not body.was_never_sent and body.outcome != classify_status(body.status):
        return Refusal("invalid-write", f"the status contradicts the outcome {body.outcome}")
    settled = msgspec.structs.replace(write, result=body, outcome_record=context.record_id)
    context.state.put_value(write_key(request.consumer, request.write_id), settled)
    return None
