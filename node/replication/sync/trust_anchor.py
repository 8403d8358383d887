"""A node's trust anchor (`ledger.anchors`): the voter chain in the file `node.voters`.

A joining node gets the file from a member or from a backup, and is not ready unless its ledger
follows from it. From then on the node updates the file whenever the voters change, so that the node
that replaces it one day does not have to trust the founding voters.
"""

from contextlib import closing

import structlog

from audit.file_limits import VOTER_CHAIN_FILE
from audit.proofs.build import Unprovable
from audit.proofs.trust import TrustRoot, UnconfirmedProof, describe_anchor
from common.text_files import read_text_file
from ledger.anchors import Anchor
from ledger.blocks import VoterSets
from ledger.checkpoints import Certificate
from ledger.errors import LedgerError
from ledger.genesis import GenesisFile
from node.alarms import Alarm
from node.config import Config
from node.errors import ConfigInvalid, NodeError, Unavailable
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
        return TrustRoot(genesis, read_text_file(path, VOTER_CHAIN_FILE)).anchor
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

    async def update(self) -> bool:
        """Return whether the ledger follows from the anchor, and save a newer anchor if needed.

        On a mismatch, keep the saved anchor and activate an alarm.
        """
        node = self._node
        certificate = node.certificate
        if certificate is None:
            return False
        if node.tip().voters == self._saved_voters:
            return True
        try:
            await in_thread(self._confirm_and_save, certificate)
        except UnconfirmedProof as error:
            detail = (
                f"this node's ledger, at height {certificate.height}, is not certified by the "
                f"voters of its trust anchor ({describe_anchor(error.anchor)}) or their successors"
            )
            node.alarms.activate(Alarm("anchor-mismatch", detail))
            return False
        except ConfigInvalid as error:
            self._log_once(error)
            return False
        except Unprovable:
            return False  # the next update tries again
        except Unavailable as error:  # only saving has failed
            self._log_once(error)
        node.alarms.clear("anchor-mismatch")
        return True

    def _log_once(self, error: NodeError) -> None:
        if str(error) != self._last_error:
            self._last_error = str(error)
            log.warning("trust anchor not updated", error=str(error), remedy=error.remedy)

    def _confirm_and_save(self, certificate: Certificate) -> None:
        node = self._node
        saved = load_anchor(node.config, node.genesis)
        with closing(node.store.snapshot()) as snapshot:
            chain = create_prover(node, snapshot, certificate).voters()
        trust = TrustRoot(node.genesis, chain, trusted=[] if saved is None else [saved])
        trust.confirm(certificate.checkpoint)
        if saved is None or saved.voters != trust.anchor.voters:
            write_atomically(node.config.path(node.config.node.voters), chain)
        self._saved_voters = trust.anchor.voters
