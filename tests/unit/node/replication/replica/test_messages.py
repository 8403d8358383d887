"""`messages`: limits that bound the cost of decoding a message."""

import pytest

from ledger.codec import encode
from ledger.errors import Malformed
from node.replication.replica.messages import (
    PEER_MESSAGE,
    RECORD_BYTES_MIN,
    CertifiedBlocks,
    ServedBlock,
)


def blocks_of(record: bytes) -> bytes:
    return encode(CertifiedBlocks(0, (ServedBlock((record,), b""),), b"", (), ()))


def test_record_below_minimum_size_is_malformed() -> None:
    PEER_MESSAGE.decode(blocks_of(bytes(RECORD_BYTES_MIN)))
    with pytest.raises(Malformed):
        PEER_MESSAGE.decode(blocks_of(bytes(RECORD_BYTES_MIN - 1)))
