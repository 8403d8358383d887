"""The consumer's signature on a request, with which a provider can prove that it was asked.

The consumer signs a summary that has only what the receipt will publish, a time and a hash. So the
signature can be verified against the receipt, without learning whom the request was about. The
provider keeps it in its vault; it is not on the ledger.
"""

from hashlib import sha256

from contracts.consortium import KeyState
from contracts.exchanges import ExchangeRequest, request_commitment
from ledger.codec import Format, encode
from ledger.statements import exchange_request_statement
from ledger.types import Hash, Identifier, Natural, PublicKey, Signature


class RequestSummary(Format, frozen=True):
    """The payload of the `exchange-request` statement.

    Attributes:
        created_ms: Unix time of the request, by the consumer's clock.
        request: Commitment to the requested fields and the query, as in the receipt.
        case: Commitment to the case number, as in the receipt.
        actor: Commitment to the official or application, as in the receipt.
        digest: SHA-256 of the encoded ExchangeRequest. Its `nonce`, which is never stored or
            disclosed, blinds the hash.
    """

    consumer: Identifier
    created_ms: Natural
    exchange_id: Hash
    grant_id: Hash
    grant_version: Natural
    request: Hash
    case: Hash
    actor: Hash
    application: Identifier | None
    digest: Hash

    def statement(self, ledger_id: bytes) -> bytes:
        """Return the bytes that the consumer signs."""
        return exchange_request_statement(ledger_id, encode(self))


class RequestSignature(Format, frozen=True):
    """The signature on a RequestSummary, with the two fields that do not follow from the receipt.

    Attributes:
        key: One of the consumer's record keys.
    """

    created_ms: Natural
    digest: Hash
    key: PublicKey
    signature: Signature


def summarize_request(
    first_ledger_id: bytes, request: ExchangeRequest, encoded: bytes
) -> RequestSummary:
    """Return the summary of a request, whose encoding is `encoded`."""
    return RequestSummary(
        consumer=request.consumer,
        created_ms=request.created_ms,
        exchange_id=request.exchange_id,
        grant_id=request.grant_id,
        grant_version=request.grant_version,
        request=request_commitment(first_ledger_id, request),
        case=request.case,
        actor=request.actor,
        application=request.application,
        digest=sha256(encoded).digest(),
    )


def is_revoked_before(key: KeyState, receipt_height: int) -> bool:
    """Return True if a key was revoked in a block before that of a receipt.

    Its signature is then no evidence, because anybody who found the discarded key could have made
    it. For the same reason, a provider releases nothing under such a receipt.
    """
    return key.revoked_height is not None and key.revoked_height < receipt_height
