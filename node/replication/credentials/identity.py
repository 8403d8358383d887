"""A node's private keys and secret. Each is stored in its own file of mode 0600 and never printed.

| file              | purpose                                                        |
|-------------------|----------------------------------------------------------------|
| `checkpoint.key`  | signs checkpoints; its public key is the node's id             |
| `proposal.key`    | signs block proposals while the node is the leader             |
| `record.key`      | signs the department's records                                 |
| `record.next.key` | the next record key, during a rotation                         |
| `tls.key`         | authenticates the node to its peers                            |
| `publication.key` | signs the node's published transparency log checkpoints        |
| `secret.key`      | derives nonces, and encrypts the node's private data           |
| `backup.key`      | authenticates backups (`node.admin.backup_key`)                |

Each file contains 32 bytes in hexadecimal: an Ed25519 seed (RFC 8032 §5.1.5), or the secret. When a
key recovery generates another next record key, the earlier one is renamed to
`record.next.TIME.key`.

The checkpoint and record keys may be in a PKCS#11 token instead. Their files then contain two
lines: the key's URI (`node.replication.credentials.pkcs11`), and its public key in hexadecimal.

The directory may also contain two marker files. `disabled.json` states why these keys must never be
used again. `vault.made` records that this node has a vault (`node.gateway.exchange.vault`).
"""

import asyncio
import hmac
import json
import os
import secrets
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import structlog

from common.bounded_files import read_file
from common.file_limits import GENESIS_FILE, SECRET_FILE, SETTINGS_FILE
from common.files import fsync_directory
from common.paths import path_exists
from common.text_files import read_text_file
from contracts.consortium import check_genesis
from ledger.errors import LedgerError
from ledger.genesis import GenesisFile, NodeDescription, parse_enrolment_file, parse_genesis_file
from ledger.signatures import Signer, SigningKey
from ledger.statements import key_recovery_statement, record_key_statement
from node.config import Config
from node.errors import ConfigInvalid, IdentityInvalid, KeysLost, SigningUnavailable, Unavailable
from node.replication.credentials.pkcs11 import PROBE_MESSAGE, SCHEME, Pkcs11Signer, Pkcs11Uri
from node.system.files import (
    check_private,
    make_private_directory,
    unavailable,
    unreadable,
    write_atomically,
)

OFFLINE_KEY_HOLDER = "the department"
"""The holder of a record key from `concordat-node enrol`, which is on no node."""

_SIGNING_KEYS = ("checkpoint", "proposal", "record", "tls", "publication")
_ALL_KEYS = (*_SIGNING_KEYS, "secret")
_NEXT_RECORD_KEY = "record.next.key"
_DEPARTMENT_KEYS = ("record", "secret")
_TOKEN_KEYS = ("checkpoint", "record")

log = structlog.get_logger("concordat")


class Identity:
    """A node's loaded keys, with a signing method for each.

    Signing with a key in a token may raise `SigningUnavailable`.

    Args:
        signers: By name, the keys that have no entry in `seeds`.
    """

    __slots__ = ("_secret", "_seeds", "_signers")

    def __init__(
        self, seeds: dict[str, bytes], signers: Mapping[str, SigningKey] | None = None
    ) -> None:
        self._seeds = seeds
        self._signers: dict[str, SigningKey] = {
            **{name: Signer(seeds[name]) for name in _SIGNING_KEYS if name in seeds},
            **(signers or {}),
        }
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
        """The seed of the TLS key. Pass it only to the TLS library."""
        return self._seeds["tls"]

    @property
    def token_signers(self) -> list[Pkcs11Signer]:
        """The keys that are in a PKCS#11 token."""
        return [signer for signer in self._signers.values() if isinstance(signer, Pkcs11Signer)]

    async def wait_for_record_key(self) -> None:
        """Apply backpressure if the record key is in a slow token. Call this just before signing.

        Raises:
            SigningUnavailable: The token is known to have failed.
        """
        signer = self._signers["record"]
        if isinstance(signer, Pkcs11Signer):
            while delay_s := signer.delay_s:
                await asyncio.sleep(delay_s)
            signer.check_available()

    def sign_checkpoint(self, message: bytes) -> bytes:
        """Sign with the checkpoint key. If its token is too slow, skip the signature and raise."""
        signer = self._signers["checkpoint"]
        if isinstance(signer, Pkcs11Signer) and signer.delay_s:
            raise SigningUnavailable("the token is too slow to sign every checkpoint")
        return signer.sign(message)

    def sign_proposal(self, message: bytes) -> bytes:
        """Sign with the proposal key."""
        return self._signers["proposal"].sign(message)

    def compute_mac(self, message: bytes) -> bytes:
        """Return a 32-byte MAC under this node's secret."""
        return self.derive("seal", self.node_id, message)

    def sign_record(self, message: bytes) -> bytes:
        """Sign with the record key."""
        return self._signers["record"].sign(message)

    @property
    def publication_key(self) -> bytes:
        """The public key with which transparency log tools verify this node's checkpoints."""
        return self._signers["publication"].public_key

    def sign_publication(self, message: bytes) -> bytes:
        """Sign with the publication key."""
        return self._signers["publication"].sign(message)

    def sign_all(self, message: bytes) -> tuple[bytes, ...]:
        """Sign with every key, in the order of `Department.keys()` for one node."""
        order = ("record", "checkpoint", "proposal", "tls", "publication")
        return tuple(self._signers[name].sign(message) for name in order)

    def derive(self, purpose: str, *parts: bytes) -> bytes:
        """Deterministically derive 32 secret bytes for one purpose, with HMAC-SHA-256."""
        message = purpose.encode() + b"\x00"
        for part in parts:
            message += len(part).to_bytes(4, "big") + part
        return hmac.digest(self._secret, message, "sha256")

    def description(self, *, rpc_address: str) -> NodeDescription:
        """Return the node's public description, for its enrolment."""
        return NodeDescription(
            node_id=self.node_id,
            proposal_key=self._signers["proposal"].public_key,
            tls_key=self._signers["tls"].public_key,
            publication_key=self._signers["publication"].public_key,
            rpc_address=rpc_address,
        )


