"""Human-readable names for store keys (`ledger.store_keys`)."""

from ledger import store_keys

KEY_KINDS: dict[bytes, str] = {
    store_keys.ATTACHED: "attachment",
    store_keys.BLOCK: "block",
    store_keys.CERTIFICATE: "certificate",
    store_keys.DOCUMENT: "document",
    store_keys.ENTRY: "Raft entry",
    store_keys.LIST_ITEM: "list item",
    store_keys.LEAF: "leaf",
    store_keys.MARK: "mark",
    store_keys.NONCE: "nonce",
    store_keys.OWN_SIGNATURE: "own signature",
    store_keys.STATE_PAGE: "state page",
    store_keys.RECORD: "record",
    store_keys.CHANGED: "changed state keys",
    store_keys.TILE: "tile",
    store_keys.STATE_VALUE: "state value",
    store_keys.PROMISE: "promise",
    store_keys.EVIDENCE: "evidence",
}


def describe_key(key: bytes) -> str:
    """Return a description of a store key for use in findings, for example "leaf 340"."""
    kind = KEY_KINDS.get(key[:1])
    if kind is None:
        return f"key {key[:40].hex()}"
    suffix = key[1:]
    if len(suffix) == 8 and key[:1] not in (store_keys.STATE_PAGE, store_keys.STATE_VALUE):
        return f"{kind} {store_keys.read_number(suffix)}"
    return f"{kind} {suffix[:40].hex()}"
