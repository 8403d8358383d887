"""Builds a consumer's response without an exchange."""

from contracts.exchanges import ROWS_MEDIA_TYPE, Acknowledgement
from node.gateway.exchange.consumer.data_response import (
    Authorization,
    DataResponse,
    VerifiedContent,
    VerifiedReceipt,
)
from node.gateway.exchange.spool import SpooledResult

ZERO = bytes(32)


def build_response(exchange_id: bytes, result: SpooledResult) -> DataResponse:
    """Wrap a result with a placeholder receipt and grant."""
    receipt = VerifiedReceipt(
        record_id=ZERO,
        height=1,
        leaf_index=1,
        request_blinding=ZERO,
        response_blinding=ZERO,
        acknowledgement=Acknowledgement(ZERO, ZERO, ZERO, ZERO, ZERO),
    )
    return DataResponse(
        exchange_id=exchange_id,
        authorization=Authorization(ZERO, 1, ()),
        receipt=receipt,
        content=VerifiedContent(ROWS_MEDIA_TYPE),
        result=result,
    )