def identity_for_vault(secret: bytes) -> Identity:
    """Return an identity that can decrypt the vault of this secret. Its signing keys are random."""
    return Identity({name: secrets.token_bytes(32) for name in _SIGNING_KEYS} | {"secret": secret})


def create_identity(
    directory: Path, *, keep: Mapping[str, bytes] | None = None, token: Pkcs11Uri | None = None
) -> Identity:
    """Generate a complete set of keys in a directory that contains none.

    Args:
        keep: Existing seeds, by key name, to use instead of generating new ones.
        token: The token in which to generate the checkpoint and record keys, if any.

    Raises:
        IdentityInvalid: The directory already contains keys.
        Unavailable: The keys cannot be written.
    """
    already_exists = IdentityInvalid(
        f"{directory} already contains keys",
        remedy="Keys are never overwritten. Choose another directory.",
    )
    if any(path_exists(directory / f"{name}.key") for name in _ALL_KEYS):
        raise already_exists
    make_private_directory(directory)
    try:
        with TemporaryDirectory(prefix=".staging.", dir=directory) as staging:
            for name in _ALL_KEYS:
                path = Path(staging, f"{name}.key")
                if keep and name in keep:
                    write_key_file(path, keep[name])
                else:
                    _generate_key(path, token if name in _TOKEN_KEYS else None)
            # Exclusive creation lets only one of two concurrent commands proceed.
            (directory / f"{_ALL_KEYS[0]}.key").touch(0o600, exist_ok=False)
            for name in _ALL_KEYS:
                Path(staging, f"{name}.key").rename(directory / f"{name}.key")
    except FileExistsError:
        raise already_exists from None
    except OSError as error:
        raise unavailable(error, directory) from None
    return load_identity(directory)


def _generate_key(path: Path, token: Pkcs11Uri | None) -> None:
    if token is None:
        write_key_file(path, secrets.token_bytes(32))
    else:
        signer = Pkcs11Signer.generate(token, kind=_kind_of(path))
        write_atomically(path, f"{signer.uri}\n{signer.public_key.hex()}\n".encode(), mode=0o600)


def _kind_of(path: Path) -> str:
    return path.name.partition(".")[0]


def load_signer(path: Path) -> SigningKey:
    """Load a checkpoint or record key without contacting its token. Raises like `read_key_file`."""
    return _load_token_signer(path) or Signer(read_key_file(path))


def _load_token_signer(path: Path) -> Pkcs11Signer | None:
    """Return the key that a file refers to, or None if the file is not a readable reference."""
    try:
        text = read_text_file(path, SECRET_FILE).decode()
    except OSError, ValueError:
        return None
    if not text.startswith(SCHEME):
        return None
    try:
        check_private(path, IdentityInvalid)  # it names a library that this process will load
        line, public_hex = text.strip().splitlines()
        uri, public_key = Pkcs11Uri.parse(line.strip()), bytes.fromhex(public_hex)
        if not uri.label or len(public_key) != 32:
            raise ValueError
    except ConfigInvalid as error:
        raise IdentityInvalid(f"{path}: {error}", remedy=error.remedy) from None
    except ValueError:
        raise IdentityInvalid(
            f"{path} is not a valid reference to a key in a token",
            remedy="Its first line must be the key's PKCS#11 URI, and its second the public key.",
        ) from None
    return Pkcs11Signer(uri, public_key, kind=_kind_of(path))


