"""The limits with which commands and nodes read proofs and voter chains from files."""

from audit.proofs.format import PROOF_BYTES_MAX
from audit.proofs.trust import CHAIN_BYTES_MAX
from common.bounded_files import FileLimit

PROOF_FILE = FileLimit("a proof", PROOF_BYTES_MAX)

VOTER_CHAIN_FILE = FileLimit("a voter chain", CHAIN_BYTES_MAX)
