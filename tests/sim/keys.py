"""Keys of simulated nodes: real Ed25519, or a fast substitute.

A substitute signature is a digest of public key and message, so anybody with the message can
compute it. No run with a lying node relies on its security: liars sign only with their own keys.
"""

from collections.abc import Callable
from functools import cache
from hashlib import sha256

from support.factories import Consortium, signer

from ledger.signatures import Signer, verify

DEPARTMENTS = (
    "civil-affairs",
    "education",
    "health",
    "housing",
    "tourism",
    "transport",
    "water",
)


@cache
def consortium(nodes: int, voters: int) -> Consortium:
    """Return the consortium of this size. Its genesis is made only once."""
    others = (f"wharf-{number:03}" for number in range(nodes - len(DEPARTMENTS)))
    found = Consortium((*DEPARTMENTS[:nodes], *others), voter_count=voters)
    assert found.genesis_file.ledger_id
    return found


def fast_sign(public_key: bytes, message: bytes) -> bytes:
    """Make a substitute signature of 64 bytes."""
    return 2 * sha256(public_key + message).digest()


def fast_check(public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Return True if the signature is a valid substitute or a valid real one."""
    return signature == fast_sign(public_key, message) or verify(public_key, message, signature)


def proposal_keys(founded: Consortium) -> dict[bytes, bytes]:
    """Return the proposal key of each node of genesis."""
    departments = founded.genesis_file.genesis.departments
    return {node.node_id: node.proposal_key for each in departments for node in each.nodes}


class FastRecordSigner(Signer):
    """A department's record key that makes substitute signatures."""

    def sign(self, message: bytes) -> bytes:
        """Make a substitute signature."""
        return fast_sign(self.public_key, message)


@cache
def record_signer(department: str, *, number: int = 0, real: bool) -> Signer:
    """Return a department's record key. Number 0 is the one in genesis."""
    name = f"{department}/records" if number == 0 else f"{department}/records/{number}"
    seed = sha256(b"concordat test key " + name.encode()).digest()
    return Signer(seed) if real else FastRecordSigner(seed)


class NodeKeys:
    """A node's checkpoint and proposal keys. `seen` gets each statement when it is signed."""

    __slots__ = ("_checkpoint", "_proposal", "_seen")

    def __init__(
        self,
        department: str,
        *,
        number: int = 0,
        real: bool,
        seen: Callable[[str, bytes], None] | None,
    ) -> None:
        kind = Signer if real else FastRecordSigner
        names = (f"{department}/{number}/{purpose}" for purpose in ("checkpoint", "proposal"))
        self._checkpoint, self._proposal = (
            signer(name) if real else _fast(kind, name) for name in names
        )
        self._seen = seen

    def sign_checkpoint(self, message: bytes) -> bytes:
        """Sign with the checkpoint key."""
        if self._seen is not None:
            self._seen("checkpoint", message)
        return self._checkpoint.sign(message)

    def sign_proposal(self, message: bytes) -> bytes:
        """Sign with the proposal key."""
        if self._seen is not None:
            self._seen("proposal", message)
        return self._proposal.sign(message)

    def compute_mac(self, message: bytes) -> bytes:
        """Make a keyed digest. `seen` does not get it, because it means nothing to others."""
        return sha256(b"seal" + self._checkpoint.public_key + message).digest()


@cache
def _fast(kind: type[Signer], name: str) -> Signer:
    return kind(sha256(b"concordat test key " + name.encode()).digest())