def find_pkcs11_token(directory: Path) -> Pkcs11Uri | None:
    """Return the token that holds a directory's record key, or None if it is not in a token."""
    return _token_of(directory / "record.key")


def _token_of(path: Path) -> Pkcs11Uri | None:
    signer = _load_token_signer(path)
    return None if signer is None else replace(signer.uri, label="")


def _destroy_in_token(signer: SigningKey | None) -> None:
    if isinstance(signer, Pkcs11Signer):
        try:
            signer.destroy()
        except SigningUnavailable as error:
            remedy = f"Delete the key {signer.uri.label} with the token's own tools."
            log.warning("a key was not destroyed", error=str(error), remedy=remedy)


def write_key_file(path: Path, secret: bytes) -> None:
    """Write a key or secret in the format of `read_key_file`. Raises `Unavailable`."""
    write_atomically(path, f"{secret.hex()}\n".encode(), mode=0o600)


def generate_record_key(
    directory: Path,
    *,
    ledger_id: bytes,
    department: str,
    holder: str,
    recovery: Signer | None = None,
    host: str | None = None,
    token: Pkcs11Uri | None = None,
) -> dict[str, str | int]:
    """Generate the next record key, and return its fields as `build_record_key_fields` does.

    An existing next key is reused, except in a recovery or for a host, because it may have been
    stolen too, or if it is not stored where `token` says. It is then renamed rather than deleted,
    since the record that adds it may be in flight.

    Args:
        host: The department whose node will sign with the key, if that is another one.
        token: The token in which to generate the key, or None for a file.

    Raises:
        NodeError: The key file cannot be written or read.
    """
    path = directory / _NEXT_RECORD_KEY
    if path_exists(path) and (recovery or host or _token_of(path) != token):
        path.rename(directory / f"record.next.{time.time_ns()}.key")
    if not path_exists(path):
        _generate_key(path, token)
    fields = build_record_key_fields(
        load_signer(path),
        ledger_id=ledger_id,
        department=department,
        holder=holder,
        recovery=recovery,
    )
    return fields if host is None else fields | {"host": host}


def build_record_key_fields(
    signer: SigningKey,
    *,
    ledger_id: bytes,
    department: str,
    holder: str,
    recovery: Signer | None = None,
) -> dict[str, str | int]:
    """Return the fields of a `key.add` record, with the key and signature in hexadecimal.

    If the `recovery` key is given, return the fields of a `key.recover` record instead.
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


def _next_record_keys(directory: Path) -> list[Path]:
    """Return the files of the generated but unused record keys, newest first."""
    return sorted(directory.glob("record.next*.key"), reverse=True)  # digits sort before letters


def activate_record_key(
    directory: Path, *, is_accepted: Callable[[bytes], bool]
) -> tuple[str, str]:
    """Replace the record key with the newest next key that the ledger accepts.

    The old key is destroyed, along with any next keys that are older than the chosen one.

    Args:
        is_accepted: Returns True if the ledger accepts records signed with this public key.

    Returns:
        The old and the new public key, in hexadecimal.

    Raises:
        IdentityInvalid: There is no next key, or the ledger accepts none. Nothing is changed.
        SigningUnavailable: The next key is in a token that does not sign. Nothing is changed.
    """
    paths = _next_record_keys(directory)
    if not paths:
        raise IdentityInvalid(
            f"{directory / _NEXT_RECORD_KEY} does not exist",
            remedy=(
                "If this command has already activated the key, start the node. Otherwise "
                "generate one first with `concordat-node record-key new`."
            ),
        )
    old, signers = load_signer(directory / "record.key"), [load_signer(path) for path in paths]
    keys = [signer.public_key for signer in signers]
    index = next((i for i, key in enumerate(keys) if is_accepted(key)), None)
    if index is None:
        raise IdentityInvalid(
            f"this node's copy of the ledger does not list the key {keys[0].hex()}",
            remedy=(
                "Start the node, and add the key with `concordat consortium add-key`. If it was "
                "generated with --recover, another member must run `concordat consortium "
                "recover-key` instead. Try again once that record is certified."
            ),
        )
    signers[index].sign(PROBE_MESSAGE)  # keep the old key unless the new one works
    os.replace(paths[index], directory / "record.key")
    for path in paths[index + 1 :]:
        path.unlink()
    fsync_directory(directory)  # no file may name a destroyed key after a power loss
    for signer in (old, *signers[index + 1 :]):
        _destroy_in_token(signer)
    return old.public_key.hex(), keys[index].hex()


def load_identity(directory: Path) -> Identity:
    """Load a node's keys. Raises `IdentityInvalid` or `KeysLost`, naming the faulty file."""
    marker = read_disabled_marker(directory)
    if marker is not None and not path_exists(directory / "checkpoint.key"):
        raise IdentityInvalid(
            f"{marker.detail}: the keys in {directory} have been destroyed",
            remedy=(
                "This node cannot run again. Create a new one in a new directory with "
                "`concordat-node init` and `--join`."
            ),
        )
    signers = {name: load_signer(directory / f"{name}.key") for name in _TOKEN_KEYS}
    others = (name for name in _ALL_KEYS if name not in signers)
    return Identity({name: read_key_file(directory / f"{name}.key") for name in others}, signers)


