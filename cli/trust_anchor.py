"""Checks a voter chain against the saved trust anchor, and saves the chain of a login."""

from base64 import b64decode

from audit.proofs.trust import TrustRoot, UnconfirmedProof, describe_anchor
from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from cli.client import Client
from cli.output import CommandError, ExitCode
from ledger.checkpoints import Checkpoint
from ledger.errors import LedgerError
from ledger.genesis import GenesisFile
from ledger.proofs import check_consistency
from ledger.tree import hashes_of
from ledger.types import TreeSize


def confirm_source(source: str, genesis: GenesisFile, chain: bytes) -> None:
    """Raise `CommandError` if the saved anchor does not confirm the voter chain of `source`."""
    trusted = TrustedCheckpointStore().list_anchors(genesis.ledger_id)
    trust = TrustRoot(genesis, chain, trusted=trusted)
    assert trust.anchor.checkpoint is not None, "a voter chain ends at a certified block"
    try:
        trust.confirm(trust.anchor.checkpoint)
    except UnconfirmedProof as error:
        raise CommandError(
            f"{source} is unconfirmed: {error}",
            "Use a current node, mirror or ledger export.",
            exit_code=ExitCode.UNCONFIRMED,
        ) from None


def save_voter_chain(genesis: GenesisFile, chain: bytes, client: Client) -> str:
    """Make the end of a voter chain the trust anchor, unless the saved one is newer.

    The node must prove that both have one history. Otherwise a login could replace the anchor
    with a forgery, or erase the checkpoint by which an audit detects a rewritten ledger.

    Returns:
        The height and date of the anchor that is now saved, in words.

    Raises:
        InvalidProof: The chain is invalid.
        CommandError: The node does not prove that.
    """
    store, ledger_id = TrustedCheckpointStore(), genesis.ledger_id
    anchor, saved = TrustRoot(genesis, chain).anchor, store.load(ledger_id)
    assert anchor.checkpoint is not None, "a voter chain ends at a certified block"
    if saved is not None and not _proves_one_history(client, saved, anchor.checkpoint):
        raise CommandError(
            f"{client.url} does not prove that --voters ({describe_anchor(anchor)}) and the saved "
            f"trust anchor (height {saved.height}) have the same history",
            "Try a node that is up to date. If that fails too, one of them is forged or the ledger "
            "has forked: tell the consortium. If other departments confirm the voter chain, move "
            f"{store.get_path(ledger_id)} elsewhere as evidence, and log in again.",
            exit_code=ExitCode.UNCONFIRMED,
        )
    if saved is not None and anchor.height >= saved.height:
        # Former voters can append their own blocks to the genuine history.
        confirm_source("--voters", genesis, chain)
    if anchor.height >= TrustRoot(genesis, store.load_chain(ledger_id)).anchor.height:
        store.save(anchor, chain)
    [current] = store.list_anchors(ledger_id)
    return describe_anchor(current)


def _proves_one_history(client: Client, one: Checkpoint, other: Checkpoint) -> bool:
    old, new = sorted((one, other), key=lambda checkpoint: checkpoint.tree_size)
    if old.tree_size == new.tree_size:
        return old == new
    try:
        proof = client.get("/v1/ledger/consistency", old=old.tree_size, new=new.tree_size)
        check_consistency(
            old_size=TreeSize(old.tree_size),
            old_root=old.root,
            new_size=TreeSize(new.tree_size),
            new_root=new.root,
            proof=hashes_of(b"".join(map(b64decode, proof["hashes"]))),
        )
    except CommandError, LedgerError, KeyError, TypeError, ValueError:
        return False
    return True
