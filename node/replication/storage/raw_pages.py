"""Reads pages of a store's raw keys and values, for auditors who verify a node remotely."""

from audit.evidence.statements import encode_served_proposal
from ledger import store_keys
from ledger.checkpoints import Certificate
from ledger.types import Height, LeafIndex
from node.replication.replica.ports import StoreReader

PAGE_BYTES_MAX = 8 * 1024 * 1024
"""A page ends once this many bytes have been read."""

Pairs = list[tuple[bytes, bytes]]


def read_leaves(reader: StoreReader, *, start: int, count: int) -> tuple[Pairs, int]:
    """Return at most `count` leaves with their attachments, and the index of the next leaf."""
    pairs: Pairs = []
    size = 0
    index = start
    stop = store_keys.leaf_key(LeafIndex(start + count))
    for key, leaf in reader.scan(store_keys.leaf_key(LeafIndex(start)), stop):
        pairs.append((key, leaf))
        attached_key = store_keys.attached_key(LeafIndex(index))
        attached = reader.get(attached_key)
        if attached is not None:
            pairs.append((attached_key, attached))
            size += len(attached)
        index += 1
        size += len(leaf)
        if size > PAGE_BYTES_MAX:
            break
    return pairs, index


def read_certificates(reader: StoreReader, latest: Certificate | None) -> Pairs:
    """Return all stored certificates and `latest`, which may not be stored yet, by height."""
    prefix = store_keys.CERTIFICATE
    certificates = dict(reader.scan(prefix, store_keys.prefix_end(prefix)))
    if latest is not None:
        key = store_keys.certificate_key(Height(latest.height))
        certificates.setdefault(key, latest.to_bytes())
    return sorted(certificates.items())


def read_statements(reader: StoreReader, ledger_id: bytes, after: bytes) -> tuple[Pairs, bytes]:
    """Return the Raft proposals, own signatures and evidence that follow the key `after`.

    Returns:
        The page, and `after` for the next one, which is empty on the last page.
    """
    pairs: Pairs = []
    size = 0
    for prefix in (store_keys.ENTRY, store_keys.OWN_SIGNATURE, store_keys.EVIDENCE):
        first = max(prefix, after + b"\x00")
        previous = reader.get(after) if after[:1] == store_keys.ENTRY == prefix else None
        for key, stored in reader.scan(first, store_keys.prefix_end(prefix)):
            value: bytes | None = stored
            if prefix == store_keys.ENTRY:
                value = encode_served_proposal(stored, previous, ledger_id)
                previous = stored
            if value is not None:
                pairs.append((key, value))
            size += len(stored)
            if size > PAGE_BYTES_MAX:
                return pairs, key
    return pairs, b""
