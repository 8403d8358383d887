"""Keys of simulated nodes: real Ed25519, or a fast fake.

A fake signature is a hash of the public key and the message, so anyone can compute it. No run
relies on its security: Byzantine nodes sign only with their own keys.
"""

from collections.abc import Callable
from functools import cache
from hashlib import sha256

from support.factories import InMemoryConsortium, signer

from ledger.signatures import Signer, is_valid_signature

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
def consortium(nodes: int, voters: int) -> InMemoryConsortium:
    """Return the cached consortium of this size."""
    others = (f"wharf-{number:03}" for number in range(nodes - len(DEPARTMENTS)))
    result = InMemoryConsortium((*DEPARTMENTS[:nodes], *others), voter_count=voters)
    assert result.genesis_file.ledger_id
    return result


def fast_sign(public_key: bytes, message: bytes) -> bytes:
    """Return a fake 64-byte signature."""
    return 2 * sha256(public_key + message).digest()


def fast_check(public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Verify a signature that may be fake or real."""
    return signature == fast_sign(public_key, message) or is_valid_signature(
        public_key, message, signature
    )


def proposal_keys(base_consortium: InMemoryConsortium) -> dict[bytes, bytes]:
    """Return the proposal key of each genesis node."""
    departments = base_consortium.genesis_file.genesis.departments
    return {
        node.node_id: node.proposal_key for department in departments for node in department.nodes
    }


class FastRecordSigner(Signer):
    """A signer that produces fake signatures."""

    def sign(self, message: bytes) -> bytes:
        return fast_sign(self.public_key, message)


@cache
def record_signer(department: str, *, number: int = 0, real: bool) -> Signer:
    """Return a department's record key. Number 0 is the one in genesis."""
    name = f"{department}/records" if number == 0 else f"{department}/records/{number}"
    seed = sha256(b"concordat test key " + name.encode()).digest()
    return Signer(seed) if real else FastRecordSigner(seed)


class NodeKeys:
    """A node's checkpoint and proposal keys. `on_sign` is called with each signed statement."""

    __slots__ = ("_checkpoint", "_on_sign", "_proposal")

    def __init__(
        self,
        department: str,
        *,
        number: int = 0,
        real: bool,
        on_sign: Callable[[str, bytes], None] | None,
    ) -> None:
        signer_class = Signer if real else FastRecordSigner
        names = (f"{department}/{number}/{purpose}" for purpose in ("checkpoint", "proposal"))
        self._checkpoint, self._proposal = (
            signer(name) if real else _fast(signer_class, name) for name in names
        )
        self._on_sign = on_sign

    def sign_checkpoint(self, message: bytes) -> bytes:
        """Sign with the checkpoint key."""
        if self._on_sign is not None:
            self._on_sign("checkpoint", message)
        return self._checkpoint.sign(message)

    def sign_proposal(self, message: bytes) -> bytes:
        """Sign with the proposal key."""
        if self._on_sign is not None:
            self._on_sign("proposal", message)
        return self._proposal.sign(message)

    def compute_mac(self, message: bytes) -> bytes:
        """Compute a MAC. It is not reported to `on_sign`, since other nodes cannot verify it."""
        return sha256(b"seal" + self._checkpoint.public_key + message).digest()


@cache
def _fast(signer_class: type[Signer], name: str) -> Signer:
    return signer_class(sha256(b"concordat test key " + name.encode()).digest())
