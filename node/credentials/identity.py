"""A node's private keys and secret: one small file each, mode 0600, never shown.

| file              | purpose                                                        |
|-------------------|----------------------------------------------------------------|
| `checkpoint.key`  | signs checkpoints; its public key is the node's id             |
| `proposal.key`    | signs proposals while the node leads                           |
| `record.key`      | signs the department's records                                 |
| `record.next.key` | the next record key, during a rotation                         |
| `tls.key`         | identifies the node to its peers                               |
| `publication.key` | the node's own transparency-log signature                      |
| `secret.key`      | derives nonces, and encrypts what the node keeps for itself    |

Each holds 32 bytes in hexadecimal: an Ed25519 seed (RFC 8032 §5.1.5), or the secret. If a recovery
draws another next record key, the earlier one stays as `record.next.TIME.key`. Two more files may
be beside them. `spent.json` says why these keys must never be used again. `vault.made` says
that this node has a vault (`node.exchange.vault`).
"""

import hmac
import json
import os
import secrets
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from tempfile import TemporaryDirectory

from contracts.consortium import check_genesis
from ledger.errors import LedgerError
from ledger.genesis import GenesisFile, NodeDescription, parse_enrolment_file, parse_genesis_file
from ledger.signatures import Signer
from ledger.statements import key_recovery_statement, record_key_statement
from node.config import Config
from node.errors import ConfigInvalid, IdentityInvalid, KeysLost, Unavailable
from node.system.files import give_owner, private_folder, unavailable, write_whole

_SIGNING = ("checkpoint", "proposal", "record", "tls", "publication")
_ALL = (*_SIGNING, "secret")
_NEXT_RECORD_KEY = "record.next.key"
_KEPT_BY_DEPARTMENT = ("record", "secret")


class Identity:
    """A node's loaded keys. It signs with them, and shows only public keys."""

    __slots__ = ("_secret", "_seeds", "_signers")

    def __init__(self, seeds: dict[str, bytes]) -> None:
        self._seeds = seeds
        self._signers = {name: Signer(seeds[name]) for name in _SIGNING}
        self._secret = seeds["secret"]

    def __repr__(self) -> str:
        return f"Identity({self.node_id.hex()[:16]}…)"

    @property
    def node_id(self) -> bytes:
        """The public checkpoint key, which identifies this node."""
        return self._signers["checkpoint"].public_key

    @property
    def record_key(self) -> bytes:
        """The public key with which this node signs its department's records."""
        return self._signers["record"].public_key

    @property
    def tls_seed(self) -> bytes:
        """The seed of the TLS key, for the TLS library alone."""
        return self._seeds["tls"]

    def sign_checkpoint(self, message: bytes) -> bytes:
        """Sign with the checkpoint key."""
        return self._signers["checkpoint"].sign(message)

    def sign_proposal(self, message: bytes) -> bytes:
        """Sign with the proposal key."""
        return self._signers["proposal"].sign(message)

    def compute_mac(self, message: bytes) -> bytes:
        """Return a keyed digest that only this node can make, 32 bytes."""
        return self.derive("seal", self.node_id, message)

    def sign_record(self, message: bytes) -> bytes:
        """Sign with the record key."""
        return self._signers["record"].sign(message)

    @property
    def publication_key(self) -> bytes:
        """The public key of this node's own claims for transparency-log tools."""
        return self._signers["publication"].public_key

    def sign_publication(self, message: bytes) -> bytes:
        """Sign with the publication key."""
        return self._signers["publication"].sign(message)

    def sign_all(self, message: bytes) -> tuple[bytes, ...]:
        """Sign with every key, in the order of `Department.keys()` for one node."""
        order = ("record", "checkpoint", "proposal", "tls", "publication")
        return tuple(self._signers[name].sign(message) for name in order)

    def derive(self, purpose: str, *parts: bytes) -> bytes:
        """Derive 32 secret bytes for one purpose. Equal parts give equal bytes."""
        message = purpose.encode() + b"\x00"
        for part in parts:
            message += len(part).to_bytes(4, "big") + part
        return hmac.digest(self._secret, message, "sha256")

    def description(self, *, rpc_address: str) -> NodeDescription:
        """Return the node's description, as its department enrols it."""
        return NodeDescription(
            node_id=self.node_id,
            proposal_key=self._signers["proposal"].public_key,
            tls_key=self._signers["tls"].public_key,
            publication_key=self._signers["publication"].public_key,
            rpc_address=rpc_address,
        )


def identity_for_vault(secret: bytes) -> Identity:
    """Return an identity that opens the vault of this secret. Its signing keys are drawn anew."""
    return Identity({name: secrets.token_bytes(32) for name in _SIGNING} | {"secret": secret})


