"""A node's trust anchor (`ledger.anchors`): the voter chain in the file `node.voters`.

A joining node gets the file from a member or from a backup, and refuses snapshots that do not
follow from it. From then on the node updates the file whenever the voters change, so that the node
that replaces it one day does not have to trust the founding voters.
"""

from contextlib import closing

import structlog

from audit.proofs.build import Unprovable
from audit.proofs.trust import TrustRoot, UnconfirmedProof, describe_anchor
from ledger.anchors import Anchor
from ledger.blocks import VoterSets
from ledger.checkpoints import Certificate
from ledger.errors import LedgerError
from ledger.genesis import GenesisFile
from node.alarms import Alarm
from node.config import Config
from node.errors import ConfigInvalid, Unavailable
from node.replication.runtime.node import Node
from node.replication.runtime.prover import create_prover
from node.system.files import unreadable, write_atomically
from node.system.threads import in_thread

log = structlog.get_logger("concordat")


def load_anchor(config: Config, genesis: GenesisFile) -> Anchor | None:
    """Return this node's trust anchor, or None if it has none. Blocking.

    The anchor of a predecessor ledger counts as none, because the successor's genesis is newer.

    Raises:
        ConfigInvalid: The voter chain file is unreadable or invalid.
    """
    path = config.path(config.node.voters)
    try:
        return TrustRoot(genesis, path.read_bytes()).anchor
    except FileNotFoundError:
        return None
    except OSError as error:
        raise unreadable(error, "node.voters") from None
    except LedgerError as error:
        if genesis.predecessor is not None:
            load_anchor(config, genesis.predecessor)
            return None
        raise ConfigInvalid(
            f"{path} is not a voter chain of this ledger: {error}",
            remedy="Download /verify/voters.json again from a member's node.",
        ) from None


class AnchorUpdater:
    """Moves a node's trust anchor forward to the current voters."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._saved_voters: VoterSets | None = None
        self._last_error = ""

    async def update(self) -> None:
        """Save a new anchor if the voters have changed and this node has the whole ledger.

        If the ledger does not follow from the saved anchor, keep that one and activate an alarm.
        """
        node = self._node
        certificate, voters = node.certificate, node.tip().voters
        if certificate is None or voters == self._saved_voters:
            return
        if node.replica.blocks_behind or node.replica.blocks_missing:
            return
        try:
            self._saved_voters = await in_thread(self._save, certificate, voters)
        except UnconfirmedProof as error:
            detail = (
                f"this node's ledger, at height {certificate.height}, is not certified by the "
                f"voters of its trust anchor ({describe_anchor(error.anchor)}) or their successors"
            )
            node.alarms.activate(Alarm("anchor-mismatch", detail))
        except (ConfigInvalid, Unavailable) as error:
            if str(error) != self._last_error:
                self._last_error = str(error)
                log.warning("trust anchor not updated", error=str(error), remedy=error.remedy)
        except Unprovable:
            pass  # the next update tries again
        else:
            node.alarms.clear("anchor-mismatch")

    def _save(self, certificate: Certificate, voters: VoterSets) -> VoterSets | None:
        """Replace the file unless it has `voters`, and return the voters that it has then."""
        node = self._node
        saved = load_anchor(node.config, node.genesis)
        if saved is not None and saved.voters == voters:
            return voters
        with closing(node.store.snapshot()) as snapshot:
            chain = create_prover(node, snapshot, certificate).voters()
        trust = TrustRoot(node.genesis, chain, trusted=[] if saved is None else [saved])
        trust.confirm(certificate.checkpoint)
        write_atomically(node.config.path(node.config.node.voters), chain)
        return trust.anchor.voters
