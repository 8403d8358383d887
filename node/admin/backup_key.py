"""The key with which a node encrypts and authenticates its backups.

age authenticates no sender: anyone who knows the recipient can encrypt a file for it. A backup's
plaintext therefore ends with an HMAC-SHA-256 (RFC 2104) of everything before it. The node stores
the recipient and the MAC key in `backup.key`. Both derive from the recovery key, so the recovery
key alone verifies a backup, and the node cannot decrypt one.
"""

import hmac
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from hashlib import sha256
from io import SEEK_END, BytesIO
from pathlib import Path
from typing import IO, cast

from pyrage import x25519

from node.admin.age import decrypt_stream, encrypt_stream
from node.admin.progress import Progress
from node.admin.recovery_key import RecoveryKey
from node.config import Config
from node.errors import BackupForged
from node.replication.credentials.backup_key import BACKUP_KEY_FILE, MAC_BYTES, read_backup_key
from node.system.files import write_atomically

_BLOCK_BYTES = 1024 * 1024


@dataclass(frozen=True, slots=True)
class BackupKey:
    """What a node needs to create a backup.

    Attributes:
        recipient: The age public key for which backups are encrypted.
        mac_key: 32 secret bytes.
    """

    recipient: x25519.Recipient
    mac_key: bytes = field(repr=False)

    @classmethod
    def derive(cls, recovery: RecoveryKey) -> BackupKey:
        """Derive the backup key from a recovery key."""
        mac_key = hmac.digest(str(recovery.identity).encode(), b"concordat/backup/v1", sha256)
        return cls(recovery.identity.to_public(), mac_key)

    def save(self, keys: Path) -> None:
        """Write the key into a keys directory, replacing any other. Raises Unavailable."""
        content = f"{self.recipient}\n{self.mac_key.hex()}\n"
        write_atomically(keys / BACKUP_KEY_FILE, content.encode(), mode=0o600)


def load_backup_key(config: Config) -> BackupKey:
    """Load a node's backup key. Raises the same as `read_backup_key`."""
    return BackupKey(*read_backup_key(config))


class _MacWriter:
    def __init__(self, stream: IO[bytes], mac_key: bytes) -> None:
        self._stream = stream
        self.mac = hmac.new(mac_key, digestmod=sha256)

    def write(self, data: bytes) -> int:
        self.mac.update(data)
        return self._stream.write(data)


@contextmanager
def seal_stream(target: IO[bytes], key: BackupKey) -> Iterator[IO[bytes]]:
    """Yield a write-only stream whose content is encrypted into `target`, followed by its MAC.

    Raises:
        OSError: Writing to `target` failed.
    """
    with encrypt_stream(target, key.recipient) as stream:
        writer = _MacWriter(stream, key.mac_key)
        yield cast("IO[bytes]", writer)
        stream.write(writer.mac.digest())


class AuthenticatedFile:
    """An encrypted file whose MAC has been verified.

    A backup may be too large for memory, so it is decrypted again for each use. Whoever can write
    to the file could replace it in between, so each block is compared with the digest that it had
    when the MAC was verified.
    """

    def __init__(self, file: IO[bytes], key: RecoveryKey) -> None:
        """Read a seekable file to its end, and verify its MAC without interpreting its content.

        Raises:
            BackupForged: The MAC is missing or wrong.
            BackupInvalid: The file cannot be decrypted (see `decrypt_stream`).
        """
        self._file, self._key = file, key
        self._digests: list[bytes] = []
        mac, tail = hmac.new(BackupKey.derive(key).mac_key, digestmod=sha256), b""
        self._size_bytes = file.seek(0, SEEK_END)
        progress = Progress("verifying", self._size_bytes)
        with closing(progress), decrypt_stream(file, key.identity) as stream:
            while block := stream.read(_BLOCK_BYTES):
                self._digests.append(sha256(block).digest())
                progress.advance(len(block))
                unread = tail + block
                mac.update(unread[:-MAC_BYTES])
                tail = unread[-MAC_BYTES:]
        if not hmac.compare_digest(mac.digest(), tail):
            raise BackupForged("it was not created with your department's backup key")

    @contextmanager
    def open(self) -> Iterator[IO[bytes]]:
        """Yield the plaintext, including the MAC, as a stream that supports only `read(size)`.

        Raises:
            BackupInvalid: The file has changed since it was verified.
        """
        progress = Progress("reading", self._size_bytes)
        with closing(progress), decrypt_stream(self._file, self._key.identity) as stream:
            yield cast("IO[bytes]", _DigestCheckingReader(stream, iter(self._digests), progress))


class _DigestCheckingReader:
    def __init__(self, stream: IO[bytes], digests: Iterator[bytes], progress: Progress) -> None:
        self._stream, self._digests = stream, digests
        self._progress = progress
        self._block = BytesIO()

    def read(self, size: int) -> bytes:
        data = self._block.read(size)
        while len(data) < size and (expected := next(self._digests, None)):
            block = self._stream.read(_BLOCK_BYTES)
            if sha256(block).digest() != expected:
                raise BackupForged("the file changed while it was being read")
            self._progress.advance(len(block))
            self._block = BytesIO(block)
            data += self._block.read(size - len(data))
        return data