def create_identity(folder: Path, *, keep: Mapping[str, bytes] | None = None) -> Identity:
    """Draw new keys into `folder`, which must not hold any: all of them or none.

    keep: seeds by name to use instead of new ones. Raises IdentityInvalid, or Unavailable if the
    keys cannot be written.
    """
    taken = IdentityInvalid(
        f"{folder} holds keys already", remedy="Keys are never overwritten: choose another."
    )
    if any((folder / f"{name}.key").exists() for name in _ALL):
        raise taken
    private_folder(folder)
    try:
        with TemporaryDirectory(prefix=".drawn.", dir=folder) as drawn:
            give_owner(Path(drawn), like=folder)
            for name in _ALL:
                write_secret(
                    Path(drawn, f"{name}.key"), (keep or {}).get(name, secrets.token_bytes(32))
                )
            (folder / f"{_ALL[0]}.key").touch(0o600, exist_ok=False)  # one of two commands gets it
            for name in _ALL:
                Path(drawn, f"{name}.key").rename(folder / f"{name}.key")
    except FileExistsError:
        raise taken from None
    except OSError as error:
        raise unavailable(error, folder) from None
    return load_identity(folder)


def write_secret(path: Path, secret: bytes) -> None:
    """Write a key or secret as `read_secret` reads it. Raises Unavailable."""
    write_whole(path, f"{secret.hex()}\n".encode(), mode=0o600)


def draw_record_key(
    folder: Path,
    *,
    ledger_id: bytes,
    department: str,
    holder: str,
    recovery: Signer | None = None,
    host: str | None = None,
) -> dict[str, str | int]:
    """Draw the next record key beside the present one. Returns what `signed_record_key` does.

    host: the department whose node will sign with the key, if that is another one. A key that was
    drawn before and is not in use yet stays the next one, but not in a recovery or for a host: a
    thief may have it too. It is kept, because its record may be on its way. Raises IdentityInvalid
    or Unavailable.
    """
    path = folder / _NEXT_RECORD_KEY
    if (recovery or host) and path.exists():
        path.rename(folder / f"record.next.{time.time_ns()}.key")
    if not path.exists():
        write_secret(path, secrets.token_bytes(32))
    fields = signed_record_key(
        Signer(read_secret(path)),
        ledger_id=ledger_id,
        department=department,
        holder=holder,
        recovery=recovery,
    )
    return fields if host is None else fields | {"host": host}


def signed_record_key(
    signer: Signer,
    *,
    ledger_id: bytes,
    department: str,
    holder: str,
    recovery: Signer | None = None,
) -> dict[str, str | int]:
    """Return the fields of a `key.add` record: key and signature in hexadecimal, and the holder.

    recovery: the recovery key, for the fields of a `key.recover` record instead.
    """
    key = signer.public_key
    fields: dict[str, str | int] = {"key": key.hex(), "holder": holder}
    if recovery is None:
        statement = record_key_statement(ledger_id, department=department, key=key)
    else:
        signed_ms = time.time_ns() // 1_000_000
        statement = key_recovery_statement(
            ledger_id, department=department, key=key, holder=holder, signed_ms=signed_ms
        )
        fields |= {"department": department, "signed_ms": signed_ms}
        fields["recovery_signature"] = recovery.sign(statement).hex()
    return fields | {"signature": signer.sign(statement).hex()}


def _next_record_keys(folder: Path) -> list[Path]:
    """Return the files of the record keys that were drawn and are not in use, the newest first."""
    return sorted(folder.glob("record.next*.key"), reverse=True)  # digits are before letters


def use_record_key(folder: Path, *, counts: Callable[[bytes], bool]) -> tuple[str, str]:
    """Replace the present record key by the next one that counts. The present one is destroyed.

    So are those that were drawn before the next one. counts: returns True if the ledger takes
    records by this public key. Until it does, the present key stays. Returns both public keys in
    hexadecimal, the old one first. Raises IdentityInvalid if there is no next key, or if none
    counts.
    """
    drawn = _next_record_keys(folder)
    if not drawn:
        raise IdentityInvalid(
            f"{folder / _NEXT_RECORD_KEY} is not there",
            remedy="If this command has put it in use already, start the node. If not, draw it "
            "first: `concordat-node record-key new`.",
        )
    old = Signer(read_secret(folder / "record.key")).public_key
    keys = [Signer(read_secret(path)).public_key for path in drawn]
    at = next((at for at, key in enumerate(keys) if counts(key)), None)
    if at is None:
        raise IdentityInvalid(
            f"the ledger, as this node has it, does not name the key {keys[0].hex()}",
            remedy="Start the node. Add the key with `concordat consortium add-key`; if it was "
            "drawn with --recover, another member runs `concordat consortium recover-key` instead. "
            "Try again once that is certified.",
        )
    os.replace(drawn[at], folder / "record.key")
    for path in drawn[at + 1 :]:
        path.unlink()
    return old.hex(), keys[at].hex()