def read_key_file(path: Path) -> bytes:
    """Read a 32-byte key or secret from a private file.

    Raises:
        KeysLost: The file is missing or malformed.
        IdentityInvalid: Other users have access to the file.
        Unavailable: The file exists but cannot be read.
    """
    try:
        check_private(path, IdentityInvalid)
        content = bytes.fromhex(read_text_file(path, SECRET_FILE).decode("ascii").strip())
    except FileNotFoundError:
        raise KeysLost(f"cannot read {path}: it does not exist") from None
    except OSError as error:
        raise unavailable(error, path) from None
    except ValueError:
        raise KeysLost(f"{path} is not 32 bytes in hexadecimal") from None
    if len(content) != 32:
        raise KeysLost(f"{path} is not 32 bytes in hexadecimal")
    return content


def mark_keys_disabled(directory: Path, *, status: str, detail: str) -> None:
    """Durably mark the keys as disabled for good. An existing marker is not overwritten.

    Raises:
        Unavailable: The marker cannot be written.
    """
    path = directory / "disabled.json"
    if path_exists(path):
        return
    content = json.dumps({"status": status, "detail": detail}, indent=2) + "\n"
    try:
        write_atomically(path, content.encode(), mode=0o600)
    except Unavailable as error:
        raise Unavailable(
            f"cannot mark the keys as disabled: {error}",
            remedy="Do not start this node again with these keys.",
        ) from None


def destroy_keys(directory: Path) -> None:
    """Destroy a retired node's keys, except the department's record key and secret."""
    for name in _ALL_KEYS:
        path = directory / f"{name}.key"
        if name in _DEPARTMENT_KEYS or not path_exists(path):
            continue
        _destroy_in_token(_load_token_signer(path))
        with path.open("r+b") as file:
            file.write(bytes(path.stat().st_size))
            file.flush()
            os.fsync(file.fileno())
        path.unlink()


class DisabledMarker(NamedTuple):
    """The content of `disabled.json`: a final `ReplicaStatus` value and its explanation."""

    status: str
    detail: str


def read_disabled_marker(directory: Path) -> DisabledMarker | None:
    """Return the marker if the keys are disabled, or None. An unreadable one means a rollback."""
    path = directory / "disabled.json"
    try:
        content = json.loads(read_text_file(path, SETTINGS_FILE))
        return DisabledMarker(str(content["status"]), str(content["detail"]))
    except FileNotFoundError:
        return None
    except OSError, ValueError, KeyError, TypeError:
        return DisabledMarker("rolled-back", f"{path} exists but cannot be read")


def load_genesis(path: Path) -> GenesisFile:
    """Load and validate a genesis file. Raises `ConfigInvalid` or `LedgerError`."""
    try:
        content = read_file(path, GENESIS_FILE)
    except FileNotFoundError:
        raise ConfigInvalid(
            f"{path} does not exist",
            remedy=(
                "Put the signed genesis file next to node.toml, or set node.genesis to its path."
            ),
        ) from None
    except OSError as error:
        raise unreadable(error, "node.genesis") from None
    return _parse_and_validate_genesis(content)


@lru_cache(maxsize=1)
def _parse_and_validate_genesis(content: bytes) -> GenesisFile:
    """Parse and validate a genesis file. Cached, because the health checks reload it regularly."""
    genesis = parse_genesis_file(content)
    genesis.check()
    for file in genesis.lineage:
        check_genesis(file.genesis)
    return genesis


def enrolment_path(directory: Path, department: str) -> Path:
    """Return the path of a department's enrolment file."""
    return directory / f"{department}.enrolment.json"


def is_hosted(config: Config) -> bool:
    """Return True if the department enrolled without a node, to be hosted by another one.

    Returns False if its enrolment file cannot be read.
    """
    path = enrolment_path(config.base, config.node.department)
    with suppress(OSError, LedgerError):
        return not parse_enrolment_file(read_file(path, GENESIS_FILE)).enrolment.department.nodes
    return False
