"""Attacks by an operator with root access to one node, who can recompute every checksum."""

import tempfile
from pathlib import Path

import msgspec
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch, write_store
from support.leveldb_ledger import dataset

from audit.sources.directory import DirectorySource
from audit.verify.verifier import Verifier
from contracts.grants import parse_grant
from integration.attacks.registry import LEDGER_COPY, attack, flip_bit
from integration.attacks.target_ledger import (
    TargetLedger,
    find_leaf_key,
    finding_codes,
)
from ledger import store_keys
from ledger.codec import encode
from ledger.types import Height


@attack("operator", "altered leaf", "bad-signature", LEDGER_COPY)
def modify_record(target: TargetLedger) -> set[str]:
    """Modifies a word in a stored grant request."""
    key = find_leaf_key(target.branch, "grant.request")
    target.branch.values[key] = target.branch.values[key].replace(b"a test", b"a jest")
    return finding_codes(target.branch)


@attack("operator", "altered leaf", "broken-link", LEDGER_COPY)
def swap_records(target: TargetLedger) -> set[str]:
    """Swaps two approvals within a block."""
    keys = [
        key
        for key, value in sorted(target.branch.values.items())
        if key[:1] == store_keys.LEAF and b"grant.approve" in value
    ][:2]
    values = target.branch.values
    values[keys[0]], values[keys[1]] = values[keys[1]], values[keys[0]]
    return finding_codes(target.branch)


@attack("operator", "missing leaf", "key-missing", LEDGER_COPY)
def delete_record(target: TargetLedger) -> set[str]:
    """Deletes a revocation from the store."""
    del target.branch.values[find_leaf_key(target.branch, "grant.revoke")]
    return finding_codes(target.branch)


@attack("operator", "altered attachment", "attachment-mismatch", LEDGER_COPY)
def modify_item(target: TargetLedger) -> set[str]:
    """Modifies the row count of one receipt in a batch."""
    attached = [
        key
        for key in sorted(target.branch.values)
        if key[:1] == store_keys.ATTACHED and len(target.branch.values[key]) > 1_000
    ]
    key = attached[0]
    target.branch.values[key] = flip_bit(target.branch.values[key], 200)
    return finding_codes(target.branch)


@attack("operator", "altered state", "value-mismatch", LEDGER_COPY)
def restore_revoked_grant(target: TargetLedger) -> set[str]:
    """Resets a revoked grant to approved in the state."""
    key = store_keys.state_key(b"grant/" + target.revoked)
    grant = parse_grant(target.branch.values[key])
    target.branch.values[key] = encode(msgspec.structs.replace(grant, status="approved"))
    return finding_codes(target.branch)


@attack("operator", "altered state", "key-missing", LEDGER_COPY)
def delete_list_item(target: TargetLedger) -> set[str]:
    """Deletes an item from the stored list of a dataset's grants."""
    key = next(key for key in sorted(target.branch.values) if key[:1] == store_keys.LIST_ITEM)
    del target.branch.values[key]
    return finding_codes(target.branch)


@attack("operator", "extra key", "key-unexpected", LEDGER_COPY)
def add_dangling_index_entry(target: TargetLedger) -> set[str]:
    """Adds an index entry for a nonexistent record."""
    target.branch.values[store_keys.record_key(bytes(32))] = bytes(16)
    return finding_codes(target.branch)


@attack("operator", "corrupt file", "file-corrupt", "the corrupt file and its checksum")
def corrupt_file(target: TargetLedger) -> set[str]:
    """Modifies a byte in a store file without updating its checksum."""

    with tempfile.TemporaryDirectory() as folder:
        store = write_store(target.branch, Path(folder) / "data")
        path = max(store.glob("*.log"), key=lambda each: each.stat().st_size)
        data = path.read_bytes()
        path.write_bytes(flip_bit(data, len(data) // 2))
        with DirectorySource(store) as source:
            return {each.code for each in Verifier(target.branch.genesis, source).run().findings}


@attack("operator", "shorter ledger", "older", "the trusted checkpoint's signed note")
def roll_back_store(target: TargetLedger) -> set[str]:
    """Rolls the store back to before a grant was used."""
    seen = target.branch.checkpoint
    earlier = Branch(target.consortium)
    earlier.block(dataset(target.consortium, "health", "vaccinations"))
    earlier.certify(target.consortium.departments)
    return finding_codes(earlier, seen)


@attack("operator", "shorter ledger", "incomplete-block", LEDGER_COPY)
def delete_last_header(target: TargetLedger) -> set[str]:
    """Deletes the last block's header, orphaning its records."""
    last = max(key for key in target.branch.values if key[:1] == store_keys.LEAF)
    del target.branch.values[last]
    return finding_codes(target.branch)


@attack("operator", "other genesis", "ledger-mismatch", "both genesis files and their fingerprints")
def replace_genesis(target: TargetLedger) -> set[str]:
    """Replaces the genesis in the store."""
    other = InMemoryConsortium(settings=(("record-skew-ms", 1_000),)).genesis_file
    target.branch.values[store_keys.GENESIS_MARK] = other.genesis_bytes
    return finding_codes(target.branch)


@attack("operator", "altered Raft log", "entry-invalid", LEDGER_COPY)
def modify_raft_log(target: TargetLedger) -> set[str]:
    """Modifies a Raft log entry to misrepresent a block's origin."""
    key = store_keys.entry_key(3)
    target.branch.values[key] = flip_bit(target.branch.values[key], 60)
    return finding_codes(target.branch)


@attack("operator", "forged certificate", "certificate-invalid", LEDGER_COPY)
def certify_without_quorum(target: TargetLedger) -> set[str]:
    """Adds a block and certifies it with only its own key."""
    target.branch.block()
    target.branch.certify(("health",))
    return finding_codes(target.branch)


@attack("operator", "forged certificate", "certificate-invalid", LEDGER_COPY)
def reuse_certificate(target: TargetLedger) -> set[str]:
    """Presents an earlier block's certificate for a later block."""
    height = target.branch.checkpoint.height
    target.branch.block()
    values = target.branch.values
    values[store_keys.certificate_key(Height(height + 1))] = values[
        store_keys.certificate_key(Height(height))
    ]
    return finding_codes(target.branch)