def load_identity(folder: Path) -> Identity:
    """Load the keys in `folder`. Raises IdentityInvalid or KeysLost with the file that is wrong."""
    spent = read_spent(folder)
    if spent is not None and not (folder / "checkpoint.key").exists():
        raise IdentityInvalid(
            f"{spent[1]}: the keys in {folder} are destroyed",
            remedy="There is nothing to run any more; `concordat-node init` with `--join` makes a "
            "new node in a new folder.",
        )
    return Identity({name: read_secret(folder / f"{name}.key") for name in _ALL})


def read_secret(path: Path) -> bytes:
    """Read 32 bytes from a file of mode 0600.

    Raises KeysLost if there are none, IdentityInvalid if others may read them, Unavailable if the
    file is there and cannot be read.
    """
    try:
        if path.stat().st_mode & 0o077:
            raise IdentityInvalid(f"{path} can be read by others", remedy=f"chmod 600 {path}")
        content = bytes.fromhex(path.read_text(encoding="ascii").strip())
    except FileNotFoundError:
        raise KeysLost(f"cannot read {path}: it is not there") from None
    except OSError as error:
        raise unavailable(error, path) from None
    except ValueError:
        raise KeysLost(f"{path} is not 32 bytes in hexadecimal") from None
    if len(content) != 32:
        raise KeysLost(f"{path} is not 32 bytes in hexadecimal")
    return content


def mark_spent(folder: Path, *, standing: str, detail: str) -> None:
    """Mark the keys in `folder` as never to be used again. The mark is durable on return.

    The first mark stays. Raises Unavailable if it cannot be written.
    """
    path = folder / "spent.json"
    if path.exists():
        return
    content = json.dumps({"standing": standing, "detail": detail}, indent=2) + "\n"
    try:
        write_whole(path, content.encode(), mode=0o600)
    except Unavailable as error:
        raise Unavailable(
            f"the keys cannot be marked as spent: {error}",
            remedy="Do not start this node again under these keys.",
        ) from None


def destroy_keys(folder: Path) -> None:
    """Destroy a retired node's signing keys. Record key and secret stay, for the department."""
    for name in _ALL:
        path = folder / f"{name}.key"
        if name in _KEPT_BY_DEPARTMENT or not path.exists():
            continue
        with path.open("r+b") as file:
            file.write(bytes(path.stat().st_size))
            file.flush()
            os.fsync(file.fileno())
        path.unlink()


def read_spent(folder: Path) -> tuple[str, str] | None:
    """Return standing and detail if the keys are spent, else None. A damaged mark counts as one."""
    path = folder / "spent.json"
    try:
        content = json.loads(path.read_text(encoding="utf-8"))
        return str(content["standing"]), str(content["detail"])
    except FileNotFoundError:
        return None
    except (OSError, ValueError, KeyError, TypeError):
        return "rolled-back", f"{path} is there and cannot be read"


def load_genesis(path: Path) -> GenesisFile:
    """Load a genesis file and check it against the rules. Raises ConfigInvalid or LedgerError."""
    try:
        content = path.read_bytes()
    except FileNotFoundError:
        raise ConfigInvalid(
            f"{path} is not there",
            remedy="Put the signed genesis file beside node.toml. If it has another name, correct "
            "node.genesis.",
        ) from None
    except OSError as error:
        raise ConfigInvalid(f"cannot read {path}: {error.strerror}") from None
    return _checked_genesis(content)


@lru_cache(maxsize=1)
def _checked_genesis(content: bytes) -> GenesisFile:
    """Parse and check a genesis file. A running node reads the same one every ten seconds.

    Raises LedgerError.
    """
    genesis = parse_genesis_file(content)
    genesis.check()
    for file in genesis.lineage:
        check_genesis(file.genesis)
    return genesis


def enrolment_path(folder: Path, department: str) -> Path:
    """Return the path of a department's enrolment. Its name differs from other departments'."""
    return folder / f"{department}.enrolment.json"


def is_hosted(config: Config) -> bool:
    """Return True if the department has enrolled without a node, because another one hosts it.

    False if its enrolment cannot be read.
    """
    path = enrolment_path(config.base, config.node.department)
    with suppress(OSError, LedgerError):
        return not parse_enrolment_file(path.read_bytes()).enrolment.department.nodes
    return False


# Records that the node builds and signs for its clients.
#
# The nonce comes from the client's token and its `Idempotency-Key`. So a retry makes the same
# nonce, even after a restart. If the ledger has a record with that nonce, it is the first try.
# Until then the node remembers the record that it built for a key, while its window lasts and the
# ledger allows it.
#
# A try from before a restart may still be on its way when the node builds the retry. Then there are
# two records with one nonce. The contracts accept one of them, and from then on the ledger decides.
